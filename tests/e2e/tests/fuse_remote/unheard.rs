//! A change is made, and the daemon dies before its mount has heard: what the mount writes again then does not undo it.

use super::*;
use tokio::net::UnixStream;
use tokio::sync::mpsc::{Receiver, channel};

/// Stands between a mount and its daemon. When it is told to, it loses all that the daemon says until that connection ends.
async fn relay(listener: UnixListener, to: PathBuf, mut told: Receiver<()>) {
    loop {
        let (mut mount, _) = listener.accept().await.unwrap();
        let Ok(mut daemon) = UnixStream::connect(&to).await else { continue };
        let ((mut asks, mut hears), (mut says, mut is_asked)) = (mount.split(), daemon.split());
        let replies = async {
            tokio::select! {
                biased;
                _ = told.recv() => tokio::io::copy(&mut says, &mut tokio::io::sink()).await,
                ended = tokio::io::copy(&mut says, &mut hears) => ended,
            }
        };
        tokio::select! {
            _ = tokio::io::copy(&mut asks, &mut is_asked) => {}
            _ = replies => {}
        }
    }
}

/// What a file is that was written and not synced, after a request (of its folder and itself) whose first reply is lost.
async fn after(request: fn(FileId, FileId) -> Request) -> types::Attr {
    let daemon = Daemon::start();
    let (path, (lose, told)) = (daemon.path.with_file_name("relay"), channel(1));
    tokio::spawn(relay(UnixListener::bind(&path).unwrap(), daemon.path.clone(), told));
    let vfs =
        RemoteVfs::connect(Address::At(fabric::Address::Unix(path)), RemoteOptions::new(1)).await.unwrap();
    let (model, ctx) = (daemon.model.clone(), ctx());
    let opened = create(&vfs, model.root(), "f").await;
    write(&vfs, &opened, WriteOffset::At(0), b"hello world").await;
    let file = opened.attr.file;
    let now = async || model.getattr(&ctx, GetAttr { file }).await.unwrap().attr;
    let before = now().await;

    lose.send(()).await.unwrap();
    let dying = async {
        while now().await == before {
            tokio::task::yield_now().await;
        }
        daemon.die_and_live(&vfs).await
    };
    let (reply, _daemon) = tokio::join!(request(model.root(), file).run(&vfs, &ctx), dying);
    reply.unwrap();
    now().await
}

fn setting(file: FileId, set: SetAttr) -> Request {
    SetAttrOf { file, open: None, set, if_ctime: None }.into()
}

fn emptying(target: OpenTarget) -> Request {
    let deny = OpenAccess::default();
    Open { target, access: BOTH, deny, create: None, truncate: true, reclaim: false, for_execution: false }
        .into()
}

#[tokio::test]
async fn what_was_cut_off_does_not_come_back() {
    assert_eq!(after(|_, file| setting(file, SetAttr { size: Some(5), ..SetAttr::default() })).await.size, 5);
}

#[tokio::test]
async fn a_file_that_was_emptied_by_an_open_stays_empty() {
    assert_eq!(after(|_, file| emptying(OpenTarget::File(file))).await.size, 0);
    assert_eq!(after(|dir, _| emptying(OpenTarget::Entry { dir, name: name("f") })).await.size, 0);
}

#[tokio::test]
async fn a_time_that_was_set_stays() {
    const THEN: Time = Time { seconds: 77, nanoseconds: 5 };
    let attr =
        after(|_, file| setting(file, SetAttr { mtime: Some(SetTime::At(THEN)), ..SetAttr::default() }))
            .await;
    assert_eq!((attr.mtime, attr.size), (THEN, 11));
}
