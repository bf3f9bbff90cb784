//! No write from before a fence or a restore lands after it.

use crate::heads::cluster::Cluster;
use crate::heads::requests::*;
use server::MountUser::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use types::FsError;
use vfs::WriteOffset::At;
use vfs::*;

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
