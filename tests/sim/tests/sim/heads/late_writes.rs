//! No write from before a fence lands after it, and none that has taken effect is repeated after a restore.

use crate::frontend::rig::{commit, read, write};
use crate::heads::cluster::Cluster;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use env::SeededRandom;
use frontend::RestoreError;
use futures_util::future::join_all;
use server::MountUser::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use types::{FileId, FsError};
use vfs::WriteOffset::At;
use vfs::*;

/// Long enough for a request to get as far as it can.
const WHILE: Duration = Duration::from_millis(300);

/// The admission of a connection that is older than every fence.
#[derive(Debug, Default)]
struct OldConnection {
    is_closed: AtomicBool,
}

impl Admission for OldConnection {
    fn confirm(&self) -> Option<u64> {
        (!self.is_closed.load(Ordering::SeqCst)).then_some(0)
    }

    fn note_outdated(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn a_head_gives_up_a_write_that_is_older_than_a_fence() {
    let cluster = Cluster::start().await;
    let node = cluster.node(100).await;
    let file = open(&*node.vfs, 7, cluster.root, "file", NONE).await.unwrap();
    let connection = Arc::new(OldConnection::default());
    let ctx = Ctx { admission: Some(connection.clone() as Arc<dyn Admission>), ..of(7) };
    let durability = Durability::File;
    let old = Write { file: file.id, open: Some(file.open), offset: At(0), data: "old".into(), durability };
    node.vfs.write(&ctx, old.clone()).await.unwrap();
    // This raises the revision of the documents.
    cluster.token(cluster.root, Any, false);
    server::fence(cluster.files().owners(), cluster.root.fs, 1).await.unwrap();
    file.write(&*node.vfs, At(0), "new").await.unwrap();
    assert_eq!(node.vfs.write(&ctx, old).await, Err(FsError::Delay));
    assert!(connection.is_closed.load(Ordering::SeqCst));
    assert_eq!(file.read(&*node.vfs).await.unwrap(), "new");
}

/// Where a write is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Hop {
    /// The head cannot reach the owner.
    Head,
    Network,
    /// The owner has accepted it, and waits for its storage.
    Owner,
    /// It has taken effect, and the head is going to resend it.
    Reply,
}

/// Holds a write, fences or restores its filesystem, writes newer data, and releases the write.
async fn overtake(hop: Hop, restores: bool) {
    let cluster = Cluster::start().await;
    let (node, files, fs) = (cluster.node(100).await, cluster.files(), cluster.root.fs);
    let server = cluster.coherent.lock().clone().unwrap();
    let file = open(&*node.vfs, 7, cluster.root, "file", NONE).await.unwrap();
    server.create_snapshot(fs, "empty", None).await.unwrap();
    match hop {
        Hop::Head => node.set(Link::Down),
        Hop::Network => node.set(Link::Held),
        Hop::Owner => cluster.stall_storage(true),
        Hop::Reply => node.set(Link::OneWay),
    }
    let ctx = Ctx { admission: Some(Arc::new(OldConnection::default()) as Arc<dyn Admission>), ..of(7) };
    let (vfs, durability) = (node.vfs.clone(), Durability::File);
    let old = Write { file: file.id, open: Some(file.open), offset: At(0), data: "old".into(), durability };
    let writing = tokio::spawn(async move { vfs.write(&ctx, old).await });
    if hop == Hop::Reply {
        eventually("the write is visible", async || read(files, file.id, 0, 3).await == "old").await;
        commit(files, file.id).await.unwrap();
        node.set(Link::Down);
    }
    sleep(WHILE).await;

    // This raises the revision of the documents.
    cluster.token(cluster.root, Any, false);
    let has_waited = hop == Hop::Owner && timeout(WHILE, server::fence(files.owners(), fs, 1)).await.is_err();
    cluster.stall_storage(false);
    if restores {
        server.restore_snapshot(fs, "empty", true).await.unwrap();
    } else {
        server::fence(files.owners(), fs, 1).await.unwrap();
    }
    write(files, file.id, 0, b"new").await.unwrap();
    commit(files, file.id).await.unwrap();

    node.set(Link::Up);
    let outcome = writing.await.unwrap();
    assert_eq!(read(files, file.id, 0, 3).await, "new", "{hop:?}");
    assert!(outcome.is_err() || has_waited || hop == Hop::Reply, "the fence has missed a write at {hop:?}");
}

#[tokio::test]
async fn a_write_that_is_held_at_any_hop_does_not_land_after_a_fence() {
    join_all([Hop::Head, Hop::Network, Hop::Owner, Hop::Reply].map(|hop| overtake(hop, false))).await;
}

#[tokio::test]
async fn a_write_from_before_a_restore_is_not_repeated_after_it() {
    overtake(Hop::Reply, true).await;
}

#[tokio::test]
async fn no_write_is_replayed_over_a_restore_that_a_crash_has_followed() {
    let mut cluster = Cluster::start().await;
    let (files, fs) = (cluster.all_files()[0].clone(), cluster.root.fs);
    let server = cluster.coherent.lock().clone().unwrap();
    let other = files.make_filesystem("other", &SeededRandom::new(99)).await.unwrap();
    let node = cluster.node(100).await;
    let file = open(&*node.vfs, 7, cluster.root, "file", NONE).await.unwrap();
    let elsewhere = open(&*node.vfs, 7, FileId::root(other), "file", NONE).await.unwrap();
    file.write(&*node.vfs, At(0), "old").await.unwrap();
    for fs in [fs, other] {
        server.create_snapshot(fs, "old", None).await.unwrap();
    }

    let fencing = Box::pin(async { Err(FsError::Io) });
    let refused = files.snapshots().restore_snapshot_after(fs, "old", false, fencing).await;
    assert_eq!(refused, Err(RestoreError::Open(1)), "the refusal comes before the recall");

    // A restore of the other filesystem holds this one up after its first recall.
    let ((release, released), holder) = (oneshot::channel::<()>(), files.clone());
    let recall = Box::pin(async move { released.await.map_err(|_| FsError::Busy) });
    tokio::spawn(async move { holder.snapshots().restore_snapshot_after(other, "old", true, recall).await });
    eventually("the other filesystem drains", async || files.snapshots().is_draining(other)).await;
    assert_eq!(elsewhere.write(&*node.vfs, At(0), "any").await.unwrap().durability, Durability::File);
    let restoring = tokio::spawn(async move { server.restore_snapshot(fs, "old", true).await });
    sleep(WHILE).await;
    file.write(&*node.vfs, At(0), "new").await.unwrap();
    drop(release);

    let is_frozen = || files.snapshots().list(fs).restoring.is_some();
    eventually("the restore has begun", async || is_frozen() || restoring.is_finished()).await;
    assert!(!files.snapshots().is_draining(other), "a failed restore ends its draining");
    node.set(Link::Down);
    eventually("the restore is complete", async || !is_frozen()).await;
    cluster.running = Some(100);
    cluster.fail_over().await;
    node.set(Link::Up);
    // This waits for the session's recovery.
    node.vfs.getattr(&of(7), GetAttr { file: file.id }).await.unwrap();
    assert_eq!(read(cluster.files(), file.id, 0, 3).await, "old");
}
