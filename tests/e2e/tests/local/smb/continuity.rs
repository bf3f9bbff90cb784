//! Leases and persistent handles with the kernel's clients, and the commands that show and close clients.

use crate::local::smb::copying::{Copying, add_share};
use crate::local::smb::driver::{READ_WRITE, Smb};
use crate::local::smb::fixture::{Fixture, PASSWORD, USER, create_users, small_drive};
use crate::local::smb::protocols::{OverFuse, OverNfs, OverS3, Protocol, smb_path};
use admin::{Clients, FileLocks};
use harness::{Daemon, DaemonOptions, Guest, Mount, free_port};
use smb_wire::flags::lock::{EXCLUSIVE, FAIL_IMMEDIATELY};
use smb_wire::flags::sharing;
use std::net::SocketAddr;
use tempfile::TempDir;

fn export(daemon: &Daemon) {
    assert!(daemon.plexus(&["export", "set", "/default", "--squash", "none"]).unwrap().status.success());
}

#[test]
fn the_kernels_cifs_and_nfs_clients_see_what_the_other_caches() {
    let fixture = Fixture::start("");
    export(&fixture.daemon);
    let options = format!("port={},username={USER},password={PASSWORD}", fixture.port);
    let nfs = fixture.daemon.nfs().port().to_string();
    let done = Guest::uml().run(include_str!("caching.sh"), &[&options, &nfs]).unwrap();
    assert_eq!(done.status, 0, "{}\n{}", done.output, fixture.daemon.log());
}

#[test]
fn an_acknowledgement_does_not_overtake_the_writes_before_it() {
    let fixture = Fixture::start("");
    export(&fixture.daemon);
    OverS3::new(&fixture.daemon);
    let mut holder = Smb::connect(format!("127.0.0.1:{}", fixture.port).parse().unwrap());
    let (mut reader, text) = (OverNfs::new(&fixture.daemon), "forty bytes that a lease has held so far");
    for round in 0..10 {
        let name = format!("flushed-{round}");
        let (handle, _) = holder.lease(&smb_path(&name), READ_WRITE, sharing::ALL);
        std::thread::scope(|scope| {
            let reading = scope.spawn(|| reader.read(&name));
            let (key, kept) = holder.next_break();
            holder.write_and_acknowledge(handle, text, &key, kept);
            assert_eq!(reading.join().unwrap().as_deref(), Ok(text));
        });
        holder.close(handle).unwrap();
    }
}

#[test]
fn a_copy_with_a_persistent_handle_survives_a_kill_and_a_restart() {
    let (scratch, port) = (TempDir::new().unwrap(), free_port("127.0.0.1").unwrap());
    let configuration = format!("smb.listen = \"127.0.0.1:{port}\"");
    let options = DaemonOptions { configuration, flags: small_drive(), ..DaemonOptions::default() };
    let mut daemon = Daemon::start(scratch.path(), &options).unwrap();
    create_users(&daemon);
    add_share(&daemon);
    let options = format!("port={port},username={USER},password={PASSWORD}");
    let mut copying = Copying::start(Guest::uml(), "10.0.2.2", &options);
    copying.goes_on(&daemon);
    daemon.kill().unwrap();
    daemon.revive().unwrap();
    copying.goes_on(&daemon);
    assert!(daemon.stop().unwrap().success());
    daemon.revive().unwrap();
    copying.goes_on(&daemon);
    copying.finish();
}

#[test]
fn smbclient_works_over_2_0_2() {
    let fixture = Fixture::start("");
    let data: Vec<u8> = (0..200_000_u32).map(|at| (at % 251) as u8).collect();
    std::fs::write(fixture.scratch.path().join("sent"), &data).unwrap();
    for oldest in ["NT1", "SMB2_02"] {
        let mut client = fixture.samba("smbclient");
        client.args([
            "//127.0.0.1/default",
            "-m",
            "SMB2_02",
            &format!("--option=client min protocol={oldest}"),
        ]);
        fixture.succeed(client.args(["-c", &format!("put sent; get sent {oldest}")]));
        assert!(std::fs::read(fixture.scratch.path().join(oldest)).unwrap() == data);
    }
}

fn json<T: serde::de::DeserializeOwned>(daemon: &Daemon, arguments: &[&str]) -> T {
    let output = daemon.plexus(&[&["--json"], arguments].concat()).unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Each protocol holds a file of its own name; `admin` lists and closes them.
fn list_and_close(admin: &Daemon, smb: SocketAddr, nfs: &Daemon, mount: &Mount) {
    export(nfs);
    OverS3::new(nfs);
    let (mut smb, mut nfs, mut fuse) = (Smb::connect(smb), OverNfs::new(nfs), OverFuse::new(&mount.at));
    let (handle, _) = smb.lease(&smb_path("smb"), READ_WRITE, sharing::READ);
    smb.lock(handle, 5, 10, EXCLUSIVE | FAIL_IMMEDIATELY).unwrap();
    assert!(nfs.hold("nfs", "x") && fuse.hold("fuse", "x"));
    let holders = |name: &str| {
        json::<FileLocks>(admin, &["explain", "locks", &format!("default/buckets/matrix/{name}")]).holders
    };
    let held: Vec<_> = holders("smb").into_iter().map(|it| (it.kind, it.mode, it.denies.join(","))).collect();
    let expected = [("open", "read,write", "write,delete"), ("lease", "RWH", ""), ("lock", "exclusive", "")];
    assert_eq!(
        held,
        expected.map(|(kind, mode, denies)| (kind.to_owned(), mode.to_owned(), denies.to_owned()))
    );

    let Clients { clients, unreachable } = json(admin, &["client", "list"]);
    assert_eq!((clients.len(), unreachable.len()), (3, 0), "{clients:?}");
    for client in clients {
        assert!(client.open_files >= 1 && client.address.is_some(), "{client:?}");
        assert_eq!(client.protocol == "smb", client.user.as_deref() == Some(USER));
        assert_eq!(holders(&client.protocol)[0].client.as_ref().map(|it| &it.id), Some(&client.id));
        assert!(admin.plexus(&["client", "close", &client.id]).unwrap().status.success());
        // A mount that is running opens its files again.
        if client.protocol != "fuse" {
            assert_eq!(holders(&client.protocol), []);
            assert!(!admin.plexus(&["client", "close", &client.id]).unwrap().status.success());
        }
    }
    fuse.write("afterwards", "it works").unwrap();
    assert!(!admin.plexus(&["explain", "locks", "default/missing"]).unwrap().status.success());
}

#[test]
fn clients_are_listed_and_closed_on_one_node() {
    let fixture = Fixture::start("");
    let mount = Mount::new(&fixture.daemon, &fixture.scratch.path().join("mount")).unwrap();
    let smb = format!("127.0.0.1:{}", fixture.port).parse().unwrap();
    list_and_close(&fixture.daemon, smb, &fixture.daemon, &mount);
}

#[test]
fn clients_are_listed_and_closed_through_another_node() {
    let scratch = TempDir::new().unwrap();
    let cluster = crate::local::smb::cluster::start(&scratch);
    let mount = cluster.mount(2, &scratch.path().join("mount")).unwrap();
    list_and_close(cluster.node(3), cluster.smb(1), cluster.node(2), &mount);
}
