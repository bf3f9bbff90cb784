//! A client whose lock an owner has taken earns no new record of locks until its head has dealt with the loss.
//! Without such a record, it reclaims only what a delegation covers.

use crate::heads::delegations::Holder;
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

#[tokio::test]
async fn a_share_reservation_at_an_unreachable_owner_holds_back_opens_that_may_be_forwarded() {
    let (cluster, dirs) = start().await;
    let away = cluster.node(100).await;
    let vfs = &*away.vfs;
    keep(vfs, 1).await;
    let held = open(vfs, 1, dirs[2], "file", BOTH).await.unwrap();
    away.set_to(cluster.node_of(2), Link::Down);
    eventually("the open is held back", async || match open(vfs, 1, dirs[1], "other", BOTH).await {
        Ok(other) => other.close(vfs).await.map(|()| false).unwrap(),
        Err(error) => error == FsError::Delay,
    })
    .await;
    open(vfs, 1, dirs[1], "plain", NONE).await.unwrap();
    away.set(Link::Up);
    held.read(vfs).await.unwrap();
    open(vfs, 1, dirs[1], "other", BOTH).await.unwrap();
}

#[tokio::test]
async fn the_close_of_a_revoked_open_ends_the_reclaim_that_a_recovery_has_left_open() {
    let (mut cluster, dirs) = start().await;
    cluster.client_lease = Duration::from_secs(1);
    cluster.fail_over().await;
    let (away, node) = (cluster.node(100).await, cluster.node(200).await);
    let vfs = &*away.vfs;
    keep(vfs, 1).await;
    let held = open(vfs, 1, dirs[1], "file", NONE).await.unwrap();
    let lost = open(vfs, 1, dirs[2], "file", BOTH).await.unwrap();
    away.set_to(cluster.node_of(2), Link::Down);
    eventually("the open is released", async || open(&*node.vfs, 9, dirs[2], "file", NONE).await.is_ok())
        .await;
    away.set(Link::Up);
    assert_eq!(lost.read(vfs).await, Err(FsError::Io));

    (cluster.running, cluster.client_lease) = (Some(100), Duration::from_secs(90));
    cluster.restart_owner(1).await;
    held.read(vfs).await.unwrap();
    let may_reclaim = || cluster.all_files()[1].may_claim(Some(ClientId(1)));
    assert!(may_reclaim());
    lost.close(vfs).await.unwrap();
    eventually("the reclaim ends", async || !may_reclaim()).await;
}

#[tokio::test]
async fn only_a_delegation_admits_the_reclaim_of_state_that_no_record_names() {
    let (cluster, dirs) = start().await;
    let former = Holder::start(cluster.holder(100).await, 90).await;
    let plain = open(&*former.node.vfs, 1, dirs[2], "plain", NONE).await.unwrap();
    let (delegated, _) = former.take(dirs[1]).await;
    let successor = cluster.holder(300).await;
    let vfs = &*successor.vfs;
    vfs.adopt_clients(&of(0), AdoptClients { clients: vec![ClientId(1)] }).await.unwrap();
    for (file, outcome) in [(plain, Err(FsError::NoGrace)), (delegated, Ok(()))] {
        let target = OpenTarget::File(file.id);
        let denying = Open { target, create: None, reclaim: true, ..opening(dirs[0], "unused", BOTH) };
        assert_eq!(vfs.open(&of(1), denying).await.map(drop), outcome);
        assert_eq!(vfs.lock(&of(1), Lock { open: None, reclaim: true, ..file.locking() }).await, outcome);
    }
}
