//! A node and members of other releases, over TLS on the loopback interface.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::{AskRelease, Release, SERVICE};
use crate::cluster_node::join::{self, Enrolment};
use crate::cluster_node::{ClusterNode, NodeError, StorageRoles};
use crate::platform::SystemPlatform;
use bytes::Bytes;
use control::authority::Authority;
use control::node_directory::NodeDirectory;
use control::snapshot::{self, Snapshot, VERSION_DOCUMENT};
use control::tokens::JoinToken;
use control::topology::{Applicant, Topology};
use env::{Clock, SystemClock, SystemRandom};
use fabric::{Access, Address, Client, Handler, Identity, Limits, Peer, Port, Query, Registration};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::timeout;

const CLUSTER: [u8; 16] = [1; 16];
const ANY_PORT: &str = "127.0.0.1:0";

/// Answers as the release with this newest version.
struct Member(u32);

impl Handler<AskRelease, Release> for Member {
    async fn handle(&self, _: &Peer, _: AskRelease, _: Bytes) -> (Release, Bytes) {
        (Release { name: format!("0.{}.0", self.0), newest_version: self.0 }, Bytes::new())
    }
}

/// The request to join, as older releases send it.
#[derive(Serialize, Deserialize)]
struct OlderJoin([u8; 32], Applicant);

impl Query for OlderJoin {}

fn applicant(address: SocketAddr) -> Applicant {
    Applicant { address, label: None, bays: 1, drive_bytes: 1 << 30 }
}

async fn serve(port: Port) -> SocketAddr {
    let listener = TcpListener::bind(ANY_PORT).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { port.serve(listener, std::future::pending()).await });
    address
}

/// A forming cluster: the data directory of node 1, the port of node 2, and a node 3 that never answers.
struct Fixture {
    directory: TempDir,
    fingerprint: [u8; 32],
    second: Port,
    second_address: SocketAddr,
    _third: TcpListener,
}

impl Fixture {
    async fn new(cluster_version: u32) -> Fixture {
        let now = SystemClock::new().now().seconds;
        let authority = Authority::create(&CLUSTER, now).unwrap();
        let identity = Identity::new(&authority.issue(2, now).unwrap()).unwrap();
        let second = Port::new(identity, Arc::new(|_| true));
        let second_address = serve(second.clone()).await;
        let third = TcpListener::bind(ANY_PORT).await.unwrap();
        let mut topology = Topology::new(CLUSTER, 4, None).unwrap();
        for address in ["127.0.0.1:1".parse().unwrap(), second_address, third.local_addr().unwrap()] {
            topology.admit(&applicant(address)).unwrap();
        }
        // Node 1 takes any free port, and has no drive to format.
        topology.nodes[0].address.set_port(0);
        topology.nodes[0].drives.clear();
        let (credentials, mut snapshot) = (authority.issue(1, now).unwrap(), Snapshot::default());
        for (name, content) in join::first_documents(&topology, &authority, &credentials) {
            snapshot.set(name, content).unwrap();
        }
        snapshot.set(VERSION_DOCUMENT, snapshot::encode(&cluster_version)).unwrap();
        let state = Enrolment { cluster: CLUSTER, node: 1, credentials, snapshot }.into_state([2; 16]);
        let directory = tempfile::tempdir().unwrap();
        NodeDirectory::enrol(directory.path(), &state).unwrap();
        Fixture { directory, fingerprint: authority.fingerprint(), second, second_address, _third: third }
    }

    fn offer(&self, service: &str, newest_version: u32) -> Registration {
        self.second.register(service, Access::Anyone, Arc::new(Member(newest_version)), Limits::default())
    }

    async fn start(&self) -> Result<Arc<ClusterNode>, NodeError> {
        let (path, roles) = (self.directory.path(), StorageRoles { compute: true, drive: true });
        let (random, platform) = (Arc::new(SystemRandom), Arc::new(SystemPlatform));
        let start = ClusterNode::start(path, None, 1 << 20, None, roles, random, platform);
        timeout(Duration::from_secs(30), start).await.unwrap()
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let paths = std::fs::read_dir(self.directory.path()).unwrap().map(|entry| entry.unwrap().path());
        let stored = paths.filter(|path| !path.ends_with("lock"));
        stored.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
    }
}

#[tokio::test]
async fn a_start_beside_an_older_member_is_refused_and_changes_nothing() {
    let fixture = Fixture::new(11).await;
    let (_service, before) = (fixture.offer(SERVICE, 11), fixture.files());
    let refusal = fixture.start().await.err().unwrap().to_string();
    assert!(refusal.starts_with("node 2 runs release 0.11.0"), "{refusal}");
    assert!(refusal.contains("upgrade all nodes to 0.12 first"), "{refusal}");
    assert_eq!(fixture.files(), before);
}

#[tokio::test]
async fn a_member_without_the_service_has_the_first_release() {
    let refusal = Fixture::new(1).await.start().await.err().unwrap().to_string();
    assert!(refusal.starts_with("node 2 runs release 0.1.0"), "{refusal}");
}

#[tokio::test]
async fn a_node_starts_beside_the_oldest_peer_and_admits_no_older_node() {
    let fixture = Fixture::new(1).await;
    let _service = fixture.offer(SERVICE, types::OLDEST_PEER_VERSION);
    let node = fixture.start().await.unwrap();
    let address = serve(node.port().clone()).await;
    let port = Address::Pinned { address, fingerprint: fixture.fingerprint, trust: fabric::Trust::default() };
    let client: Client<OlderJoin, Result<(), String>> =
        port.connect("join/1", Limits::default()).await.unwrap();
    let (reply, _) = client.call(OlderJoin([0; 32], applicant(address)), Bytes::new(), None).await.unwrap();
    assert_eq!(reply.unwrap_err(), "the cluster runs a newer release; upgrade this node first");
    node.close().await.unwrap();
}

#[tokio::test]
async fn a_node_does_not_join_an_older_cluster() {
    let fixture = Fixture::new(11).await;
    let _service = fixture.offer("join/1", 11);
    let token = JoinToken {
        addresses: vec![fixture.second_address],
        fingerprint: fixture.fingerprint,
        secret: [0; 32],
        anchor: None,
    };
    let refusal = join::join(applicant(ANY_PORT.parse().unwrap()), &token).await.err().unwrap().to_string();
    assert!(refusal.contains("a release before 0.12"), "{refusal}");
}
