//! What becomes of the clients of a node that is gone.

use crate::heads::cluster::Cluster;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use std::time::Duration;
use types::FsError;
use vfs::WriteOffset::At;
use vfs::*;

#[tokio::test]
async fn own_clients_end_with_the_session_and_kept_clients_later() {
    let mut cluster = Cluster::start().await;
    cluster.client_lease = Duration::from_secs(16);
    cluster.fail_over().await;
    let (away, dead, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let mut held = Vec::new();
    for (node, client, text) in [(&away, 1, "smb"), (&away, 2, "nfs"), (&dead, 3, "dead")] {
        if text != "smb" {
            keep(&*node.vfs, client).await;
        }
        let file = open(&*node.vfs, client, root, text, NONE).await.unwrap();
        file.lock(&*node.vfs).await.unwrap();
        held.push(file);
    }
    away.set(Link::Down);
    dead.set(Link::Down);
    let node = cluster.node(300).await;
    let lock = async |text| open(&*node.vfs, 9, root, text, NONE).await.unwrap().lock(&*node.vfs).await;
    assert_eq!(lock("smb").await, Err(FsError::LockConflict));
    eventually("the SMB client ends", async || lock("smb").await.is_ok()).await;
    away.set(Link::Up);
    assert_eq!(lock("dead").await, Err(FsError::LockConflict));

    assert_eq!(held[0].write(&*away.vfs, At(0), "unlocked").await.err(), Some(FsError::Io));
    held[0].close(&*away.vfs).await.unwrap();
    open(&*away.vfs, 1, root, "smb", NONE).await.unwrap().read(&*away.vfs).await.unwrap();
    eventually("the dead node's NFS client ends", async || lock("dead").await.is_ok()).await;
    assert_eq!(lock("nfs").await, Err(FsError::LockConflict));
    held[1].write(&*away.vfs, At(0), "locked").await.unwrap();
}

#[tokio::test]
async fn a_node_that_misses_a_fail_over_blocks_nothing_and_reports_its_loss() {
    let mut cluster = Cluster::start().await;
    let (late, node, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let smb = open(&*late.vfs, 1, root, "smb", BOTH).await.unwrap();
    smb.lock(&*late.vfs).await.unwrap();
    keep(&*late.vfs, 2).await;
    let nfs = open(&*late.vfs, 2, root, "nfs", NONE).await.unwrap();
    let written = nfs.write(&*late.vfs, At(0), "old").await.unwrap();
    let other = open(&*node.vfs, 3, root, "nfs", NONE).await.unwrap();
    late.set(Link::Down);
    cluster.fail_over().await;

    other.write(&*node.vfs, At(0), "new").await.unwrap();
    eventually("the SMB client ends", async || cluster.files().reclaiming() == [ClientId(2)]).await;
    open(&*node.vfs, 3, root, "smb", NONE).await.unwrap().lock(&*node.vfs).await.unwrap();
    assert!(!cluster.sessions().contains("64 head"));

    late.set(Link::Up);
    assert_eq!(smb.read(&*late.vfs).await, Err(FsError::Io));
    assert_eq!(nfs.read(&*late.vfs).await.unwrap(), "new");
    assert_ne!(nfs.commit(&*late.vfs).await, written.verifier);
    eventually("the node is registered again", async || cluster.sessions().contains("64 head")).await;
}

#[tokio::test]
async fn a_node_that_stops_cleanly_is_not_waited_for() {
    let mut cluster = Cluster::start().await;
    let (stopping, node, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let file = open(&*stopping.vfs, 1, root, "file", BOTH).await.unwrap();
    file.write(&*stopping.vfs, At(0), "data").await.unwrap();
    stopping.vfs.end_client(&of(0), EndClient { client: ClientId(100) }).await.unwrap();
    assert!(!cluster.sessions().contains("64 head"));
    let file = open(&*node.vfs, 2, root, "file", NONE).await.unwrap();
    drop(stopping);
    cluster.fail_over().await;
    assert_eq!(file.read(&*node.vfs).await.unwrap(), "data");
}

#[tokio::test]
async fn a_slow_node_that_answers_heartbeats_loses_nothing() {
    let mut cluster = Cluster::of_three_owners().await;
    let (slow, node, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let smb = open(&*slow.vfs, 1, root, "file", NONE).await.unwrap();
    let other = open(&*node.vfs, 2, root, "file", NONE).await.unwrap();
    smb.lock(&*slow.vfs).await.unwrap();
    smb.write(&*slow.vfs, At(0), "acknowledged").await.unwrap();
    slow.set(Link::Down);
    cluster.running = Some(100);
    cluster.fail_over().await;
    // Longer than any timeout for a node that is down.
    tokio::time::sleep(Duration::from_secs(11)).await;
    slow.set(Link::Up);
    assert_eq!(other.read(&*node.vfs).await.unwrap(), "acknowledged");
    assert_eq!(other.lock(&*node.vfs).await, Err(FsError::LockConflict));
    smb.write(&*slow.vfs, At(0), "more").await.unwrap();
}
