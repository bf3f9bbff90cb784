//! Real mounts with a token: finding the owner, coherence, fail-over and revocation.

use crate::heads::cluster::Cluster;
use crate::heads::requests::eventually;
use crate::heads::tokens::*;
use client::{ConnectError, TokenAccess};
use fabric::FabricError;
use rpc::wire::{Answer, Call};
use server::MountUser::{Fixed, SquashRoot};
use types::{FileId, FsError, Mode, SetAttr, SetTime, Time};
use vfs::*;

async fn content(vfs: &dyn Vfs, dir: FileId, text: &str) -> bytes::Bytes {
    let ctx = Ctx { client: ClientId(1), ..user(0) };
    let file = vfs.lookup(&ctx, Lookup { dir, name: name(text) }).await.unwrap().attr.file;
    vfs.read(&ctx, Read { file, open: None, offset: 0, length: 100 }).await.unwrap().data
}

#[tokio::test]
async fn a_wrong_secret_or_fingerprint_is_reported() {
    let cluster = Cluster::start().await;
    let (secret, seeds) = (cluster.token(cluster.root, SquashRoot, false), vec![cluster.nodes[0].1]);
    let unknown = TokenAccess::discover(seeds.clone(), cluster.fingerprint(), [99; 32]).await;
    assert!(matches!(unknown, Err(ConnectError::TokenRefused)));
    let foreign = TokenAccess::discover(seeds, [1; 32], secret).await.err().unwrap();
    assert!(foreign.to_string().contains("another cluster"), "{foreign}");
}

#[tokio::test]
async fn opens_locks_and_unstable_writes_survive_a_fail_over_without_root() {
    for users in [SquashRoot, Fixed { uid: 9, gid: 9 }] {
        let mut cluster = Cluster::start().await;
        let (dir, heads) = (cluster.directory(cluster.root, "dir").await, cluster.node(100).await);
        cluster.file(dir, "of-group", (0, 9), 0o660).await;
        let (vfs, root) = cluster.mount(cluster.token(dir, users, false)).await;
        // Neither file could be opened for writing by a squashed root, and the first not by its owner.
        let own = vfs.open(&user(9), creating(root, "own", 0o444)).await.unwrap();
        let shared = vfs.lookup(&user(9), Lookup { dir: root, name: name("of-group") }).await.unwrap();
        let shared = vfs.open(&user(9), opening(shared.attr.file, READ_WRITE)).await.unwrap();
        for OpenReply { open, attr, .. } in [&own, &shared] {
            let written = vfs.write(&user(9), writing(attr.file, Some(*open))).await.unwrap();
            assert_eq!(written.durability, Durability::Unstable);
            vfs.settle(attr.file, *open).await.unwrap();
        }
        let (file, mtime) = (own.attr.file, Time { seconds: 1000, ..own.attr.mtime });
        let set = SetAttr { mtime: Some(SetTime::At(mtime)), ..SetAttr::default() };
        vfs.setattr(&user(9), SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap();
        vfs.lock(&user(9), locking(file, MOUNT, LockKind::Exclusive)).await.unwrap();

        for _ in 0..2 {
            cluster.fail_over().await;
            vfs.statfs(&user(9), StatFs { fs: root.fs, at: None }).await.unwrap();
            assert_eq!(content(&*heads.vfs, dir, "own").await, "data");
            assert_eq!(content(&*heads.vfs, dir, "of-group").await, "data");
            eventually("the grace period ends", async || !cluster.files().may_claim(None)).await;
        }
        let real = cluster.files().lookup(&user(0), Lookup { dir, name: name("own") }).await.unwrap().attr;
        assert_eq!((real.mtime, real.mode, real.uid), (mtime, Mode(0o444), 9));
        let contending = heads.vfs.lock(&user(0), locking(real.file, ClientId(1), LockKind::Shared)).await;
        assert_eq!(contending, Err(FsError::LockConflict));
        for OpenReply { open, attr, .. } in [&own, &shared] {
            vfs.write(&user(9), writing(attr.file, Some(*open))).await.unwrap();
            vfs.settle(attr.file, *open).await.unwrap();
        }
    }
}

#[tokio::test]
async fn buffered_writes_and_cached_attributes_stay_coherent_with_other_clients() {
    let cluster = Cluster::start().await;
    let (dir, heads) = (cluster.directory(cluster.root, "dir").await, cluster.node(100).await);
    let (vfs, root) = cluster.mount(cluster.token(dir, SquashRoot, false)).await;
    let OpenReply { open, attr, .. } = vfs.open(&user(9), creating(root, "file", 0o644)).await.unwrap();
    let real = cluster.files().lookup(&user(0), Lookup { dir, name: name("file") }).await.unwrap().attr.file;
    // A mount that writes again and again gets a delegation, and then buffers.
    for offset in 0..20 {
        let write = Write { offset: WriteOffset::At(offset * 4), ..writing(attr.file, Some(open)) };
        vfs.write(&user(9), write).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    assert_eq!(content(&*heads.vfs, dir, "file").await, "data".repeat(20));
    for size in [8, 4] {
        vfs.find(&user(9), Find { dir: root, name: name("file") }).await.unwrap();
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        heads.vfs.setattr(&user(0), SetAttrOf { file: real, open: None, set, if_ctime: None }).await.unwrap();
        assert_eq!(vfs.getattr(&user(9), GetAttr { file: attr.file }).await.unwrap().attr.size, size);
    }
    vfs.settle(attr.file, open).await.unwrap();
}

#[tokio::test]
async fn revocation_ends_mounts_and_releases_their_locks() {
    let cluster = Cluster::start().await;
    let real = cluster.file(cluster.root, "file", (9, 9), 0o644).await;
    let (secret, kept) =
        (cluster.token(cluster.root, SquashRoot, false), cluster.token(cluster.root, SquashRoot, false));
    let ((vfs, root), idle, other) =
        (cluster.mount(secret).await, cluster.raw(secret).await, cluster.raw(kept).await);
    let file = vfs.lookup(&user(9), Lookup { dir: root, name: name("file") }).await.unwrap().attr.file;
    let open = vfs.open(&user(9), opening(file, READ_WRITE)).await.unwrap().open;
    vfs.lock(&user(9), locking(file, MOUNT, LockKind::Exclusive)).await.unwrap();
    let mut elsewhere = locking(real, ClientId(1), LockKind::Exclusive);
    elsewhere.range.end = 30;
    elsewhere.range.offset = 20;
    cluster.files().lock(&user(0), elsewhere.clone()).await.unwrap();

    let blocked = Lock { range: elsewhere.range, wait: true, ..locking(file, MOUNT, LockKind::Exclusive) };
    let revoking = async {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        cluster.revoke(secret);
    };
    let ctx = user(9);
    assert_eq!(tokio::join!(vfs.lock(&ctx, blocked), revoking).0, Err(FsError::AccessDenied));
    assert_eq!(vfs.write(&ctx, writing(file, Some(open))).await.err(), Some(FsError::AccessDenied));
    assert_eq!(vfs.getattr(&ctx, GetAttr { file }).await.err(), Some(FsError::AccessDenied));
    assert!(matches!(idle.call(Call::Probe).await, Err(FabricError::Closed)));
    let again = Raw { client: cluster.guest().await, root };
    let answer = again.call(Call::Authenticate { secret, client: MOUNT }).await;
    assert!(matches!(answer, Ok(Answer::Authenticated(None))));

    let wanted = locking(real, ClientId(1), LockKind::Exclusive);
    eventually("the lock is released", async || cluster.files().lock(&ctx, wanted.clone()).await.is_ok())
        .await;
    other.lookup(other.root, "file").await.unwrap();
}
