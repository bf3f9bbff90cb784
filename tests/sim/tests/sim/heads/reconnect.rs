//! Requests over a connection that breaks while the owner stays, and requests that wait.

use crate::heads::cluster::Cluster;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use std::time::Duration;
use tokio::task::JoinSet;
use types::FsError;
use vfs::*;

#[tokio::test]
async fn an_open_a_close_and_an_append_take_effect_once() {
    let cluster = Cluster::start().await;
    let (node, root) = (cluster.node(100).await, cluster.root);
    let log = open(&*node.vfs, 1, root, "log", NONE).await.unwrap();
    let closing = open(&*node.vfs, 1, root, "closing", BOTH).await.unwrap();
    node.set(Link::OneWay);
    let vfs = node.vfs.clone();
    let changes = tokio::spawn(async move {
        let append = log.write(&*vfs, WriteOffset::End, "once");
        tokio::try_join!(open(&*vfs, 2, root, "exclusive", BOTH), closing.close(&*vfs), append)
    });
    let lookup = Lookup { dir: root, name: name("exclusive") };
    eventually("the open runs", async || cluster.files().lookup(&of(0), lookup.clone()).await.is_ok()).await;
    node.set(Link::Down);
    tokio::time::sleep(Duration::from_millis(300)).await;
    node.set(Link::Up);

    let (exclusive, (), _) = changes.await.unwrap().unwrap();
    assert_eq!(log.read(&*node.vfs).await.unwrap(), "once");
    exclusive.close(&*node.vfs).await.unwrap();
    for text in ["exclusive", "closing"] {
        open(&*node.vfs, 3, root, text, BOTH).await.unwrap();
    }
}

#[tokio::test]
async fn blocked_locks_starve_nothing_and_leave_nothing_when_cancelled() {
    let mut cluster = Cluster::start().await;
    let (node, root) = (cluster.node(100).await, cluster.root);
    let holder = open(&*node.vfs, 1, root, "file", NONE).await.unwrap();
    let waiter = open(&*node.vfs, 2, root, "file", NONE).await.unwrap();
    holder.lock(&*node.vfs).await.unwrap();
    let wait = |owner| {
        let (vfs, owner) = (node.vfs.clone(), LockOwner { client: ClientId(2), owner });
        async move { vfs.lock(&of(2), Lock { owner, wait: true, ..waiter.locking() }).await }
    };
    let mut cancelled: JoinSet<_> = (10..110).map(wait).collect();
    let patient = tokio::spawn(wait(1));
    tokio::time::sleep(Duration::from_millis(200)).await;
    holder.write(&*node.vfs, WriteOffset::At(0), "data").await.unwrap();
    cluster.fail_over().await;
    assert_eq!(holder.read(&*node.vfs).await.unwrap(), "data");
    cancelled.shutdown().await;
    assert!(!patient.is_finished());
    holder.unlock(&*node.vfs).await;
    patient.await.unwrap().unwrap();
    assert_eq!(holder.lock(&*node.vfs).await, Err(FsError::LockConflict));
    waiter.unlock(&*node.vfs).await;
    eventually("no cancelled request holds the lock", async || holder.lock(&*node.vfs).await.is_ok()).await;
}

/// A mount that locks a file this often decides its locks itself, and reports them later under its own client.
#[tokio::test]
async fn a_client_that_locks_often_leaves_no_lock_behind() {
    let cluster = Cluster::start().await;
    let (node, other, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let file = open(&*node.vfs, 1, root, "file", NONE).await.unwrap();
    // The third request is an unlock, since no delegation is granted while a lock is held.
    file.unlock(&*node.vfs).await;
    for _ in 0..2 {
        file.lock(&*node.vfs).await.unwrap();
        tokio::time::sleep(Duration::from_millis(400)).await;
        file.unlock(&*node.vfs).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let next = open(&*other.vfs, 2, root, "file", NONE).await.unwrap();
    assert_eq!(next.lock(&*other.vfs).await, Ok(()));
}
