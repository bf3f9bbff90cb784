//! Starts daemons for the Playwright scripts in `appliance/console/test`.

use harness::{Cluster, ClusterOptions, Daemon, DaemonOptions, free_port, repository};
use std::process::Command;

/// The command that runs `script`. The daemon must have been built after the console.
fn playwright(script: &str) -> Command {
    let console = repository().join("appliance/console");
    assert!(console.join("dist/web/index.html").is_file(), "run packaging/build-console, then cargo build");
    let mut command = Command::new("node");
    command.arg(console.join("test").join(script));
    command
}

#[test]
fn an_administrator_sets_up_a_node_shares_files_and_replaces_a_drive() {
    let directory = tempfile::tempdir().unwrap();
    let smb = free_port("127.0.0.1").unwrap();
    let configuration =
        format!("drives = 3\nprotection = \"2+1\"\ndrive_size = \"256M\"\nsmb.listen = \"127.0.0.1:{smb}\"");
    let options = DaemonOptions { configuration, ..DaemonOptions::default() };
    let daemon = Daemon::start(directory.path(), &options).unwrap();
    let mut test = playwright("single-node.js");
    test.env("PLEXUS_URL", format!("http://{}", daemon.admin())).env("PLEXUS_DATA", daemon.data());
    assert!(test.status().expect("node is installed").success(), "{}", daemon.log());
}

#[test]
#[ignore = "run by the long run slow"]
fn an_administrator_forms_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::unformed(directory.path(), &ClusterOptions::default()).unwrap();
    let mut test = playwright("cluster.js");
    for id in 1..=3 {
        test.env(format!("PLEXUS_URL_{id}"), format!("http://{}", cluster.node(id).admin()));
        test.env(format!("PLEXUS_DATA_{id}"), cluster.node(id).data());
        test.env(format!("PLEXUS_ADDRESS_{id}"), cluster.cluster_address(id).to_string());
    }
    assert!(test.status().expect("node is installed").success());
}

#[test]
fn an_administrator_chooses_the_drives_of_an_unconfigured_daemon() {
    let directory = tempfile::tempdir().unwrap();
    let daemon = Daemon::unconfigured(directory.path()).unwrap();
    let mut test = playwright("setup.js");
    test.env("PLEXUS_URL", format!("http://{}", daemon.admin())).env("PLEXUS_DATA", daemon.data());
    assert!(test.status().expect("node is installed").success(), "{}", daemon.log());
}
