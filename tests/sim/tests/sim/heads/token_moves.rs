//! Files that leave a token's directory, or get another owner, while a mount writes them.

use crate::heads::cluster::Cluster;
use crate::heads::requests::eventually;
use crate::heads::tokens::*;
use bytes::Bytes;
use rpc::token_mount::{self, KEEPS_PROOFS};
use rpc::wire::{self, Answer, Call, RequestNote};
use server::MountUser::{Any, SquashRoot};
use types::{Cred, FileId, FlagChange, Flags, FsError, SetAttr};
use vfs::*;

async fn move_out(cluster: &Cluster, from_dir: FileId, text: &str) {
    let (to_dir, how) = (cluster.root, RenameHow::Replace);
    let rename = Rename { from_dir, from_name: name(text), to_dir, to_name: name(text), how };
    cluster.files().rename(&Ctx::new(Cred::root()), rename).await.unwrap();
}

async fn give_to_root(cluster: &Cluster, file: FileId) {
    let set = SetAttr { uid: Some(0), ..SetAttr::default() };
    let request = SetAttrOf { file, open: None, set, if_ctime: None };
    cluster.files().setattr(&Ctx::new(Cred::root()), request).await.unwrap();
}

#[tokio::test]
async fn opens_and_unsynced_writes_survive_a_chown_and_a_fail_over() {
    let (mut cluster, ctx) = (Cluster::start().await, Ctx::new(Cred::root()));
    let (vfs, root) = cluster.mount(cluster.token(cluster.root, SquashRoot, false)).await;
    let mut files = Vec::new();
    for text in ["open", "closed"] {
        let real = cluster.file(cluster.root, text, (9, 9), 0o600).await;
        let file = vfs.lookup(&user(9), Lookup { dir: root, name: name(text) }).await.unwrap().attr.file;
        let open = vfs.open(&user(9), opening(file, READ_WRITE)).await.unwrap().open;
        // The proof of a later open for reading must not replace that of the writer.
        let reading = opening(file, OpenAccess { write: false, ..READ_WRITE });
        let reader = vfs.open(&user(9), reading).await.unwrap().open;
        vfs.close(&user(9), Close { open: reader }).await.unwrap();
        give_to_root(&cluster, real).await;
        vfs.write(&user(9), writing(file, Some(open))).await.unwrap();
        vfs.settle(file, open).await.unwrap();
        files.push((real, file, open));
    }
    vfs.close(&user(9), Close { open: files[1].2 }).await.unwrap();

    cluster.fail_over().await;
    vfs.statfs(&user(9), StatFs { fs: root.fs, at: None }).await.unwrap();
    eventually("the grace period ends", async || !cluster.files().may_claim(None)).await;
    for &(real, file, _) in &files {
        let read = cluster.files().read(&ctx, Read { file: real, open: None, offset: 0, length: 100 }).await;
        assert_eq!(read.unwrap().data, "data");
        assert_eq!(vfs.open(&user(9), opening(file, READ_WRITE)).await.err(), Some(FsError::AccessDenied));
    }
    let (_, file, open) = files[0];
    vfs.write(&user(9), writing(file, Some(open))).await.unwrap();
    vfs.settle(file, open).await.unwrap();
}

#[tokio::test]
async fn unsynced_writes_to_files_that_have_left_the_directory_survive_fail_overs() {
    let (mut cluster, ctx) = (Cluster::start().await, Ctx::new(Cred::root()));
    let inside = cluster.directory(cluster.root, "inside").await;
    let real_sub = cluster.directory(inside, "sub").await;
    let (vfs, root) = cluster.mount(cluster.token(inside, SquashRoot, false)).await;
    let sub = vfs.lookup(&user(9), Lookup { dir: root, name: name("sub") }).await.unwrap().attr.file;
    let (mut opens, mut real_files) = (Vec::new(), Vec::new());
    for (dir, real_dir, text) in [
        (root, inside, "moved"),
        (root, inside, "unlinked"),
        (sub, real_sub, "below"),
        (sub, real_sub, "closed"),
    ] {
        let OpenReply { open, attr, .. } = vfs.open(&user(9), creating(dir, text, 0o644)).await.unwrap();
        let written = vfs.write(&user(9), writing(attr.file, Some(open))).await.unwrap();
        assert_eq!(written.durability, Durability::Unstable);
        vfs.settle(attr.file, open).await.unwrap();
        if text == "closed" {
            vfs.close(&user(9), Close { open }).await.unwrap();
        } else {
            opens.push((attr.file, open));
        }
        let found = cluster.files().lookup(&ctx, Lookup { dir: real_dir, name: name(text) }).await;
        real_files.push((text, found.unwrap().attr.file));
    }
    give_to_root(&cluster, real_files[3].1).await;
    move_out(&cluster, inside, "moved").await;
    move_out(&cluster, inside, "sub").await;
    cluster.files().unlink(&ctx, Unlink { dir: inside, name: name("unlinked") }).await.unwrap();

    for round in 1..=2 {
        cluster.fail_over().await;
        vfs.statfs(&user(9), StatFs { fs: root.fs, at: None }).await.unwrap();
        eventually("the grace period ends", async || !cluster.files().may_claim(None)).await;
        for &(text, file) in &real_files {
            let read = cluster.files().read(&ctx, Read { file, open: None, offset: 0, length: 100 }).await;
            assert_eq!(read.unwrap().data, "data".repeat(if text == "closed" { 1 } else { round }), "{text}");
        }
        for &(file, open) in &opens {
            let write = Write { offset: WriteOffset::At(4 * round as u64), ..writing(file, Some(open)) };
            vfs.write(&user(9), write).await.unwrap();
            vfs.settle(file, open).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_proof_admits_only_a_reclaim_of_its_own_file() {
    let cluster = Cluster::start().await;
    let inside = cluster.directory(cluster.root, "inside").await;
    cluster.file(inside, "seen", (0, 0), 0o666).await;
    let raw = cluster.raw(cluster.token(inside, Any, false)).await;
    raw.client.call(Call::Revision, Bytes::from_static(KEEPS_PROOFS), None).await.unwrap();
    let send = async |request: Open, remark: Option<RequestNote>, proof: Bytes| {
        let call = Call::Request { ctx: user(0), request: request.into(), remark };
        let (answer, payload) = raw.client.call(call, proof, None).await.unwrap();
        let Answer::Done(reply, _) = answer else { panic!("not the reply to a request") };
        (reply, payload)
    };
    let (reply, proof) = send(creating(raw.root, "opened", 0o666), None, Bytes::new()).await;
    let Ok(Reply::Open(opened)) = reply else { panic!("{reply:?}") };
    raw.ask(user(0), Close { open: opened.open }).await.unwrap();
    let (file, seen) = (opened.attr.file, raw.lookup(raw.root, "seen").await.unwrap().file);
    move_out(&cluster, inside, "opened").await;
    move_out(&cluster, inside, "seen").await;

    let reclaiming = |file| Open { reclaim: true, ..opening(file, READ_WRITE) };
    let mut other_access = proof.to_vec();
    other_access[0] ^= 2;
    for (request, remark, proof, error) in [
        (reclaiming(file), None, Bytes::from(other_access), FsError::Stale),
        // This passes the token's check, but there is no grace period.
        (reclaiming(file), None, proof.clone(), FsError::NoGrace),
        (reclaiming(file), None, Bytes::new(), FsError::Stale),
        (reclaiming(file), Some(RequestNote::Opened), proof.clone(), FsError::Stale),
        (opening(file, READ_WRITE), None, proof.clone(), FsError::Stale),
        (reclaiming(seen), None, proof.clone(), FsError::Stale),
    ] {
        assert_eq!(send(request, remark, proof).await.0.err(), Some(error));
    }
}

#[tokio::test]
async fn a_mount_without_proofs_can_only_replay_and_only_in_its_grace_period() {
    let mut cluster = Cluster::start().await;
    let inside = cluster.directory(cluster.root, "inside").await;
    let secret = cluster.token(inside, Any, false);
    let raw = cluster.raw(secret).await;
    let file = raw.open(user(0), creating(raw.root, "moved", 0o666)).await.unwrap().attr.file;
    move_out(&cluster, inside, "moved").await;
    cluster.fail_over().await;

    let (address, trust) = (cluster.nodes[cluster.node_of(0)].1, fabric::Trust::default());
    let owner = fabric::Address::Pinned { address, fingerprint: cluster.fingerprint(), trust };
    let client = owner.connect(&token_mount::service(), wire::limits()).await.unwrap();
    let raw = Raw { client, root: raw.root };
    raw.call(Call::Authenticate { secret, client: MOUNT }).await.unwrap();
    raw.call(Call::Hello { client: MOUNT, mounted: None, listens: false }).await.unwrap();
    raw.call(Call::Revision).await.unwrap();
    let restoring = || Ctx { restores: true, ..user(0) };
    raw.ask(restoring(), writing(file, None)).await.unwrap();
    let reclaim = Open { reclaim: true, ..opening(file, READ_WRITE) };
    assert_eq!(raw.ask(restoring(), reclaim).await.err(), Some(FsError::Stale));
    let read = Read { file, open: None, offset: 0, length: 100 };
    assert_eq!(raw.ask(restoring(), read).await.err(), Some(FsError::Stale));
    raw.ask(restoring(), Reclaimed { client: MOUNT }).await.unwrap();
    assert_eq!(raw.ask(restoring(), writing(file, None)).await.err(), Some(FsError::Stale));
}

#[tokio::test]
async fn a_refused_replay_fails_the_next_close_and_fsync() {
    let (mut cluster, ctx) = (Cluster::start().await, Ctx::new(Cred::root()));
    let inside = cluster.directory(cluster.root, "inside").await;
    let real = cluster.file(inside, "moved", (9, 9), 0o600).await;
    let (vfs, root) = cluster.mount(cluster.token(inside, SquashRoot, false)).await;
    let file = vfs.lookup(&user(9), Lookup { dir: root, name: name("moved") }).await.unwrap().attr.file;
    let open = vfs.open(&user(9), opening(file, READ_WRITE)).await.unwrap().open;
    vfs.write(&user(9), writing(file, Some(open))).await.unwrap();
    vfs.settle(file, open).await.unwrap();
    move_out(&cluster, inside, "moved").await;
    let real_closed = cluster.file(inside, "closed", (9, 9), 0o644).await;
    let closed = vfs.lookup(&user(9), Lookup { dir: root, name: name("closed") }).await.unwrap().attr.file;
    let writer = vfs.open(&user(9), opening(closed, READ_WRITE)).await.unwrap().open;
    vfs.write(&user(9), writing(closed, Some(writer))).await.unwrap();
    vfs.settle(closed, writer).await.unwrap();
    vfs.close(&user(9), Close { open: writer }).await.unwrap();
    // A proof does not open an immutable file for writing.
    for file in [real, real_closed] {
        give_to_root(&cluster, file).await;
        let set = SetAttr { flags: Some(FlagChange::of(Flags::IMMUTABLE, true)), ..SetAttr::default() };
        cluster.files().setattr(&ctx, SetAttrOf { file, open: None, set, if_ctime: None }).await.unwrap();
    }

    cluster.fail_over().await;
    vfs.statfs(&user(9), StatFs { fs: root.fs, at: None }).await.unwrap();
    eventually("the grace period ends", async || !cluster.files().may_claim(None)).await;
    assert_eq!(vfs.settle(file, open).await, Err(FsError::Io));
    assert_eq!(vfs.take_loss(file, open), Err(FsError::Io));
    let reading = OpenAccess { write: false, ..READ_WRITE };
    let later = vfs.open(&user(9), opening(closed, reading)).await.unwrap().open;
    assert_eq!(vfs.take_loss(closed, later), Err(FsError::Io));
    assert_eq!(vfs.take_loss(closed, later), Ok(()));
}
