//! A former holder of a floating address changes nothing.

use crate::heads::cluster::Cluster;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use std::time::Duration;
use tokio::time::timeout;
use types::FsError;
use vfs::WriteOffset::At;
use vfs::*;

/// Long enough for a request that is not fenced to take effect.
const WHILE: Duration = Duration::from_secs(1);

#[tokio::test]
async fn a_connected_former_holder_cannot_write_or_end_a_client() {
    let cluster = Cluster::start().await;
    let (former, node, root) = (cluster.holder(100).await, cluster.node(200).await, cluster.root);
    keep(&*former.vfs, 1).await;
    let file = open(&*former.vfs, 1, root, "file", NONE).await.unwrap();
    file.lock(&*former.vfs).await.unwrap();
    file.write(&*former.vfs, At(0), "held").await.unwrap();

    let _successor = cluster.holder(300).await;
    assert!(timeout(WHILE, file.write(&*former.vfs, At(0), "late")).await.is_err());
    let ctx = of(1);
    let mut ending = std::pin::pin!(former.vfs.end_client(&ctx, EndClient { client: ClientId(1) }));
    assert!(timeout(WHILE, &mut ending).await.is_err());
    former.vfs.abandon();
    assert_eq!(ending.await, Err(FsError::Io));

    let other = open(&*node.vfs, 2, root, "file", NONE).await.unwrap();
    assert_eq!(other.lock(&*node.vfs).await, Err(FsError::LockConflict));
    assert_eq!(other.read(&*node.vfs).await.unwrap(), "held");
}

#[tokio::test]
async fn a_former_holder_reclaims_nothing_at_a_new_owner() {
    let mut cluster = Cluster::start().await;
    let (former, root) = (cluster.holder(100).await, cluster.root);
    keep(&*former.vfs, 1).await;
    let file = open(&*former.vfs, 1, root, "file", NONE).await.unwrap();
    file.lock(&*former.vfs).await.unwrap();
    former.set(Link::Down);
    let successor = cluster.holder(300).await;
    cluster.fail_over().await;

    former.set(Link::Up);
    assert!(timeout(3 * WHILE, file.read(&*former.vfs)).await.is_err());
    assert!(cluster.files().reclaiming().contains(&ClientId(1)), "the client can still reclaim");
    assert!(!cluster.files().open_elsewhere(file.id, ClientId(2)).locks);
    successor.vfs.reclaimed(&of(1), Reclaimed { client: ClientId(1) }).await.unwrap();
}
