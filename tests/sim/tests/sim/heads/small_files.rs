//! A mount's local opens, first writes and queued closes, when replies are lost or the mount is cut off.

use crate::heads::cluster::Cluster;
use crate::heads::proxy::Link;
use crate::heads::requests::*;
use rpc::wire::{Answer, Call, RequestNote, STEPS_MAX, Step};
use server::MountUser;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use types::{Cred, Delegation, FileId, FsError, Mode, SetAttr, SetTime, Time};
use vfs::WriteOffset::At;
use vfs::*;

const READ: OpenAccess = OpenAccess { read: true, write: false };

/// The result of a request that needs no call.
fn at_once<T>(mut request: BoxFuture<'_, FsResult<T>>) -> Option<T> {
    match request.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result.unwrap()),
        Poll::Pending => None,
    }
}

fn reading(file: FileId, deny: OpenAccess) -> Open {
    Open { target: OpenTarget::File(file), access: READ, create: None, ..opening(file, "unused", deny) }
}

/// Creates a file through `heads`, and opens it at the mount without the owner's knowledge.
async fn local_open(heads: &dyn Vfs, mount: &dyn Vfs, dir: FileId) -> File {
    let file = open(heads, 1, dir, "file", NONE).await.unwrap();
    file.write(heads, At(0), "small").await.unwrap();
    file.commit(heads).await;
    file.close(heads).await.unwrap();
    let ctx = Ctx { cred: Cred::user(9, 9), ..of(7) };
    let read = || Read { file: file.id, open: None, offset: 0, length: 5 };
    eventually("the file is cached", async || {
        mount.find(&ctx, Find { dir, name: name("file") }).await.unwrap();
        mount.read(&ctx, read()).await.unwrap();
        at_once(mount.read(&ctx, read())).is_some()
    })
    .await;
    let opened = at_once(mount.open(&ctx, reading(file.id, NONE))).unwrap();
    File { open: opened.open, client: 7, ..file }
}

#[tokio::test]
async fn a_local_open_survives_while_its_mount_is_cut_off() {
    async fn run(fails_over: bool) {
        let mut cluster = Cluster::start().await;
        let (heads, mount, dir) = (cluster.node(100).await, cluster.registered_mount(7).await, cluster.root);
        let file = local_open(&*heads.vfs, &*mount.vfs, dir).await;
        mount.set(Link::Down);
        let set = SetAttr { mode: Some(Mode(0)), ..SetAttr::default() };
        heads
            .vfs
            .setattr(&of(1), SetAttrOf { file: file.id, open: None, set, if_ctime: None })
            .await
            .unwrap();
        assert_eq!(heads.vfs.open(&of(1), reading(file.id, READ)).await, Err(FsError::ShareConflict));
        heads.vfs.unlink(&of(1), Unlink { dir, name: name("file") }).await.unwrap();
        if fails_over {
            cluster.fail_over().await;
        }
        mount.set(Link::Up);
        assert_eq!(file.read(&*mount.vfs).await.unwrap(), "small");
        file.close(&*mount.vfs).await.unwrap();
        eventually("the file is deleted", async || {
            cluster.files().getattr(&of(1), GetAttr { file: file.id }).await.is_err()
        })
        .await;
    }
    tokio::join!(run(false), run(true));
}

/// The writer's flush recalls the open lease, and so waits for this report.
#[tokio::test]
async fn the_report_of_a_local_open_waits_for_no_flush() {
    let cluster = Cluster::start().await;
    let (heads, mount) = (cluster.node(100).await, cluster.registered_mount(7).await);
    let owner = cluster.coherent.lock().clone().unwrap();
    let file = local_open(&*heads.vfs, &*mount.vfs, cluster.root).await;
    // This writer answers no callback, so a request that waits for it revokes its delegation.
    let wanted = Delegate { file: file.id, kind: Delegation::Behind, reclaim: false };
    owner.delegate(&of(8), wanted).await.unwrap();
    // The mount reports an open before it changes it.
    mount.vfs.reopen(&of(7), Reopen { open: file.open, access: READ, deny: NONE }).await.unwrap();
    let holders = owner.list_holders(&of(1), ListHolders { file: file.id }).await.unwrap();
    assert!(holders.opens.iter().any(|open| open.client == ClientId(7)));
    assert_eq!(holders.delegations.len(), 1);
}

#[tokio::test]
async fn a_proxy_open_ends_with_the_session_of_its_mount() {
    let mut cluster = Cluster::start().await;
    cluster.client_lease = Duration::from_secs(8);
    cluster.fail_over().await;
    let (heads, mount) = (cluster.node(100).await, cluster.registered_mount(7).await);
    let file = local_open(&*heads.vfs, &*mount.vfs, cluster.root).await;
    mount.set(Link::Down);
    assert_eq!(open(&*heads.vfs, 1, cluster.root, "file", READ).await.err(), Some(FsError::ShareConflict));
    eventually("the file is free", async || heads.vfs.open(&of(1), reading(file.id, READ)).await.is_ok())
        .await;
}

#[tokio::test]
async fn new_files_keep_their_data_and_times_when_replies_are_lost() {
    for fails_over in [false, true] {
        let mut cluster = Cluster::start().await;
        let (heads, mount, dir) = (cluster.node(100).await, cluster.registered_mount(7).await, cluster.root);
        // The last closes of a series are queued.
        for number in 0..12 {
            let file = open(&*mount.vfs, 7, dir, &number.to_string(), NONE).await.unwrap();
            file.write(&*mount.vfs, At(0), "new").await.unwrap();
            mount.vfs.settle(file.id, file.open).await.unwrap();
            file.close(&*mount.vfs).await.unwrap();
        }
        let file = open(&*mount.vfs, 7, dir, "12", NONE).await.unwrap();
        mount.set(Link::OneWay);
        at_once(Box::pin(file.write(&*mount.vfs, At(0), "new"))).expect("the first write is buffered");
        let mtime =
            async |vfs: &dyn Vfs| vfs.getattr(&of(1), GetAttr { file: file.id }).await.unwrap().attr.mtime;
        let (time, vfs) = (Time { seconds: 1000, ..mtime(cluster.files()).await }, mount.vfs.clone());
        let set = SetAttr { mtime: Some(SetTime::At(time)), ..SetAttr::default() };
        let request = SetAttrOf { file: file.id, open: None, set, if_ctime: None };
        let setting = tokio::spawn(async move { vfs.setattr(&of(7), request).await });
        eventually("the time is set", async || mtime(cluster.files()).await == time).await;
        mount.set(Link::Down);
        assert_eq!(mount.vfs.settle(file.id, file.open).await, Err(FsError::Delay));
        if fails_over {
            cluster.fail_over().await;
        }
        mount.set(Link::Up);
        setting.await.unwrap().unwrap();
        file.close(&*mount.vfs).await.unwrap();
        assert_eq!(mtime(&*heads.vfs).await, time);
        for number in 0..13 {
            let alone = open(&*heads.vfs, 1, dir, &number.to_string(), BOTH).await.unwrap();
            assert_eq!(alone.read(&*heads.vfs).await.unwrap(), "new");
        }
    }
}

#[tokio::test]
async fn bad_sequences_and_reports_without_a_lease_are_refused() {
    let cluster = Cluster::start().await;
    cluster.file(cluster.root, "private", (0, 0), 0o600).await;
    let raw = cluster.raw(cluster.token(cluster.root, MountUser::SquashRoot, false)).await;
    let lookup = || Lookup { dir: raw.root, name: name("private") };
    let Ok(Reply::Lookup(found)) = raw.ask(of(7), lookup()).await else { panic!("the file is missing") };
    let (request, remark) = (Request::Open(reading(found.attr.file, NONE)), Some(RequestNote::Opened));
    let answer = raw.call(Call::Request { ctx: of(7), request, remark }).await;
    assert!(matches!(answer, Ok(Answer::Done(Err(FsError::AccessDenied), _))));
    let commit: Step = (of(7), Request::Commit(Commit { file: found.attr.file, range: ALL }), None);
    for steps in [vec![commit; STEPS_MAX + 1], vec![(of(7), Request::Lookup(lookup()), None)]] {
        let answer = raw.call(Call::Sequence { steps, returned: Vec::new() }).await;
        assert!(matches!(answer, Ok(Answer::Done(Err(FsError::Invalid), _))));
    }
}
