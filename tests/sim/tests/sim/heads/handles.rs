//! Handles keep their share modes, locks, names and pending deletes over a change of owner.

use crate::heads::cluster::Cluster;
use crate::heads::requests::*;
use types::{Cred, FileId, FsError, Mode};
use vfs::WriteOffset::At;
use vfs::*;

const ALL_RIGHTS: Rights = Rights { read: true, write: true, delete: true };

fn entry(dir: FileId, text: &str) -> EntryPath {
    EntryPath { ancestors: Vec::new(), prefix: String::new(), dir, name: name(text) }
}

/// Opens or creates a file with all rights. `id` is the handle's; its client is `id / 10`.
async fn handle(vfs: &dyn Vfs, id: u64, dir: FileId, text: &str, deny: Rights) -> FsResult<File> {
    let (client, entry) = (u128::from(id / 10), entry(dir, text));
    let target = match vfs.lookup(&of(client), Lookup { dir, name: name(text) }).await {
        Ok(found) => {
            HandleTarget::Existing { file: found.attr.file, entry: Some(entry), for_execution: false }
        }
        Err(_) => HandleTarget::New { entry, directory: false, mode: Mode(0o644), set: Default::default() },
    };
    let handle = Handle { id, mode: HandleMode { access: ALL_RIGHTS, deny }, delete_on_close: None };
    let reply = vfs
        .open_handle(&of(client), OpenHandle { handle, target, cache: vfs::CacheRequest::default() })
        .await?;
    Ok(File { id: reply.attr.file, open: reply.open, client })
}

async fn apply(vfs: &dyn Vfs, file: File, op: HandleOp) -> FsResult<HandleState> {
    vfs.use_handle(&of(file.client), UseHandle { file: file.id, open: file.open, op }).await
}

fn lock(offset: u64) -> HandleOp {
    HandleOp::Lock(vec![HandleLock { id: offset, offset, length: 1, exclusive: true }])
}

#[tokio::test]
async fn share_modes_locks_and_unstable_writes_survive() {
    let mut cluster = Cluster::start().await;
    let (one, two, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let (one, two) = (&*one.vfs, &*two.vfs);
    let denying = handle(one, 11, root, "denying", ALL_RIGHTS).await.unwrap();
    denying.write(one, At(0), "unstable").await.unwrap();
    let locked = handle(one, 12, root, "locked", Rights::NONE).await.unwrap();
    for op in [lock(1), lock(200), HandleOp::Unlock(vec![200])] {
        apply(one, locked, op).await.unwrap();
    }
    let other = handle(two, 21, root, "locked", Rights::NONE).await.unwrap();

    for _ in 0..2 {
        cluster.fail_over().await;
        assert_eq!(other.read(two).await, Err(FsError::LockConflict));
        assert_eq!(handle(two, 22, root, "denying", Rights::NONE).await.err(), Some(FsError::ShareConflict));
        let unlink = Unlink { dir: root, name: name("denying") };
        assert_eq!(two.unlink(&of(3), unlink).await, Err(FsError::ShareConflict));
        assert_eq!(
            open(two, 3, root, "locked", NONE).await.unwrap().lock(two).await,
            Err(FsError::LockConflict)
        );
        apply(two, other, lock(200)).await.unwrap();
        assert_eq!(denying.read(one).await.unwrap(), "unstable");
        eventually("the grace period ends", async || !cluster.files().may_claim(None)).await;
    }
    apply(one, locked, HandleOp::Close).await.unwrap();
    cluster.fail_over().await;
    apply(two, other, lock(1)).await.unwrap();
}

#[tokio::test]
async fn a_rename_and_a_pending_delete_outlive_the_handle_that_made_them() {
    let mut cluster = Cluster::start().await;
    let (one, two, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let (one, two) = (&*one.vfs, &*two.vfs);
    let unaware = handle(two, 21, root, "old", Rights::NONE).await.unwrap();
    let idle = handle(one, 11, root, "old", Rights::NONE).await.unwrap();
    let acting = handle(one, 12, root, "old", Rights::NONE).await.unwrap();
    let (from, to) = (Some((root, name("old"))), entry(root, "new"));
    one.name_handle(
        &of(1),
        NameHandle { file: acting.id, open: acting.open, from, to, replace: false, despite_opens: false },
    )
    .await
    .unwrap();
    apply(one, acting, HandleOp::SetDeletePending(Some(Cred::root()))).await.unwrap();
    assert!(!apply(one, acting, HandleOp::Close).await.unwrap().must_delete);

    cluster.fail_over().await;
    assert_eq!(handle(two, 22, root, "new", Rights::NONE).await.err(), Some(FsError::Busy));
    assert!(!apply(one, idle, HandleOp::Close).await.unwrap().must_delete);
    let last = apply(two, unaware, HandleOp::Close).await.unwrap();
    assert!(last.must_delete);
    assert_eq!(last.name.unwrap().entry, entry(root, "new"));
}
