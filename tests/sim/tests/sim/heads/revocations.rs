//! A client whose lock an owner has taken earns no new record of locks until its head has dealt with the loss.

use crate::heads::owners::start;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use std::time::Duration;
use types::FsError;
use vfs::*;

#[tokio::test]
async fn a_client_that_has_lost_a_lock_gets_no_other_until_its_head_closes_the_open() {
    let (mut cluster, dirs) = start().await;
    cluster.client_lease = Duration::from_secs(1);
    cluster.fail_over().await;
    let (away, node) = (cluster.node(100).await, cluster.node(200).await);
    let vfs = &*away.vfs;
    keep(vfs, 1).await;
    let lost = open(vfs, 1, dirs[2], "file", NONE).await.unwrap();
    lost.lock(vfs).await.unwrap();
    let contender = open(&*node.vfs, 9, dirs[2], "file", NONE).await.unwrap();
    away.set_to(cluster.node_of(2), Link::Down);
    eventually("the lock is released", async || contender.lock(&*node.vfs).await.is_ok()).await;
    away.set(Link::Up);
    assert_eq!(lost.read(vfs).await, Err(FsError::Io));
    assert_eq!(vfs.revoked_opens(), [(ClientId(1), lost.open)]);

    let other = open(vfs, 1, dirs[2], "other", NONE).await.unwrap();
    assert_eq!(other.lock(vfs).await, Err(FsError::Delay));
    lost.close(vfs).await.unwrap();
    assert_eq!(vfs.revoked_opens(), []);
    other.lock(vfs).await.unwrap();
}
