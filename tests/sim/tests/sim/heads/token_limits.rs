//! Each restriction of a mount token holds against a client that tries to exceed it.

use crate::heads::cluster::Cluster;
use crate::heads::requests::eventually;
use crate::heads::tokens::*;
use bytes::Bytes;
use env::SeededRandom;
use fabric::FabricError;
use rpc::reads::{PAYLOAD_BYTES_MAX, REQUESTS_MAX, ReadRequest};
use rpc::wire::{self, Answer, Call};
use server::MountUser::{Any, Fixed, SquashRoot};
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::{ByteRange, Cred, FileId, FsError, InodeId, Mode, RequestId, SetAttr, XattrName};
use vfs::*;

fn setting(file: FileId, set: SetAttr) -> SetAttrOf {
    SetAttrOf { file, open: None, set, if_ctime: None }
}

fn renaming(from_dir: FileId, text: &str, to_dir: FileId) -> Rename {
    Rename { from_dir, from_name: name(text), to_dir, to_name: name(text), how: RenameHow::Replace }
}

fn restoring() -> Ctx {
    Ctx { restores: true, ..user(0) }
}

#[tokio::test]
async fn nothing_is_served_without_a_token_and_nothing_of_the_nodes_with_one() {
    let cluster = Cluster::start().await;
    let secret = cluster.token(cluster.root, Any, false);
    let for_nodes = cluster.as_guest().connect::<Call, Answer>(wire::SERVICE, wire::limits()).await;
    assert!(matches!(for_nodes, Err(FabricError::Refused(_))));

    let stranger = Raw { client: cluster.guest().await, root: cluster.root };
    let answer = stranger.call(Call::Authenticate { secret: [99; 32], client: MOUNT }).await;
    assert!(matches!(answer, Ok(Answer::Authenticated(None))));
    let hello = Call::Hello { client: MOUNT, mounted: None, listens: false };
    assert!(matches!(stranger.call(hello).await, Err(FabricError::Closed)));

    for call in [
        Call::HeadHello { session: MOUNT, is_new: true, holding: None },
        Call::Restored { reclaimed: vec![ClientId(1)] },
        Call::Authenticate { secret, client: ClientId(8) },
    ] {
        assert!(matches!(cluster.raw(secret).await.call(call).await, Err(FabricError::Closed)));
    }
    let raw = cluster.raw(secret).await;
    let requests: [Request; 6] = [
        System { fs: raw.root.fs }.into(),
        GetSystem { file: raw.root }.into(),
        Stage { near: raw.root, mode: Mode(0o600) }.into(),
        KeepClient { client: MOUNT, head: Head::Nfs, data: Bytes::new() }.into(),
        KeptClients { head: Head::Nfs, after: None }.into(),
        ForgetRequests { client: 1, channels: 0..=9 }.into(),
    ];
    for request in requests {
        assert_eq!(raw.ask(user(0), request).await.err(), Some(FsError::NotSupported));
    }
}

#[tokio::test]
async fn a_listing_opens_no_file_without_search_permission() {
    let cluster = Cluster::start().await;
    let dir = cluster.directory(cluster.root, "dir").await;
    cluster.file(dir, "file", (0, 0), 0o644).await;
    for token_user in [SquashRoot, Fixed { uid: 5, gid: 5 }] {
        let raw = cluster.raw(cluster.token(cluster.root, token_user, false)).await;
        for (mode, may_search) in [(0o755, true), (0o744, false)] {
            let chmod = setting(dir, SetAttr { mode: Some(Mode(mode)), ..SetAttr::default() });
            cluster.files().setattr(&Ctx::new(Cred::root()), chmod).await.unwrap();
            let dir = raw.lookup(raw.root, "dir").await.unwrap().file;
            let list = ReadDir { dir, after: types::Cookie::START, limit: 9, attrs: true };
            let Ok(Reply::ReadDir(listing)) = raw.ask(user(5), list).await else { panic!("no listing") };
            let entry = &listing.entries[0];
            assert_eq!((&entry.name, entry.attr.is_some()), (&name("file"), may_search));
            assert_eq!(raw.open(user(5), opening(entry.file, READ_ONLY)).await.is_ok(), may_search);
            let batch =
                vec![batched_read(entry.file, 1), ReadRequest::Lookup(Lookup { dir, name: name("file") })];
            let Ok(Answer::Reads(outcomes)) = raw.call(Call::Reads(user(5), batch)).await else {
                panic!("no batch")
            };
            assert_eq!([outcomes[0].0.is_ok(), outcomes[1].0.is_ok()], [may_search; 2]);
        }
    }
}

fn batched_read(file: FileId, length: u32) -> ReadRequest {
    ReadRequest::Read(Read { file, open: None, offset: 0, length })
}

#[tokio::test]
async fn a_batch_of_reads_needs_a_token_and_is_bounded() {
    let cluster = Cluster::start().await;
    let secret = cluster.token(cluster.root, Any, true);
    let stranger = Raw { client: cluster.guest().await, root: cluster.root };
    let answer = stranger.call(Call::Reads(user(0), vec![batched_read(cluster.root, 1)])).await;
    assert!(matches!(answer, Err(FabricError::Closed)));
    let share = PAYLOAD_BYTES_MAX / REQUESTS_MAX as u32;
    for (count, length, fits) in [
        (REQUESTS_MAX, share, true),
        (REQUESTS_MAX, share + 1, false),
        (REQUESTS_MAX + 1, 1, false),
        (0, 1, false),
    ] {
        let raw = cluster.raw(secret).await;
        let answer = raw.call(Call::Reads(user(0), vec![batched_read(raw.root, length); count])).await;
        assert_eq!(matches!(answer, Ok(Answer::Reads(_))), fits, "{count} reads of {length} bytes");
    }
}

#[tokio::test]
async fn a_token_opens_one_filesystem() {
    let cluster = Cluster::start().await;
    let other = cluster.files().make_filesystem("other", &SeededRandom::new(9)).await.unwrap();
    let raw = cluster.raw(cluster.token(cluster.root, Any, false)).await;
    let found = raw.ask(user(0), Filesystem { name: "other".into() }).await;
    assert_eq!(found.err(), Some(FsError::AccessDenied));
    assert_eq!(raw.ask(user(0), StatFs { fs: other, at: None }).await.err(), Some(FsError::Stale));
    // The roots of all filesystems have the same inode number.
    for file in [FileId { fs: other, ..raw.root }, FileId::root(other)] {
        assert_eq!(raw.ask(user(0), GetAttr { file }).await.err(), Some(FsError::Stale));
    }
}

#[tokio::test]
async fn a_token_reaches_nothing_outside_its_directory() {
    let cluster = Cluster::start().await;
    let (top, inside) = (cluster.root, cluster.directory(cluster.root, "inside").await);
    let outside = cluster.file(top, "outside", (0, 0), 0o666).await;
    cluster.directory(inside, "sub").await;
    let raw = cluster.raw(cluster.token(inside, Any, false)).await;
    assert_eq!(raw.lookup(raw.root, "outside").await.err(), Some(FsError::NotFound));
    let sub = raw.lookup(raw.root, "sub").await.unwrap().file;
    let parent = raw.ask(user(0), LookupParent { dir: sub }).await;
    assert!(matches!(parent, Ok(Reply::LookupParent(parent)) if parent.attr.file == raw.root));
    assert_eq!(raw.ask(user(0), LookupParent { dir: raw.root }).await.err(), Some(FsError::Stale));

    // Real inode numbers, and those that another token shows.
    let whole = cluster.raw(cluster.token(top, Any, false)).await;
    let borrowed = whole.lookup(whole.root, "outside").await.unwrap().file;
    let requests: [Request; 5] = [
        GetAttr { file: outside }.into(),
        opening(borrowed, READ_WRITE).into(),
        Lookup { dir: top, name: name("outside") }.into(),
        Link { file: outside, dir: raw.root, name: name("link") }.into(),
        renaming(raw.root, "sub", whole.root).into(),
    ];
    for request in requests {
        assert_eq!(raw.ask(user(0), request).await.err(), Some(FsError::Stale));
    }

    cluster.files().rename(&Ctx::new(Cred::root()), renaming(inside, "sub", top)).await.unwrap();
    assert_eq!(raw.ask(user(0), LookupParent { dir: sub }).await.err(), Some(FsError::Stale));
    eventually("the moved directory is refused", async || raw.lookup(sub, "x").await == Err(FsError::Stale))
        .await;
}

#[tokio::test]
async fn a_file_that_leaves_the_directory_is_refused_unless_it_is_open() {
    let cluster = Cluster::start().await;
    let (top, files, ctx) = (cluster.root, cluster.files(), Ctx::new(Cred::root()));
    let inside = cluster.directory(top, "inside").await;
    let (sub, other) = (cluster.directory(inside, "sub").await, cluster.directory(inside, "other").await);
    for text in ["moved", "open", "below"] {
        cluster.file(inside, text, (0, 0), 0o666).await;
    }
    let file = cluster.file(top, "original", (0, 0), 0o666).await;
    files.link(&ctx, Link { file, dir: inside, name: name("linked") }).await.unwrap();
    let raw = cluster.raw(cluster.token(inside, Any, false)).await;
    let number = async |text: &str| raw.lookup(raw.root, text).await.unwrap().file;
    let (moved, open) = (number("moved").await, number("open").await);
    let (below, linked) = (number("below").await, number("linked").await);
    let read =
        async |file: FileId| raw.ask(user(0), Read { file, open: None, offset: 0, length: 1 }).await.err();

    let opened = raw.open(user(0), opening(open, READ_WRITE)).await.unwrap().open;
    for (text, to_dir) in [("moved", top), ("open", top), ("below", sub), ("linked", other)] {
        files.rename(&ctx, renaming(inside, text, to_dir)).await.unwrap();
    }
    assert_eq!(read(moved).await, Some(FsError::Stale));
    for file in [open, below, linked] {
        assert_eq!(read(file).await, None);
    }
    assert_eq!(raw.open(restoring(), opening(moved, READ_ONLY)).await.err(), Some(FsError::Stale));
    let link = Link { file: open, dir: raw.root, name: name("back") };
    assert_eq!(raw.ask(user(0), link).await.err(), Some(FsError::Stale));
    raw.ask(user(0), Read { file: open, open: Some(opened), offset: 0, length: 1 }).await.unwrap();
    raw.ask(user(0), Close { open: opened }).await.unwrap();
    assert_eq!(read(open).await, Some(FsError::Stale));

    // The inode then records no directory.
    files.unlink(&ctx, Unlink { dir: top, name: name("original") }).await.unwrap();
    assert_eq!(read(linked).await, None);
    files.link(&ctx, Link { file, dir: top, name: name("original") }).await.unwrap();
    files.unlink(&ctx, Unlink { dir: other, name: name("linked") }).await.unwrap();
    assert_eq!(read(linked).await, Some(FsError::Stale));

    files.rename(&ctx, renaming(inside, "sub", top)).await.unwrap();
    eventually("the directory's file is refused", async || read(below).await == Some(FsError::Stale)).await;
    files.rename(&ctx, renaming(top, "moved", inside)).await.unwrap();
    assert_eq!(read(moved).await, None);
}

#[tokio::test]
async fn a_file_of_another_owner_is_refused_once_it_leaves_the_directory() {
    let (cluster, [first, inside, last]) = crate::heads::owners::start().await;
    let (node, ctx) = (cluster.node(100).await, crate::heads::requests::of(0));
    let file = cluster.file(first, "original", (0, 0), 0o666).await;
    node.vfs.link(&ctx, Link { file, dir: inside, name: name("linked") }).await.unwrap();
    cluster.file(first, "moved", (0, 0), 0o666).await;
    node.vfs.rename(&ctx, renaming(first, "moved", inside)).await.unwrap();
    let (vfs, dir) = cluster.mount(cluster.token(inside, Any, false)).await;
    let chmod = async |file: FileId| {
        let set = SetAttr { mode: Some(Mode(0o644)), ..SetAttr::default() };
        vfs.setattr(&user(0), setting(file, set)).await.err()
    };
    for text in ["linked", "moved"] {
        let file = vfs.lookup(&user(0), Lookup { dir, name: name(text) }).await.unwrap().attr.file;
        assert_eq!(chmod(file).await, None);
        node.vfs.rename(&ctx, renaming(inside, text, last)).await.unwrap();
        eventually("the file is refused", async || chmod(file).await == Some(FsError::Stale)).await;
    }
}

#[tokio::test]
async fn guessing_inode_numbers_is_slow() {
    let cluster = Cluster::start().await;
    let raw = cluster.raw(cluster.token(cluster.root, Any, false)).await;
    let start = Instant::now();
    for guess in 1..=3 {
        let file = FileId { ino: InodeId(guess), ..raw.root };
        assert_eq!(raw.ask(user(0), GetAttr { file }).await.err(), Some(FsError::Stale));
    }
    assert!(start.elapsed() >= Duration::from_secs(2));
}

#[tokio::test]
async fn a_read_only_token_changes_nothing() {
    let cluster = Cluster::start().await;
    cluster.file(cluster.root, "file", (0, 0), 0o666).await;
    let raw = cluster.raw(cluster.token(cluster.root, Any, true)).await;
    let (dir, before) = (raw.root, raw.lookup(raw.root, "file").await.unwrap());
    let (file, new, set, mode) = (before.file, name("new"), SetAttr::default(), Mode(0o777));
    let xattr = XattrName::new("user.a".to_owned()).unwrap();
    let changes: [Request; 16] = [
        opening(file, READ_WRITE).into(),
        Open { truncate: true, ..opening(file, READ_ONLY) }.into(),
        Open { access: READ_ONLY, ..creating(dir, "new", 0o666) }.into(),
        writing(file, None).into(),
        setting(file, SetAttr { mode: Some(mode), ..SetAttr::default() }).into(),
        Mkdir { dir, name: new.clone(), mode, set: set.clone() }.into(),
        Mknod { dir, name: new.clone(), kind: NodeKind::Fifo, mode, set: set.clone() }.into(),
        Symlink { dir, name: new.clone(), target: "x".into(), set }.into(),
        Link { file, dir, name: new }.into(),
        Unlink { dir, name: name("file") }.into(),
        renaming(dir, "file", dir).into(),
        Allocate { file, open: None, range: ByteRange::new(0, 9), how: AllocateHow::Zero }.into(),
        CloneRange::whole(file, file).into(),
        SetXattr { file, name: xattr.clone(), value: "x".into(), how: SetXattrHow::Either }.into(),
        RemoveXattr { file, name: xattr }.into(),
        locking(file, MOUNT, LockKind::Exclusive).into(),
    ];
    for change in changes {
        for ctx in [user(0), restoring()] {
            assert_eq!(raw.ask(ctx, change.clone()).await.err(), Some(FsError::ReadOnly), "{change:?}");
        }
    }
    let open = raw.open(user(0), opening(file, READ_ONLY)).await.unwrap().open;
    raw.ask(user(0), Read { file, open: Some(open), offset: 0, length: 1 }).await.unwrap();
    raw.ask(user(0), Reopen { open, access: READ_WRITE, deny: NO_ACCESS }).await.unwrap_err();
    raw.call(Call::Hello { client: MOUNT, mounted: None, listens: true }).await.unwrap();
    let delegation = raw.call(Call::WriteBehind { client: MOUNT, file, reclaim: false }).await;
    assert!(matches!(delegation, Ok(Answer::WriteBehind(None))));
    assert_eq!(raw.lookup(dir, "file").await.unwrap(), before);
}

#[tokio::test]
async fn a_mount_acts_only_as_the_users_that_its_token_allows() {
    let cluster = Cluster::start().await;
    let dir = cluster.directory(cluster.root, "dir").await;
    cluster.file(dir, "of-root", (0, 0), 0o660).await;
    cluster.file(dir, "of-5", (5, 5), 0o660).await;
    let claiming =
        |uid, groups: &[u32]| Ctx { cred: Cred { uid, gid: uid, groups: Arc::from(groups) }, ..user(0) };
    let cases: [(_, &[&str], _); 3] = [
        (Any, &[], [0, 5]),
        (SquashRoot, &["of-root"], [65_534, 5]),
        (Fixed { uid: 9, gid: 9 }, &["of-root", "of-5"], [9, 9]),
    ];
    for (case, (users, forbidden, owners)) in cases.into_iter().enumerate() {
        let raw = cluster.raw(cluster.token(dir, users, false)).await;
        for (caller, owner) in [0, 5].into_iter().zip(owners) {
            let created =
                raw.open(user(caller), creating(raw.root, &format!("{case}-{caller}"), 0o600)).await;
            let attr = created.unwrap().attr;
            assert_eq!((attr.uid, attr.gid), (owner, owner));
        }
        for text in forbidden {
            let file = raw.lookup(raw.root, text).await.unwrap().file;
            let id = Some(RequestId { client: 1, channel: 0, sequence: 1, step: 0 });
            let again = Ctx { again: true, request: id, ..restoring() };
            for ctx in [user(0), user(5), claiming(6, &[0, 5]), restoring(), again] {
                let requests: [Request; 7] = [
                    opening(file, READ_ONLY).into(),
                    Open { reclaim: true, ..opening(file, READ_WRITE) }.into(),
                    Open { truncate: true, ..opening(file, NO_ACCESS) }.into(),
                    Read { file, open: None, offset: 0, length: 1 }.into(),
                    writing(file, None).into(),
                    setting(file, SetAttr { mode: Some(Mode(0o777)), ..SetAttr::default() }).into(),
                    setting(file, SetAttr { uid: Some(9), ..SetAttr::default() }).into(),
                ];
                for request in requests {
                    let reply = raw.ask(ctx.clone(), request.clone()).await;
                    assert!(reply.is_err(), "{users:?} {ctx:?} {request:?}");
                }
            }
        }
        if users != Any {
            // Recovery passes the permission check of a file that the token owns, but not that of chown.
            let own = raw.lookup(raw.root, &format!("{case}-5")).await.unwrap().file;
            let to_root = setting(own, SetAttr { uid: Some(0), ..SetAttr::default() });
            assert_eq!(raw.ask(restoring(), to_root).await.err(), Some(FsError::NotPermitted));
        }
    }
}

#[tokio::test]
async fn a_mount_cannot_use_or_end_the_state_of_other_clients() {
    let cluster = Cluster::start().await;
    let real = cluster.file(cluster.root, "file", (0, 0), 0o644).await;
    // The other client has the very ID that the mount claims.
    let files = cluster.files();
    let theirs = files.open(&user(0), opening(real, READ_WRITE)).await.unwrap().open;
    files.lock(&user(0), locking(real, MOUNT, LockKind::Exclusive)).await.unwrap();
    let id = Some(RequestId { client: MOUNT.0, channel: 0, sequence: 1, step: 0 });
    let mkdir = |dir| Mkdir { dir, name: name("dir"), mode: Mode(0o755), set: SetAttr::default() };
    files.mkdir(&Ctx { request: id, ..user(0) }, mkdir(cluster.root)).await.unwrap();

    let raw = cluster.raw(cluster.token(cluster.root, SquashRoot, false)).await;
    let file = raw.lookup(raw.root, "file").await.unwrap().file;
    assert_eq!(raw.ask(user(0), writing(file, Some(theirs))).await.err(), Some(FsError::BadOpen));
    assert_eq!(raw.ask(user(0), Close { open: theirs }).await.err(), Some(FsError::BadOpen));
    let replayed = raw.ask(Ctx { request: id, again: true, ..user(0) }, mkdir(raw.root)).await;
    assert_eq!(replayed.err(), Some(FsError::NotDone));
    let denying = Open { deny: READ_WRITE, ..opening(file, READ_ONLY) };
    assert_eq!(raw.open(user(0), denying).await.err(), Some(FsError::NotSupported));

    let Lock { owner, space, range, kind, .. } = locking(file, MOUNT, LockKind::Shared);
    let tested = raw.ask(user(0), TestLock { file, owner, space, range, kind }).await;
    let Ok(Reply::TestLock(TestLockReply { conflict: Some((shown, ..)) })) = tested else {
        panic!("{tested:?}")
    };
    assert_ne!(shown.client, MOUNT);
    let client = ClientId(8);
    let for_others: [Request; 3] = [
        EndClient { client }.into(),
        Reclaimed { client }.into(),
        locking(file, client, LockKind::Unlock).into(),
    ];
    for request in for_others {
        assert_eq!(raw.ask(user(0), request).await.err(), Some(FsError::NotPermitted));
    }
    raw.ask(user(0), locking(file, MOUNT, LockKind::Unlock)).await.unwrap();
    raw.ask(user(0), ReleaseOwner { file, owner }).await.unwrap();
    raw.ask(user(0), EndClient { client: MOUNT }).await.unwrap();

    let refused = files.lock(&user(0), locking(real, client, LockKind::Shared)).await;
    assert_eq!(refused, Err(FsError::LockConflict));
    files.write(&user(0), writing(real, Some(theirs))).await.unwrap();
}

#[tokio::test]
async fn a_token_has_a_limited_number_of_mounts() {
    let mut cluster = Cluster::start().await;
    // No mount expires during the test. The first owner's node starts again with this lease.
    cluster.client_lease = Duration::from_secs(3600);
    cluster.fail_over().await;
    cluster.fail_over().await;
    let secret = cluster.token(cluster.root, Any, true);
    let mounts = async |secret, id| {
        let (raw, client) = (Raw { client: cluster.guest().await, root: cluster.root }, ClientId(id));
        raw.call(Call::Authenticate { secret, client }).await.unwrap();
        raw.call(Call::Hello { client, mounted: None, listens: false }).await.is_ok()
            && (id == READER || raw.call(Call::Heartbeat { client }).await.is_ok())
    };
    // It takes none of the places.
    const READER: u128 = 1000;
    assert!(mounts(secret, READER).await);
    for id in 0..512 {
        assert!(mounts(secret, id).await);
    }
    assert!(!mounts(secret, 512).await);
    let (refused, client) = (cluster.guest().await, ClientId(512));
    refused.call(Call::Authenticate { secret, client }, Bytes::new(), None).await.unwrap();
    let hello = Call::Hello { client, mounted: None, listens: false };
    let (_, reason) = refused.call(hello, Bytes::new(), None).await.unwrap();
    assert_eq!(&reason[..], b"a mount token is at its limit of 512 mounts");
    assert!(mounts(secret, 0).await, "a known mount can reconnect");
    assert!(mounts(cluster.token(cluster.root, Any, true), 512).await);
}
