//! A change of owner is a pause for the clients of the heads.

use crate::heads::cluster::Cluster;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use bytes::Bytes;
use client::{Address, ClientOptions, VfsClient};
use rpc::ClusterEndpoint;
use std::time::Duration;
use types::{FsError, Mode, RequestId, SetAttr};
use vfs::WriteOffset::At;
use vfs::*;

#[tokio::test]
async fn opens_locks_and_unstable_writes_survive() {
    let mut cluster = Cluster::start().await;
    let (one, two, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let (one, two) = (&*one.vfs, &*two.vfs);
    let exclusive = open(one, 1, root, "exclusive", BOTH).await.unwrap();
    let written = exclusive.write(one, At(0), "unstable").await.unwrap();
    assert_eq!(written.durability, Durability::Unstable);
    let locked = open(one, 0, root, "locked", NONE).await.unwrap();
    locked.lock(one).await.unwrap();
    let staged = one.stage(&of(2), Stage { near: root, mode: Mode(0o644) }).await.unwrap();
    let staged = File { id: staged.attr.file, open: staged.open, client: 2 };
    staged.write(one, At(0), "object").await.unwrap();

    for _ in 0..2 {
        cluster.fail_over().await;
        assert_eq!(open(two, 3, root, "exclusive", NONE).await.err(), Some(FsError::ShareConflict));
        assert_eq!(
            open(two, 0, root, "locked", NONE).await.unwrap().lock(two).await,
            Err(FsError::LockConflict)
        );
        assert_eq!(exclusive.read(one).await.unwrap(), "unstable");
        eventually("the grace period ends", async || !cluster.files().may_claim(None)).await;
    }
    assert_eq!(exclusive.commit(one).await, written.verifier);
    one.put(&of(2), putting(root, "object", PutSource::Staged(staged.id))).await.unwrap();

    cluster.fail_over().await;
    assert_eq!(open(two, 3, root, "object", NONE).await.unwrap().read(two).await.unwrap(), "object");
    let system = two.getsystem(&of(3), GetSystem { file: staged.id }).await.unwrap();
    assert!(system.values[0].1.fresh, "no write was replayed after the put");
}

#[tokio::test]
async fn a_replay_undoes_no_later_write_or_truncate() {
    let mut cluster = Cluster::start().await;
    let (one, two, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let (one, two) = (&*one.vfs, &*two.vfs);
    let first = open(one, 1, root, "file", NONE).await.unwrap();
    let second = open(two, 2, root, "file", NONE).await.unwrap();
    first.write(one, At(0), "aaaaaa").await.unwrap();
    second.write(two, At(2), "bb").await.unwrap();
    second.commit(two).await;
    assert_eq!(first.read(one).await.unwrap(), "aabbaa");
    // Truncated by another client of the same node.
    let cut = open(one, 1, root, "cut", NONE).await.unwrap();
    cut.write(one, At(0), "old data").await.unwrap();
    one.open(&of(3), Open { truncate: true, ..opening(root, "cut", NONE) }).await.unwrap();
    cut.write(one, At(0), "new").await.unwrap();

    cluster.fail_over().await;
    assert_eq!(second.read(two).await.unwrap(), "aabbaa");
    assert_eq!(cut.read(one).await.unwrap(), "new");
}

#[tokio::test]
async fn a_deposed_owner_answers_nothing() {
    let mut cluster = Cluster::start().await;
    let (node, root) = (cluster.node(100).await, cluster.root);
    let file = open(&*node.vfs, 1, root, "file", NONE).await.unwrap();
    file.write(&*node.vfs, At(0), "data").await.unwrap();
    cluster.set_lease(false);
    let vfs = node.vfs.clone();
    let reading = tokio::spawn(async move { file.read(&*vfs).await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!reading.is_finished());
    // The old owner keeps the connection open.
    let _deposed = cluster.depose().await;
    assert_eq!(reading.await.unwrap().unwrap(), "data");
}

#[tokio::test]
async fn a_change_whose_reply_was_lost_takes_effect_once() {
    let mut cluster = Cluster::start().await;
    let (node, other, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    open(&*other.vfs, 9, root, "file", NONE).await.unwrap();
    open(&*node.vfs, 1, root, "file", NONE).await.unwrap();
    node.set(Link::OneWay);
    let mkdir = move |text| Mkdir { dir: root, name: name(text), mode: Mode(0o755), set: SetAttr::default() };
    let request = Some(RequestId { client: 1, channel: 0, sequence: 1, step: 0 });
    let nfs = Ctx { request, impatient: true, ..of(1) };
    let content = PutSource::Content { data: Bytes::from(vec![7; 1 << 20]), mode: Mode(0o644) };
    let (vfs, ctx) = (node.vfs.clone(), nfs.clone());
    let changes = tokio::spawn(async move {
        let anonymous = of(0);
        let put = vfs.put(&anonymous, putting(root, "put", content));
        tokio::try_join!(vfs.mkdir(&ctx, mkdir("nfs")), vfs.mkdir(&anonymous, mkdir("s3")), put).map(drop)
    });
    for text in ["nfs", "s3", "put"] {
        let lookup = Lookup { dir: root, name: name(text) };
        eventually(text, async || cluster.files().lookup(&of(0), lookup.clone()).await.is_ok()).await;
    }
    // The new owner waits for this node, and defers impatient callers meanwhile.
    other.set(Link::Down);
    node.set(Link::Down);
    cluster.fail_over().await;
    node.set(Link::Up);
    assert_eq!(changes.await.unwrap(), Ok(()));
    let again = Ctx { again: true, ..nfs };
    node.vfs.mkdir(&again, mkdir("nfs")).await.unwrap();
    let later = Ctx { request: request.map(|id| RequestId { sequence: 2, ..id }), ..again };
    assert_eq!(node.vfs.mkdir(&later, mkdir("never")).await.err(), Some(FsError::NotDone));
}

#[tokio::test]
async fn a_resent_create_waits_at_the_new_owner_with_the_other_clients() {
    let mut cluster = Cluster::start().await;
    let node = cluster.node(100).await;
    let (other, root) = (cluster.node(200).await, cluster.root);
    open(&*other.vfs, 9, root, "file", NONE).await.unwrap();
    open(&*node.vfs, 1, root, "file", NONE).await.unwrap();
    node.set(Link::OneWay);
    let (vfs, nfs) = (node.vfs.clone(), Ctx { impatient: true, ..of(1) });
    let creating = tokio::spawn(async move { vfs.open(&nfs, opening(root, "new", NONE)).await });
    let lookup = || Lookup { dir: root, name: name("new") };
    eventually("the file exists", async || cluster.files().lookup(&of(0), lookup()).await.is_ok()).await;
    let first = cluster.files().lookup(&of(0), lookup()).await.unwrap().attr.file;

    // The new owner waits for the other node.
    other.set(Link::Down);
    node.set(Link::Down);
    cluster.fail_over().await;
    node.set(Link::Up);
    tokio::time::sleep(Duration::from_secs(1)).await;
    other.set(Link::Up);
    let created = creating.await.unwrap().unwrap();
    assert_eq!((created.created, created.attr.file), (true, first));
}

#[tokio::test]
async fn only_a_client_that_is_reclaiming_holds_up_the_grace_period() {
    let mut cluster = Cluster::start().await;
    let (old, new, root) = (cluster.node(100).await, cluster.node(200).await, cluster.root);
    let (moving, idle) = (1, 2);
    for (node, client) in [(&old, moving), (&new, idle)] {
        keep(&*node.vfs, client).await;
        reclaimed(&*node.vfs, client).await;
    }
    let before = open(&*old.vfs, moving, root, "file", NONE).await.unwrap();
    before.lock(&*old.vfs).await.unwrap();
    let other = open(&*new.vfs, 3, root, "file", NONE).await.unwrap();
    open(&*new.vfs, idle, root, "file", NONE).await.unwrap().close(&*new.vfs).await.unwrap();
    new.vfs.adopt_clients(&of(0), AdoptClients { clients: vec![ClientId(moving)] }).await.unwrap();
    eventually("the old node drops the client", async || before.read(&*old.vfs).await == Err(FsError::Io))
        .await;

    cluster.fail_over().await;
    other.read(&*new.vfs).await.unwrap();
    assert_eq!(cluster.files().reclaiming(), [ClientId(moving)]);
    let impatient = Ctx { impatient: true, ..of(3) };
    assert_eq!(new.vfs.lock(&impatient, other.locking()).await, Err(FsError::Grace));
    // The old node's server expires the client that no longer talks to it.
    old.vfs.end_client(&of(moving), EndClient { client: ClientId(moving) }).await.unwrap();
    let reclaim = Lock { open: None, reclaim: true, ..before.locking() };
    new.vfs.lock(&of(moving), reclaim).await.unwrap();
    reclaimed(&*new.vfs, moving).await;
    assert_eq!(new.vfs.lock(&impatient, other.locking()).await, Err(FsError::LockConflict));
}

#[tokio::test]
async fn a_mount_follows_the_owner_and_is_no_head() {
    let mut cluster = Cluster::start().await;
    let (dir, root) = (tempfile::tempdir().unwrap(), cluster.root);
    ClusterEndpoint::write(dir.path(), &cluster.credentials, &cluster.nodes).unwrap();
    let mount = VfsClient::connect(Address::Folder(dir.path().into()), ClientOptions::new(7)).await.unwrap();
    mount.listen(|_| async {});
    eventually("the mount is registered", async || cluster.sessions().contains("7 mount")).await;
    let file = open(&mount, 7, root, "file", NONE).await.unwrap();
    for offset in 0..20 {
        file.write(&mount, At(offset), "m").await.unwrap();
    }
    assert_eq!(mount.system(&of(7), System { fs: root.fs }).await, Err(FsError::NotSupported));
    cluster.fail_over().await;
    let node = cluster.node(100).await;
    let seen = open(&*node.vfs, 1, root, "file", NONE).await.unwrap().read(&*node.vfs).await;
    assert_eq!(seen.unwrap(), "m".repeat(20));
}
