//! The option `smb.listen`.

use crate::local::smb::fixture::small_drive;
use harness::{Daemon, DaemonOptions};
use std::net::TcpListener;
use tempfile::TempDir;

#[test]
fn a_taken_port_stops_the_start_only_if_it_was_configured() {
    let scratch = TempDir::new().unwrap();
    let start = |listen: &str| {
        let options = DaemonOptions {
            configuration: format!("smb.listen = \"{listen}\""),
            flags: small_drive(),
            ..DaemonOptions::default()
        };
        Daemon::start(scratch.path(), &options)
    };
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let error = start(&address).unwrap_err().to_string();
    assert!(error.contains(&format!("smb.listen = {address}")), "{error}");

    // If this fails, another program has the port, which serves as well.
    let _default = TcpListener::bind(config::SmbListen::DEFAULT_ADDRESS);
    let daemon = start("auto").unwrap();
    assert_eq!(daemon.status().unwrap().smb, None);
    assert!(daemon.log().contains("SMB is not served: 127.0.0.1:1445"), "{}", daemon.log());
}
