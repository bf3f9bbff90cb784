//! Sessions with several owners: each call reaches its owner, and each owner decides a client's fate by itself.

use crate::heads::cluster::{Cluster, Node};
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use crate::heads::tokens::{self, MOUNT, user};
use bytes::Bytes;
use client::{Address, ClientOptions, VfsClient};
use fabric::{Client, FabricError, Identity};
use rpc::ClusterEndpoint;
use rpc::wire::{self, Answer, Call};
use server::MountUser;
use std::time::Duration;
use types::{FileId, FsError, Mode, RequestId, SetAttr};
use vfs::WriteOffset::At;
use vfs::*;

/// Three owners, and a directory of each.
pub(crate) async fn start() -> (Cluster, [FileId; 3]) {
    let (cluster, mut dirs) = (Cluster::of_three_owners().await, [None; 3]);
    for n in 0..200 {
        let dir = cluster.directory(cluster.root, &format!("d{n}")).await;
        dirs[usize::from(cluster.files().owners().map().of_file(dir).0)].get_or_insert(dir);
        if !dirs.contains(&None) {
            break;
        }
    }
    (cluster, dirs.map(Option::unwrap))
}

/// Opens and locks the file "file" in each directory.
async fn lock_in_each(vfs: &dyn Vfs, client: u128, dirs: [FileId; 3]) -> Vec<File> {
    let mut files = Vec::new();
    for dir in dirs {
        let file = open(vfs, client, dir, "file", NONE).await.unwrap();
        file.lock(vfs).await.unwrap();
        files.push(file);
    }
    files
}

/// Tries to lock the file "file" for client 9, without waiting out a grace period.
async fn contend(vfs: &dyn Vfs, dir: FileId) -> FsResult<()> {
    let file = open(vfs, 9, dir, "file", NONE).await.unwrap();
    vfs.lock(&Ctx { impatient: true, ..of(9) }, file.locking()).await
}

async fn grace_ends(cluster: &Cluster) {
    eventually("grace ends", async || cluster.all_files().iter().all(|files| !files.may_claim(None))).await;
}

#[tokio::test]
async fn state_survives_tenures_with_any_number_of_owners() {
    let (mut cluster, dirs) = start().await;
    let (one, two, data) = (cluster.node(100).await, cluster.node(200).await, tempfile::tempdir().unwrap());
    let (one, two) = (&*one.vfs, &*two.vfs);
    ClusterEndpoint::write(data.path(), &cluster.credentials, &cluster.nodes).unwrap();
    let options = ClientOptions { commit_after: Duration::from_secs(3600), ..ClientOptions::new(7) };
    let mount = VfsClient::connect(Address::Folder(data.path().into()), options).await.unwrap();
    mount.listen(|_| async {});
    eventually("the mount is registered", async || cluster.listed("7 mount") == [true; 3]).await;
    let (locked, mut buffered) = (lock_in_each(one, 1, dirs).await, Vec::new());
    for (file, dir) in locked.iter().zip(dirs) {
        assert_eq!(file.write(one, At(0), "unstable").await.unwrap().durability, Durability::Unstable);
        let file = open(&mount, 7, dir, "buffered", NONE).await.unwrap();
        file.lock(&mount).await.unwrap();
        buffered.push(file);
    }
    for (round, owners) in [3, 1, 2, 3].into_iter().enumerate() {
        for file in &buffered {
            for offset in 0..10 {
                file.write(&mount, At(round as u64 * 10 + offset), "m").await.unwrap();
            }
        }
        cluster.owners = owners;
        cluster.fail_over().await;
        grace_ends(&cluster).await;
        for (file, dir) in locked.iter().zip(dirs) {
            assert_eq!(contend(two, dir).await, Err(FsError::LockConflict));
            assert_eq!(file.read(one).await.unwrap(), "unstable");
            let other = open(two, 9, dir, "buffered", NONE).await.unwrap();
            assert_eq!(other.read(two).await.unwrap(), "m".repeat(round * 10 + 10));
            assert_eq!(other.lock(two).await, Err(FsError::LockConflict));
        }
    }
    mount.end_client(&of(7), EndClient { client: ClientId(7) }).await.unwrap();
    assert_eq!(cluster.listed("7 mount"), [false; 3]);
    one.end_client(&of(1), EndClient { client: ClientId(1) }).await.unwrap();
    for dir in dirs {
        contend(two, dir).await.unwrap();
        open(two, 9, dir, "buffered", NONE).await.unwrap().lock(two).await.unwrap();
    }
}

#[tokio::test]
async fn one_request_of_a_deadlock_across_owners_fails() {
    let (cluster, dirs) = start().await;
    deadlock(&cluster.node(100).await, &dirs).await;
}

#[tokio::test]
async fn a_deadlock_is_found_while_another_owner_is_down() {
    let (mut cluster, dirs) = start().await;
    cluster.kill_owner(2);
    deadlock(&cluster.node(100).await, &dirs[..2]).await;
}

async fn deadlock(node: &Node, dirs: &[FileId]) {
    let (vfs, mut wanted) = (&*node.vfs, Vec::new());
    for (at, client) in (1..=dirs.len() as u128).enumerate() {
        open(vfs, client, dirs[at], "file", NONE).await.unwrap().lock(vfs).await.unwrap();
        let next = open(vfs, client, dirs[(at + 1) % dirs.len()], "file", NONE).await.unwrap();
        wanted.push((client, Lock { wait: true, ..next.locking() }));
    }
    let processes = wanted.into_iter().map(async |(client, lock)| {
        let result = vfs.lock(&of(client), lock).await;
        vfs.end_client(&of(client), EndClient { client: ClientId(client) }).await.unwrap();
        result.err()
    });
    let ended = tokio::time::timeout(Duration::from_secs(60), futures_util::future::join_all(processes));
    assert_eq!(Vec::from_iter(ended.await.unwrap().into_iter().flatten()), [FsError::Deadlock]);
}

#[tokio::test]
async fn a_change_takes_effect_once_when_one_connection_breaks() {
    let (cluster, dirs) = start().await;
    let node = cluster.node(100).await;
    let log = open(&*node.vfs, 1, dirs[2], "log", NONE).await.unwrap();
    node.set_to(cluster.node_of(2), Link::OneWay);
    let vfs = node.vfs.clone();
    let changes = tokio::spawn(async move {
        let append = log.write(&*vfs, WriteOffset::End, "once");
        tokio::try_join!(open(&*vfs, 2, dirs[2], "exclusive", BOTH), append)
    });
    let (files, lookup) = (&cluster.all_files()[2], Lookup { dir: dirs[2], name: name("exclusive") });
    eventually("the open runs", async || files.lookup(&of(0), lookup.clone()).await.is_ok()).await;
    node.set_to(cluster.node_of(1), Link::Down);
    tokio::time::sleep(Duration::from_millis(300)).await;
    node.set_to(cluster.node_of(2), Link::Down);
    tokio::time::sleep(Duration::from_millis(100)).await;
    node.set(Link::Up);

    let (exclusive, _) = changes.await.unwrap().unwrap();
    assert_eq!(log.read(&*node.vfs).await.unwrap(), "once");
    exclusive.close(&*node.vfs).await.unwrap();
    open(&*node.vfs, 3, dirs[2], "exclusive", BOTH).await.unwrap();
}

#[tokio::test]
async fn a_session_that_cannot_reach_one_owner_expires_only_there() {
    let (mut cluster, dirs) = start().await;
    cluster.client_lease = Duration::from_secs(4);
    cluster.fail_over().await;
    let (away, node) = (cluster.node(100).await, cluster.node(200).await);
    let held = lock_in_each(&*away.vfs, 1, dirs).await;
    away.set_to(cluster.node_of(2), Link::Down);
    eventually("the lock is released", async || contend(&*node.vfs, dirs[2]).await.is_ok()).await;
    assert_eq!(cluster.listed("64 head"), [true, true, false]);
    held[1].write(&*away.vfs, At(0), "locked").await.unwrap();
    away.set(Link::Up);
    assert_eq!(held[2].write(&*away.vfs, At(0), "unlocked").await.err(), Some(FsError::Io));
    eventually("the session is listed again", async || cluster.listed("64 head") == [true; 3]).await;
    for (file, dir) in held.into_iter().zip(dirs).take(2) {
        file.write(&*away.vfs, At(0), "locked").await.unwrap();
        assert_eq!(contend(&*node.vfs, dir).await, Err(FsError::LockConflict));
    }
}

#[tokio::test]
async fn a_kept_client_that_the_first_owner_has_ended_closes_its_opens_at_the_others() {
    let (mut cluster, dirs) = start().await;
    cluster.client_lease = Duration::from_secs(1);
    cluster.fail_over().await;
    let (away, node) = (cluster.node(100).await, cluster.node(200).await);
    keep(&*away.vfs, 1).await;
    let held = lock_in_each(&*away.vfs, 1, dirs).await;
    away.set_to(cluster.node_of(0), Link::Down);
    eventually("the lock is released", async || contend(&*node.vfs, dirs[0]).await.is_ok()).await;
    away.set(Link::Up);
    assert_eq!(held[0].read(&*away.vfs).await, Err(FsError::Io));
    held[1].close(&*away.vfs).await.unwrap();
    open(&*node.vfs, 9, dirs[1], "file", BOTH).await.unwrap();
}

#[tokio::test]
async fn a_regrouping_gives_no_expired_client_its_lock_back() {
    tokio::join!(cut_and_regroup(2, 1), cut_and_regroup(0, 2), cut_and_regroup(1, 3));
}

/// Cuts a client from one of three owners until it has lost its lock there, and then starts `owners` new ones.
async fn cut_and_regroup(cut: usize, owners: u16) {
    let (mut cluster, dirs) = start().await;
    cluster.client_lease = Duration::from_secs(1);
    cluster.fail_over().await;
    let (away, node) = (cluster.node(100).await, cluster.node(200).await);
    let held = lock_in_each(&*away.vfs, 1, dirs).await;
    away.set_to(cluster.node_of(cut as u16), Link::Down);
    eventually("the lock is released", async || contend(&*node.vfs, dirs[cut]).await.is_ok()).await;
    node.vfs.end_client(&of(9), EndClient { client: ClientId(9) }).await.unwrap();
    away.set(Link::Down);
    // A missing session keeps the grace period open.
    node.set(Link::Down);
    (cluster.owners, cluster.running, cluster.client_lease) = (owners, Some(200), Duration::from_secs(90));
    cluster.fail_over().await;
    for (former, file) in held.iter().enumerate() {
        let reclaim = Lock { open: None, reclaim: true, ..file.locking() };
        let owner = cluster.all_files().iter().find(|files| files.owners().owns(file.id)).unwrap();
        let outcome = if former == cut { Err(FsError::NoGrace) } else { Ok(()) };
        assert_eq!(owner.lock(&of(1), reclaim).await, outcome, "cut from {cut}, lock at {former}");
    }
}

#[tokio::test]
async fn a_rename_in_doubt_is_not_repeated_after_another_owner_has_deleted_replies() {
    let (mut cluster, dirs) = start().await;
    cluster.client_lease = Duration::from_secs(4);
    cluster.fail_over().await;
    let (node, from_dir, to_dir) = (cluster.node(100).await, dirs[1], dirs[2]);
    lock_in_each(&*node.vfs, 1, dirs).await;
    node.set_to(cluster.node_of(1), Link::OneWay);
    node.set_to(cluster.node_of(2), Link::Down);
    let (vfs, from_name, to_name, how) =
        (node.vfs.clone(), name("file"), name("moved"), RenameHow::NoReplace);
    let rename = Rename { from_dir, from_name, to_dir, to_name, how };
    let renaming = tokio::spawn(async move { vfs.rename(&of(2), rename).await.err() });
    let other = cluster.node(200).await;
    eventually("the session expires", async || contend(&*other.vfs, to_dir).await.is_ok()).await;
    cluster.running = Some(100);
    cluster.restart_owner(1).await;
    node.set(Link::Down);
    tokio::time::sleep(Duration::from_millis(100)).await;
    node.set(Link::Up);
    assert_eq!(renaming.await.unwrap(), Some(FsError::Uncertain));
}

#[tokio::test]
async fn a_session_that_reaches_one_node_keeps_its_state_through_relays_and_restarts() {
    let (mut cluster, dirs) = start().await;
    cluster.running = Some(100);
    let (_relays, cut, node) = (cluster.relays(), cluster.node(100).await, cluster.node(200).await);
    let held = lock_in_each(&*cut.vfs, 1, dirs).await;
    for owner in [0, 2] {
        cut.set_to(cluster.node_of(owner), Link::Down);
    }
    for (restarted, text) in [(2, "one"), (0, "two")] {
        for file in &held {
            file.write(&*cut.vfs, At(0), text).await.unwrap();
        }
        cluster.restart_owner(restarted).await;
        grace_ends(&cluster).await;
        for (file, dir) in held.iter().zip(dirs) {
            assert_eq!(file.read(&*cut.vfs).await.unwrap(), text);
            assert_eq!(contend(&*node.vfs, dir).await, Err(FsError::LockConflict));
        }
    }
}

#[tokio::test]
async fn a_mount_with_a_token_reaches_all_owners_through_one_port() {
    let (cluster, _) = start().await;
    let (_relays, closed) = (cluster.relays(), tokio::sync::watch::Sender::new(Link::Down));
    let mut announced = Vec::new();
    for (_, address) in &cluster.nodes {
        announced.push(crate::heads::proxy::relay(*address, closed.subscribe()).await);
    }
    *cluster.tokens.nodes.lock() = announced;
    let ((vfs, root), ctx) =
        (cluster.mount(cluster.token(cluster.root, MountUser::SquashRoot, false)).await, user(9));
    let listing = ReadDir { dir: root, after: types::Cookie::START, limit: 200, attrs: false };
    for entry in vfs.readdir(&ctx, listing).await.unwrap().entries {
        let OpenReply { attr, open, .. } =
            vfs.open(&ctx, tokens::creating(entry.file, "file", 0o644)).await.unwrap();
        vfs.write(&ctx, tokens::writing(attr.file, Some(open))).await.unwrap();
        let read = Read { file: attr.file, open: Some(open), offset: 0, length: 100 };
        assert_eq!(vfs.read(&ctx, read).await.unwrap().data, "data");
    }
    eventually("the mount is registered", async || cluster.listed(" mount") == [true; 3]).await;
}

#[tokio::test]
async fn a_fence_at_one_owner_loses_no_write_at_another() {
    let (mut cluster, dirs) = start().await;
    let (silent, node) = (cluster.node(100).await, cluster.node(200).await);
    let mut files = Vec::new();
    for dir in dirs {
        let file = open(&*silent.vfs, 1, dir, "file", NONE).await.unwrap();
        file.write(&*silent.vfs, At(0), "old").await.unwrap();
        files.push(open(&*node.vfs, 2, dir, "file", NONE).await.unwrap());
    }
    silent.set_to(cluster.node_of(2), Link::OneWay);
    files[2].write(&*node.vfs, At(0), "new").await.unwrap();
    assert_eq!(cluster.listed("64 head"), [true, true, false]);
    silent.set(Link::Down);
    cluster.running = Some(100);
    cluster.fail_over().await;
    silent.set(Link::Up);
    open(&*silent.vfs, 3, dirs[2], "back", NONE).await.unwrap();
    for (file, content) in files.into_iter().zip(["old", "old", "new"]) {
        assert_eq!(file.read(&*node.vfs).await.unwrap(), content);
    }
}

#[tokio::test]
async fn only_the_owner_of_its_locks_waits_for_a_client_until_its_loss_is_stored() {
    let (mut cluster, dirs) = start().await;
    let (dead, node) = (cluster.node(100).await, cluster.node(200).await);
    keep(&*dead.vfs, 1).await;
    // The first owner has never seen this lock.
    let file = open(&*dead.vfs, 1, dirs[1], "file", NONE).await.unwrap();
    file.lock(&*dead.vfs).await.unwrap();
    dead.set(Link::Down);
    cluster.fail_over().await;
    eventually("a lock at another owner", async || contend(&*node.vfs, dirs[2]).await.is_ok()).await;
    assert_eq!(contend(&*node.vfs, dirs[1]).await, Err(FsError::Grace));
    cluster.grace = Duration::from_secs(3);
    cluster.fail_over().await;
    eventually("grace ends", async || contend(&*node.vfs, dirs[1]).await.is_ok()).await;
    cluster.grace = Duration::from_secs(90);
    cluster.fail_over().await;
    assert!(!cluster.all_files()[1].may_claim(Some(ClientId(1))));
    let reclaim = Lock { open: None, reclaim: true, ..file.locking() };
    assert_eq!(node.vfs.lock(&of(1), reclaim).await, Err(FsError::NoGrace));
}

#[tokio::test]
async fn a_client_moves_with_its_locks_at_all_owners() {
    let (cluster, dirs) = start().await;
    let (old, new) = (cluster.node(100).await, cluster.node(200).await);
    keep(&*old.vfs, 1).await;
    let held = lock_in_each(&*old.vfs, 1, dirs).await;
    new.vfs.adopt_clients(&of(0), AdoptClients { clients: vec![ClientId(1)] }).await.unwrap();
    eventually("the old node drops it", async || held[2].read(&*old.vfs).await == Err(FsError::Io)).await;
    old.vfs.end_client(&of(1), EndClient { client: ClientId(1) }).await.unwrap();
    for dir in dirs {
        assert_eq!(contend(&*new.vfs, dir).await, Err(FsError::LockConflict));
    }
    new.vfs.lock(&of(1), Lock { open: None, reclaim: true, ..held[1].locking() }).await.unwrap();
    reclaimed(&*new.vfs, 1).await;
    assert_eq!(contend(&*new.vfs, dirs[1]).await, Err(FsError::LockConflict));
    for dir in [dirs[0], dirs[2]] {
        contend(&*new.vfs, dir).await.unwrap();
    }
}

#[tokio::test]
async fn the_replies_of_an_ended_client_are_deleted_at_all_owners() {
    let (cluster, dirs) = start().await;
    let node = cluster.node(100).await;
    for text in ["before", "after"] {
        for (channel, dir) in (0..).zip(dirs) {
            let request = Some(RequestId { client: 1, channel, sequence: 1, step: 0 });
            let (name, kind, set) = (name(text), NodeKind::Fifo, SetAttr::default());
            let mknod = Mknod { dir, name: name.clone(), kind, mode: Mode(0o644), set };
            node.vfs.mknod(&Ctx { request, ..of(1) }, mknod).await.unwrap();
            node.vfs.lookup(&of(1), Lookup { dir, name }).await.unwrap();
        }
        node.vfs.end_client(&of(1), EndClient { client: ClientId(1) }).await.unwrap();
    }
}

/// `other` creates "file", and `smb` opens it with a read oplock.
async fn take_oplock(smb: &Node, other: &Node, id: u64, dir: FileId) -> CacheKey {
    let written = open(&*other.vfs, 2, dir, "file", NONE).await.unwrap();
    written.close(&*other.vfs).await.unwrap();
    let mode = HandleMode { access: Rights { read: true, ..Rights::NONE }, deny: Rights::NONE };
    let (handle, key) = (Handle { id, mode, delete_on_close: None }, CacheKey::Oplock(id));
    let target = HandleTarget::Existing { file: written.id, entry: None, for_execution: false };
    let cache = CacheRequest { key: Some(key), wanted: Caching::READ, ..CacheRequest::default() };
    let opened = smb.vfs.open_handle(&of(1), OpenHandle { handle, target, cache }).await.unwrap();
    assert_eq!(opened.cache.unwrap().caching, Caching::READ);
    key
}

#[tokio::test]
async fn a_new_owner_revokes_only_the_leases_of_its_files() {
    let (mut cluster, dirs) = start().await;
    let (smb, other) = (cluster.node(100).await, cluster.node(200).await);
    let poll = async |after| smb.vfs.poll_breaks(&of(1), PollBreaks { after }).await.unwrap();
    let mut after = poll(BreakCursor::default()).await.cursor;
    take_oplock(&smb, &other, 1, dirs[1]).await;
    let lost = take_oplock(&smb, &other, 2, dirs[2]).await;
    cluster.restart_owner(2).await;
    eventually("the revocation", async || {
        let reply = poll(after).await;
        assert_eq!(reply.cursor.queue, after.queue);
        assert!(reply.breaks.iter().all(|sent| sent.key == lost && sent.to == Caching::NONE));
        after = reply.cursor;
        !reply.breaks.is_empty()
    })
    .await;
}

#[tokio::test]
async fn one_poll_brings_the_lease_breaks_of_all_owners() {
    let (cluster, dirs) = start().await;
    let (smb, other) = (cluster.node(100).await, cluster.node(200).await);
    let poll = async |after| smb.vfs.poll_breaks(&of(1), PollBreaks { after }).await.unwrap();
    let mut after = poll(BreakCursor::default()).await.cursor;
    for (id, dir) in (1..).zip(dirs) {
        let key = take_oplock(&smb, &other, id, dir).await;
        let file = open(&*other.vfs, 2, dir, "file", NONE).await.unwrap();
        file.write(&*other.vfs, At(0), "data").await.unwrap();
        eventually("the break arrives", async || {
            let reply = poll(after).await;
            assert_eq!(reply.cursor.queue, after.queue);
            assert!(reply.breaks.iter().all(|sent| sent.key == key));
            after = reply.cursor;
            !reply.breaks.is_empty()
        })
        .await;
    }
}

#[tokio::test]
async fn a_mount_with_a_token_finds_the_owners_and_is_revoked_at_all() {
    let (mut cluster, dirs) = start().await;
    let (secret, node) = (cluster.token(cluster.root, MountUser::SquashRoot, false), cluster.node(100).await);
    let ((vfs, root), ctx) = (cluster.mount(secret).await, user(9));
    eventually("the mount is registered", async || cluster.listed(" mount") == [true; 3]).await;
    let listing = ReadDir { dir: root, after: types::Cookie::START, limit: 200, attrs: false };
    for entry in vfs.readdir(&ctx, listing).await.unwrap().entries {
        let opened = vfs.open(&ctx, tokens::creating(entry.file, "file", 0o444)).await.unwrap();
        vfs.write(&ctx, tokens::writing(opened.attr.file, Some(opened.open))).await.unwrap();
        vfs.lock(&ctx, tokens::locking(opened.attr.file, MOUNT, LockKind::Exclusive)).await.unwrap();
        let again = vfs.open(&ctx, tokens::opening(opened.attr.file, tokens::READ_ONLY)).await.unwrap();
        vfs.close(&ctx, Close { open: again.open }).await.unwrap();
    }
    // Files that were moved keep their owners, so the mount guesses wrong for them and for their opens.
    for (from_dir, text) in dirs.into_iter().zip(["a", "b", "c"]) {
        cluster.file(from_dir, text, (9, 9), 0o644).await;
        let (from_name, to_name, how) = (name(text), name(text), RenameHow::NoReplace);
        node.vfs
            .rename(&of(0), Rename { from_dir, from_name, to_dir: cluster.root, to_name, how })
            .await
            .unwrap();
        let opened = vfs.open(&ctx, Open { create: None, ..opening(root, text, NONE) }).await.unwrap();
        vfs.close(&ctx, Close { open: opened.open }).await.unwrap();
        open(&*node.vfs, 9, cluster.root, text, BOTH).await.unwrap().close(&*node.vfs).await.unwrap();
        assert_eq!(vfs.getattr(&ctx, GetAttr { file: opened.attr.file }).await.unwrap().attr.uid, 9);
    }
    // A directory of another owner than its parent's is still known to be inside the token's, or outside.
    let inner = cluster.token(dirs[1], MountUser::SquashRoot, false);
    let (confined, top) = cluster.mount(inner).await;
    confined.lookup(&ctx, Lookup { dir: top, name: name("file") }).await.unwrap();
    assert_eq!(confined.lookup_parent(&ctx, LookupParent { dir: top }).await.err(), Some(FsError::Stale));

    cluster.fail_over().await;
    grace_ends(&cluster).await;
    for dir in dirs {
        assert_eq!(contend(&*node.vfs, dir).await, Err(FsError::LockConflict));
        let file = open(&*node.vfs, 9, dir, "file", NONE).await.unwrap();
        assert_eq!(file.read(&*node.vfs).await.unwrap(), "data");
    }
    cluster.revoke(secret);
    for dir in dirs {
        eventually("the lock is released", async || contend(&*node.vfs, dir).await.is_ok()).await;
    }
}

#[tokio::test]
async fn an_old_mount_is_refused_by_one_owner_and_by_several() {
    let mut cluster = Cluster::start().await;
    let first = |cluster: &Cluster| {
        let (node, address) = cluster.nodes[cluster.node_of(0)];
        fabric::Address::Node { address, node, identity: Identity::new(&cluster.credentials).unwrap() }
    };
    let client: Client<Call, Answer> = first(&cluster).connect(wire::SERVICE, wire::limits()).await.unwrap();
    let hello = Call::Hello { client: ClientId(7), mounted: None, listens: false };
    let call = async |call| client.call(call, Bytes::new(), None).await.unwrap().0;
    let request = Request::from(Filesystem { name: "default".into() });
    let mount = Call::Request { ctx: of(7), request, remark: None };
    call(hello).await;
    assert!(matches!(call(mount.clone()).await, Answer::Done(Err(FsError::NotSupported), _)));
    let (file, durability) = (cluster.root, Durability::File);
    let request = Request::from(Write { file, open: None, offset: At(0), data: Bytes::new(), durability });
    let write = Call::Request { ctx: of(7), request, remark: None };
    assert!(matches!(call(write).await, Answer::Done(Err(FsError::ReadOnly), _)));
    call(Call::Revision).await;
    assert!(matches!(call(mount).await, Answer::Done(Ok(_), _)));
    client.close();

    cluster.owners = 2;
    cluster.fail_over().await;
    for service in [wire::SERVICE.to_owned(), rpc::token_mount::service()] {
        let refused = first(&cluster).connect::<Call, Answer>(&service, wire::limits()).await;
        assert!(matches!(refused, Err(FabricError::Refused(reason)) if reason.contains("too old")));
    }
}

/// A daemon of this revision.
struct OldDaemon(u32);

impl fabric::Handler<Call, Answer> for OldDaemon {
    async fn handle(&self, _: &fabric::Peer, call: Call, _: Bytes) -> (Answer, Bytes) {
        let hello = Answer::Hello { instance: 1, known: false };
        (if matches!(call, Call::Revision) { Answer::Revision(self.0) } else { hello }, Bytes::new())
    }
}

/// A daemon that cannot decode [`Call::Revision`].
struct OldestDaemon;

#[derive(serde::Serialize, serde::Deserialize)]
enum OldestCall {
    Hello { client: ClientId, mounted: Option<types::FsId>, listens: bool },
}

impl fabric::Query for OldestCall {}

impl fabric::Handler<OldestCall, Answer> for OldestDaemon {
    async fn handle(&self, _: &fabric::Peer, _: OldestCall, _: Bytes) -> (Answer, Bytes) {
        (Answer::Hello { instance: 1, known: false }, Bytes::new())
    }
}

async fn refusal_of<Q: fabric::Query, H: fabric::Handler<Q, Answer>>(daemon: H) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = tokio::net::UnixListener::bind(&path).unwrap();
    let (daemon, never) = (std::sync::Arc::new(daemon), std::future::pending::<()>());
    let mounting = VfsClient::connect(Address::At(fabric::Address::Unix(path)), ClientOptions::new(7));
    tokio::select! {
        biased;
        mounted = mounting => mounted.err().map(|error| error.to_string()),
        () = fabric::serve_unix::<Q, Answer, H>(listener, wire::SERVICE, daemon, wire::limits(), never) => None,
    }
}

#[tokio::test]
async fn a_mount_refuses_a_daemon_from_before_0_12() {
    let old = refusal_of::<Call, _>(OldDaemon(2)).await;
    for refusal in [old, refusal_of::<OldestCall, _>(OldestDaemon).await] {
        assert!(refusal.unwrap().contains("older than 0.12: upgrade the nodes first"));
    }
    assert_eq!(refusal_of::<Call, _>(OldDaemon(3)).await, None);
}

#[tokio::test]
async fn a_search_spares_a_node_that_is_slow() {
    let cluster = Cluster::start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, identity) = (listener.local_addr().unwrap(), Identity::new(&cluster.credentials).unwrap());
    let nodes = vec![fabric::Address::Node { address, node: 1, identity }];
    let begun = tokio::time::Instant::now();
    let _session = VfsClient::for_heads(
        Address::Cluster(std::sync::Arc::new(move || nodes.clone())),
        ClientOptions::new(100),
    );
    // Two attempts of the search, and the question whether direct I/O is offered.
    for _ in 0..3 {
        let _connection = listener.accept().await.unwrap();
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    assert!(begun.elapsed() >= Duration::from_millis(1500));
}

#[tokio::test]
async fn an_owner_serves_neither_foreign_inodes_nor_a_client_that_has_not_joined() {
    let (cluster, dirs) = start().await;
    let (node, address) = cluster.nodes[cluster.node_of(1)];
    let address =
        fabric::Address::Node { address, node, identity: Identity::new(&cluster.credentials).unwrap() };
    let hello = Call::Hello { client: ClientId(7), mounted: None, listens: false };
    let getattr = |file| Call::Request { ctx: of(7), request: GetAttr { file }.into(), remark: None };
    for joins in [false, true] {
        let client: Client<Call, Answer> =
            address.connect(&wire::group_service(wire::SERVICE, OwnerId(1)), wire::limits()).await.unwrap();
        let call = async |call| client.call(call, Bytes::new(), None).await.map(|(answer, _)| answer);
        assert!(matches!(call(hello.clone()).await, Ok(Answer::Group { own: OwnerId(1), .. })));
        if !joins {
            assert!(matches!(call(getattr(dirs[1])).await, Err(FabricError::Closed)));
            continue;
        }
        call(Call::Join).await.unwrap();
        assert!(matches!(call(hello.clone()).await, Ok(Answer::Hello { .. })));
        assert!(matches!(call(getattr(dirs[1])).await, Ok(Answer::Done(Ok(_), _))));
        assert!(matches!(call(getattr(dirs[2])).await, Ok(Answer::Elsewhere(OwnerId(2)))));
    }
}
