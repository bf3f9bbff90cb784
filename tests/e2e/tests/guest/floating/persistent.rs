//! A kernel cifs client copies through a floating address, with a persistent handle, while nodes die.

use crate::guest::floating::site::{Site, TAP, ip};
use crate::local::smb::copying::{Copying, add_share};
use harness::{Guest, program};
use std::io::Write;
use std::process::{Command, Stdio};

const ADDRESS: &str = "10.0.2.201";

#[test]
fn a_copy_with_a_persistent_handle_survives_the_death_of_its_node() {
    let Some(mut site) = Site::enter() else { return };
    let mut create = Command::new(program("plexus").unwrap());
    create.args(["user", "create", "ann", "--uid", "0", "--gid", "0", "--password-stdin"]);
    let mut create =
        create.env("PLEXUS_DATA", site.cluster.node(1).data()).stdin(Stdio::piped()).spawn().unwrap();
    writeln!(create.stdin.take().unwrap(), "correct-horse").unwrap();
    assert!(create.wait().unwrap().success());
    add_share(site.cluster.node(1));
    site.cluster.plexus(1, &["address", "add", &format!("{ADDRESS}/24")]).unwrap();
    ip(&format!("tuntap add {TAP} mode tap"));
    ip(&format!("link set {TAP} up master switch"));
    site.wait_served(|_| true);
    let guest = Guest::uml().memory_mb(512).tap(TAP);
    let mut copying = Copying::start(guest, ADDRESS, "username=ann,password=correct-horse");
    copying.goes_on(site.cluster.node(1));

    // The machine vanishes: its kernel resets no connection.
    let holder = site.wait_served(|_| true)[0];
    ip(&format!("link set port{holder} down"));
    site.cluster.kill(holder).unwrap();
    copying.goes_on(site.cluster.node(site.cluster.running()[0]));
    copying.finish();
}
