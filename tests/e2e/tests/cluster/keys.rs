//! The keys on a drive are worthless once the drive has left the cluster.

use crate::cluster::fixture::Fixture;
use control::authority::Authority;
use control::node_directory::NodeDirectory;
use control::tokens::{JoinToken, MountToken};
use direct::wire::{self, ChunkCall, ChunkReply};
use fabric::{Address, Credentials, FabricError, Identity, Port, Trust};
use std::fs;
use std::sync::Arc;
use std::time::SystemTime;

#[test]
fn the_keys_on_a_failed_drive_no_longer_open_the_cluster_port() {
    let mut fixture = Fixture::start("drives = 2");
    fixture.healthy(1);
    let (discarded, data) = (tempfile::tempdir().unwrap(), fixture.node(2).data().to_owned());
    fs::copy(data.join("drive-1/node"), discarded.path().join("node")).unwrap();
    let (_, state) = NodeDirectory::open(discarded.path(), |_| Ok(())).unwrap();
    let (runtime, address) = (tokio::runtime::Runtime::new().unwrap(), fixture.cluster_address(1));
    // `None` if node 1 gives no answer in time.
    let opens = |service: &str, credentials: &Credentials| {
        let port = Address::Node { address, node: 1, identity: Identity::new(credentials).unwrap() };
        match runtime.block_on(port.connect::<ChunkCall, ChunkReply>(service, wire::limits())) {
            Ok(_) => Some(true),
            Err(FabricError::Refused(why)) if why.contains("does not list this key") => Some(false),
            Err(FabricError::Refused(why)) if why.contains("only for nodes") => Some(false),
            Err(_) => None,
        }
    };
    let is_admitted = |credentials: &Credentials| opens("node/1", credentials);
    assert!(fixture.wait_for("an answer", || is_admitted(&state.credentials)).unwrap());
    let port = Address::Node { address, node: 1, identity: Identity::new(&state.credentials).unwrap() };
    let connect = || runtime.block_on(port.connect::<ChunkCall, ChunkReply>("node/1", wire::limits())).ok();
    let earlier = fixture.wait_for("a connection", connect).unwrap();
    let authority: Authority = state.snapshot.record("authority").unwrap().unwrap();
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    for node in [3, 77] {
        let issued = authority.issue(node, now).unwrap();
        assert!(
            !fixture.wait_for("an answer", || is_admitted(&issued)).unwrap(),
            "a new key for node {node}"
        );
    }
    // The key of a node's mounts opens only their services, and only while the node's key is listed.
    let mounts = authority.issue_for_mounts(2, &state.credentials).unwrap();
    assert!(fixture.wait_for("an answer", || opens(wire::SERVICE, &mounts)).unwrap());
    assert!(!fixture.wait_for("an answer", || is_admitted(&mounts)).unwrap());

    fixture.plexus(1, &["drive", "fail", "201"]).unwrap();
    fixture.wait_for("the revocation", || is_admitted(&state.credentials).filter(|it| !it)).unwrap();
    assert!(!fixture.wait_for("an answer", || opens(wire::SERVICE, &mounts)).unwrap());
    drop(fixture.mount(2, &fixture.scratch.path().join("mount")).unwrap());

    fixture.wait_for("the end of the old key's connection", || earlier.is_closed().then_some(())).unwrap();

    // New tokens and the mounts on a node tell a present node from a server with all that the drive holds.
    let anchor = || {
        let text = fs::read_to_string(data.join("vfs.anchor")).ok()?;
        text.starts_with("plexus-vfs-anchor 1\n").then_some(())
    };
    fixture.wait_for("a trust anchor", anchor).unwrap();
    let join: JoinToken = fixture.plexus(2, &["cluster", "token"]).unwrap().parse().unwrap();
    let create = ["mount-token", "create", "later", "--filesystem", "default"];
    let mount: MountToken = fixture.plexus(2, &create).unwrap().parse().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let former = listener.local_addr().unwrap();
    let former_port = Port::new(Identity::new(&state.credentials).unwrap(), Arc::new(|_| true));
    runtime.spawn(async move { former_port.serve(listener, std::future::pending()).await });
    for anchor in [join.anchor, mount.anchor] {
        let is_trusted = |address| {
            let port = Address::Pinned { address, fingerprint: mount.fingerprint, trust: Trust::new(anchor) };
            match runtime.block_on(port.connect::<ChunkCall, ChunkReply>("node/1", wire::limits())) {
                Err(FabricError::Refused(_)) => Some(true),
                Err(FabricError::Certificate(_)) => Some(false),
                _ => None,
            }
        };
        fixture.wait_for("a proof", || is_trusted(address).filter(|it| *it)).unwrap();
        assert!(!fixture.wait_for("an answer", || is_trusted(former)).unwrap());
    }

    // The drive that stays has the new key.
    fixture.kill(2).unwrap();
    fs::remove_file(data.join("node")).unwrap();
    fixture.restart(2).unwrap();
    fixture.healthy(2);
    fixture.verify(2);
}
