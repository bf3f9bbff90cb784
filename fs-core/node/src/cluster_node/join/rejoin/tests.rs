//! A survivor, a member that has missed its recovery, and the keys of a discarded drive, on the loopback interface.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::*;
use crate::cluster_node::StorageRoles;
use crate::cluster_node::join::{Enrolment, first_documents};
use crate::platform::SystemPlatform;
use control::authority::Authority;
use control::node_directory::NodeDirectory;
use control::node_keys::{self, ANCHORS_DOCUMENT, NodeKeys, TrustAnchors};
use control::recovery::{self, REVISION_GAP};
use control::snapshot::encode;
use control::topology::{Applicant, Topology, Voter};
use env::{SystemClock, SystemRandom};
use fabric::{Credentials, Identity, Port};
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpListener;

const CLUSTER: [u8; 16] = [1; 16];

async fn start(path: &Path, node: u32, credentials: Credentials, snapshot: Snapshot) -> Arc<ClusterNode> {
    let state = Enrolment { cluster: CLUSTER, node, credentials, snapshot }.into_state([2; 16]);
    NodeDirectory::enrol(path, &state).unwrap();
    let roles = StorageRoles { compute: true, drive: true };
    let (random, platform) = (Arc::new(SystemRandom), Arc::new(SystemPlatform));
    ClusterNode::start(path, None, 1 << 20, None, roles, random, platform).await.unwrap()
}

#[tokio::test]
async fn a_member_that_missed_a_recovery_returns_with_a_token_and_refuses_a_discarded_drive() {
    let now = SystemClock::new().now().seconds;
    let authority = Authority::create(&CLUSTER, now).unwrap();
    // The cluster is still forming, so that node 1 keeps the documents and no drive is needed.
    let mut topology = Topology::new(CLUSTER, 4, None).unwrap();
    for host in ["127.0.83.1:0", "127.0.83.2:0"] {
        let address = TcpListener::bind(host).await.unwrap().local_addr().unwrap();
        topology.admit(&Applicant { address, label: None, bays: 1, drive_bytes: 1 << 30 }).unwrap();
    }
    topology.nodes.iter_mut().for_each(|member| member.drives.clear());
    let [former, present, discarded, own] = [1, 1, 2, 2].map(|id| authority.issue(id, now).unwrap());
    let seeds =
        |newest: u8| (1..=newest).map(|generation| (u32::from(generation), [generation; 32])).collect();
    let documents = |first: &Credentials, second: &Credentials, newest_anchor: u8| {
        let mut documents = Snapshot::default();
        for (name, content) in first_documents(&topology, &authority, first) {
            documents.set(name, content).unwrap();
        }
        let nodes = [(1, first), (2, second)].map(|(id, key)| (id, key_rotation::entry(&topology, id, key)));
        let keys = NodeKeys { nodes: nodes.into(), ..NodeKeys::default() };
        let anchors = TrustAnchors { seeds: seeds(newest_anchor), ..TrustAnchors::initial(&keys) };
        documents.set(node_keys::DOCUMENT, encode(&keys)).unwrap();
        documents.set(ANCHORS_DOCUMENT, encode(&anchors)).unwrap();
        documents
    };

    // Node 1 has missed the revocation of node 2's key, and has replaced its own key since the recovery.
    let mut recovered = documents(&present, &discarded, 1);
    recovered.revision += REVISION_GAP;
    key_rotation::add_anchor(&mut recovered, &SystemRandom).unwrap();
    let voter = Voter { id: 1, drive: types::DriveId(100) };
    let decision = Recovery { voter, term: 1, replacements: 1, lost_nodes: [3].into(), is_confirmed: true };
    recovered.set(recovery::DOCUMENT, encode(&decision)).unwrap();
    let missed = documents(&former, &own, 2);
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let survivor = start(directories[0].path(), 1, present, recovered).await;
    let member = start(directories[1].path(), 2, own, missed).await;
    let address = member.address_of(1).unwrap();
    let locked_out = address.connect::<Rejoin, RejoinReply>(SERVICE, limits()).await;
    assert!(matches!(locked_out, Err(FabricError::Certificate(_))));

    let identity = Identity::new(&discarded).unwrap();
    identity.set_anchor_keys(seeds(1));
    let port = Port::new(identity, Arc::new(|_| true));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![listener.local_addr().unwrap()];
    tokio::spawn(async move { port.serve(listener, std::future::pending()).await });

    let (token, _) = survivor.issue_join_token().await.unwrap();
    assert!(applies(&member, &token));
    for (wrong, reason) in [
        (JoinToken { addresses, ..token.clone() }, "cannot prove that it is still a node"),
        (JoinToken { secret: [7; 32], ..token.clone() }, "does not know this join token"),
    ] {
        let refusal = rejoin(&member, &wrong).await.unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
    rejoin(&member, &token).await.unwrap();
    let contact = async {
        while !(member.is_up(1) && survivor.is_up(2)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), contact).await.unwrap();
    assert_eq!(member.identity.newest_anchor(), token.anchor);
    let refusal = rejoin(&member, &token).await.unwrap_err().to_string();
    assert!(refusal.contains("already been used"), "{refusal}");
    let (second, _) = survivor.issue_join_token().await.unwrap();
    let refusal = rejoin(&member, &second).await.unwrap_err().to_string();
    assert!(refusal.contains("has missed no recovery"), "{refusal}");
    member.close().await.unwrap();
    survivor.close().await.unwrap();
}
