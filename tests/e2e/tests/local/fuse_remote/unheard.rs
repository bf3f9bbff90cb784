//! Something is done, and the daemon dies before the mount has heard: what the mount brings back then undoes neither that nor what others did since.

use super::behind::{content, listening, open};
use super::locks::{lock, take};
use super::*;
use std::sync::atomic::AtomicBool;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// What becomes of something that the daemon says.
enum Fate {
    Arrives,
    /// With all that follows over this connection.
    Lost,
    /// The connection ends in its place.
    Breaks,
}

async fn relay(listener: UnixListener, to: PathBuf, mut fate: impl FnMut() -> Fate) {
    loop {
        let (mut mount, _) = listener.accept().await.unwrap();
        let Ok(mut daemon) = UnixStream::connect(&to).await else { continue };
        let ((mut asks, mut hears), (mut says, mut is_asked)) = (mount.split(), daemon.split());
        let replies = async {
            let mut said = [0; 4096];
            while let length @ 1.. = says.read(&mut said).await? {
                match fate() {
                    Fate::Arrives => hears.write_all(&said[..length]).await?,
                    Fate::Lost => drop(tokio::io::copy(&mut says, &mut tokio::io::sink()).await?),
                    Fate::Breaks => break,
                }
            }
            std::io::Result::Ok(())
        };
        tokio::select! {
            _ = tokio::io::copy(&mut asks, &mut is_asked) => {}
            _ = replies => {}
        }
    }
}

/// The mount with session 1, once it is known to listen.
async fn relayed(daemon: &Daemon, fate: impl FnMut() -> Fate + Send + 'static) -> VfsClient {
    let path = daemon.path.with_file_name("relay");
    tokio::spawn(relay(UnixListener::bind(&path).unwrap(), daemon.path.clone(), fate));
    let vfs =
        VfsClient::connect(Address::At(fabric::Address::Unix(path)), ClientOptions::new(1)).await.unwrap();
    vfs.listen(|_| async {});
    let file = daemon.model.root();
    until(async || !vfs.getattr(&ctx(), GetAttr { file }).await.unwrap().trust.is_zero()).await;
    until(async || daemon.path.with_file_name("mounts").exists()).await;
    vfs
}

async fn until(holds: impl AsyncFn() -> bool) {
    while !holds().await {
        tokio::task::yield_now().await;
    }
}

/// Two mounts that have the file `f` open.
struct Two {
    model: Arc<Model>,
    file: FileId,
    one: VfsClient,
    of_one: OpenReply,
    other: VfsClient,
    of_other: OpenReply,
    loses: Arc<AtomicBool>,
}

impl Two {
    async fn at(daemon: &Daemon) -> Two {
        let (model, loses) = (daemon.model.clone(), Arc::<AtomicBool>::default());
        let told = loses.clone();
        let fate = move || if told.swap(false, Ordering::SeqCst) { Fate::Lost } else { Fate::Arrives };
        let (one, other) = (relayed(daemon, fate).await, listening(daemon, 2).await);
        // The next run refuses the locks of a mount that this one has not recorded yet.
        let (mounts, second) = (daemon.path.with_file_name("mounts"), format!("{:032x}", 2));
        until(async || std::fs::read_to_string(&mounts).is_ok_and(|text| text.contains(&second))).await;
        let of_one = create(&one, model.root(), "f").await;
        let file = of_one.attr.file;
        let of_other = open(&other, 2, file).await;
        Two { model, file, one, of_one, other, of_other, loses }
    }

    async fn attr(&self) -> types::Attr {
        self.model.getattr(&ctx(), GetAttr { file: self.file }).await.unwrap().attr
    }

    async fn has_size(&self, size: u64) {
        until(async || self.attr().await.size == size).await;
    }

    /// The one asks, and does not hear the reply; the daemon dies after `meanwhile`.
    async fn unheard(
        &self,
        daemon: Daemon,
        request: impl Into<Request>,
        meanwhile: impl Future,
    ) -> (Daemon, Reply) {
        self.loses.store(true, Ordering::SeqCst);
        let dying = async {
            meanwhile.await;
            daemon.reborn().await
        };
        let ctx = ctx();
        let (daemon, reply) = tokio::join!(dying, request.into().run(&self.one, &ctx));
        (daemon, reply.unwrap())
    }

    fn setting(&self, set: SetAttr) -> Request {
        SetAttrOf { file: self.file, open: None, set, if_ctime: None }.into()
    }

    fn appending(&self, data: &'static str, durability: Durability) -> Write {
        Write { file: self.file, open: None, offset: WriteOffset::End, data: data.into(), durability }
    }

    fn named(&self, text: &str) -> Open {
        Open {
            target: OpenTarget::Entry { dir: self.model.root(), name: name(text) },
            access: BOTH,
            deny: OpenAccess::default(),
            create: Some(Create { how: CreateHow::Unchecked, mode: Mode(0o600), set: SetAttr::default() }),
            truncate: true,
            reclaim: false,
            for_execution: false,
        }
    }
}

#[tokio::test]
async fn what_was_cut_off_does_not_come_back_and_what_came_after_stays() {
    let ways: [fn(&Two) -> Request; 3] = [
        |two| two.setting(SetAttr { size: Some(0), ..SetAttr::default() }),
        |two| two.named("f").into(),
        |two| Open { target: OpenTarget::File(two.file), create: None, ..two.named("f") }.into(),
    ];
    for cut in ways {
        let daemon = Daemon::start();
        let two = Two::at(&daemon).await;
        write(&two.one, &two.of_one, WriteOffset::At(0), b"hello world").await;
        let meanwhile = async {
            two.has_size(0).await;
            two.other.write(&ctx_of(2), two.appending("later", Durability::File)).await.unwrap();
        };
        let _lives = two.unheard(daemon, cut(&two), meanwhile).await;
        assert_eq!(read(&two.one, &two.of_one).await, b"later");
    }
}

#[tokio::test]
async fn a_time_that_was_set_stays() {
    let (daemon, then) = (Daemon::start(), Time { seconds: 77, nanoseconds: 5 });
    let two = Two::at(&daemon).await;
    write(&two.one, &two.of_one, WriteOffset::At(0), b"hello world").await;
    let set = two.setting(SetAttr { mtime: Some(SetTime::At(then)), ..SetAttr::default() });
    let _lives = two.unheard(daemon, set, until(async || two.attr().await.mtime == then)).await;
    let attr = two.attr().await;
    assert_eq!((attr.mtime, attr.size), (then, 11));
}

#[tokio::test]
async fn an_append_leaves_no_hole_before_that_of_another() {
    let daemon = Daemon::start();
    let two = Two::at(&daemon).await;
    let meanwhile = async {
        two.has_size(3).await;
        two.other.write(&ctx_of(2), two.appending("other", Durability::Unstable)).await.unwrap();
    };
    let _lives = two.unheard(daemon, two.appending("one", Durability::Unstable), meanwhile).await;
    // That one which is durable is not done again is beyond the reference: `tests/sim/tests/frontend/appends.rs`.
    assert_eq!(read(&two.one, &two.of_one).await[..8], *b"oneother");
}

#[tokio::test]
async fn a_lock_that_was_given_up_is_not_claimed_against_who_has_it_now() {
    use LockKind::{Exclusive, Shared, Unlock};
    use LockSpace::{Flock, Range};
    for (space, asked, wanted, wait, end) in [
        (Range, Unlock, Exclusive, false, 100),
        (Range, Shared, Shared, false, 100),
        (Range, Shared, Shared, true, 100),
        (Range, Shared, Shared, false, 200),
        (Flock, Shared, Shared, false, 100),
    ] {
        let daemon = Daemon::start();
        let two = Two::at(&daemon).await;
        let of_one = |kind| Lock { space, ..lock(&two.of_one, (1, 1), kind) };
        take(&two.one, of_one(Exclusive)).await.unwrap();
        let wanted = Lock { space, wait: true, ..lock(&two.of_other, (2, 1), wanted) };
        let asked = Lock { wait, range: ByteRange { offset: 0, end }, ..of_one(asked) };
        let _lives = two.unheard(daemon, asked, async { take(&two.other, wanted).await.unwrap() }).await;
        // Who has lost a lock reads no more.
        read(&two.one, &two.of_one).await;
        content(&two.other, 2, &two.of_other).await;
    }
}

#[tokio::test]
async fn a_conversion_that_is_refused_after_a_restart_leaves_the_lock_exclusive() {
    let daemon = Daemon::start();
    let two = Two::at(&daemon).await;
    let (of_one, of_other) =
        (|kind| lock(&two.of_one, (1, 1), kind), |kind| lock(&two.of_other, (2, 1), kind));
    take(&two.one, of_one(LockKind::Exclusive)).await.unwrap();
    let beside = Lock { range: ByteRange { offset: 100, end: 200 }, ..of_other(LockKind::Exclusive) };
    take(&two.other, beside).await.unwrap();
    two.loses.store(true, Ordering::SeqCst);
    let dying = async {
        until(async || !two.loses.load(Ordering::SeqCst)).await;
        daemon.reborn().await
    };
    let larger = Lock { range: ByteRange { offset: 0, end: 200 }, ..of_one(LockKind::Shared) };
    let (_daemon, outcome) = tokio::join!(dying, take(&two.one, larger));
    assert_eq!(outcome, Err(FsError::LockConflict));
    assert_eq!(take(&two.other, of_other(LockKind::Shared)).await, Err(FsError::LockConflict));
    read(&two.one, &two.of_one).await;
}

#[tokio::test]
async fn the_name_of_a_file_that_was_made_in_a_former_life_is_not_trusted() {
    let daemon = Daemon::start();
    let two = Two::at(&daemon).await;
    let (dir, how) = (two.model.root(), RenameHow::Replace);
    let rename = Rename { from_dir: dir, from_name: name("g"), to_dir: dir, to_name: name("h"), how };
    let moved = until(async || two.model.rename(&ctx(), rename.clone()).await.is_ok());
    let (_daemon, Reply::Open(made)) = two.unheard(daemon, two.named("g"), moved).await else { panic!() };
    assert_eq!((made.created, made.trust), (true, Duration::ZERO));
}

#[tokio::test]
async fn what_was_brought_back_stays_when_the_connection_breaks_at_the_last_word() {
    let daemon = Daemon::start();
    let (model, mut was_owed) = (daemon.model.clone(), false);
    let vfs = relayed(&daemon, move || {
        let is_owed = model.may_claim(Some(ClientId(1)));
        if std::mem::replace(&mut was_owed, is_owed) && !is_owed { Fate::Breaks } else { Fate::Arrives }
    });
    let vfs = vfs.await;
    let opened = create(&vfs, daemon.model.root(), "f").await;
    write(&vfs, &opened, WriteOffset::At(0), b"kept").await;
    let _daemon = daemon.die_and_live(&vfs).await;
    assert_eq!(read(&vfs, &opened).await, b"kept");
}

#[tokio::test]
async fn nobody_forgets_what_could_not_be_made_durable() {
    let daemon = Daemon::start();
    let two = Two::at(&daemon).await;
    write(&two.one, &two.of_one, WriteOffset::At(0), b"kept").await;
    two.model.refuse_commit(FsError::Io);
    // Refused in any case, as the file is root's.
    let stranger = Ctx { cred: Cred { uid: 7, ..Cred::root() }, ..ctx_of(2) };
    let over = Write { offset: WriteOffset::At(0), ..two.appending("over", Durability::Unstable) };
    two.other.write(&stranger, over).await.unwrap_err();
    let _daemon = daemon.reborn().await;
    assert_eq!(read(&two.one, &two.of_one).await, b"kept");
}

#[tokio::test]
async fn a_truncate_is_refused_until_the_writes_of_other_mounts_are_durable() {
    // The file is root's.
    for (uid, left) in [(0, ""), (7, "kept")] {
        let daemon = Daemon::start();
        let two = Two::at(&daemon).await;
        write(&two.one, &two.of_one, WriteOffset::At(0), b"kept").await;
        two.model.refuse_commit(FsError::NoSpace);
        let cutter = Ctx { cred: Cred { uid, ..Cred::root() }, ..ctx_of(2) };
        let cut = two.setting(SetAttr { size: Some(0), ..SetAttr::default() });
        assert_eq!(cut.clone().run(&two.other, &cutter).await.err(), Some(FsError::NoSpace));
        assert_eq!(cut.run(&two.other, &cutter).await.is_ok(), uid == 0);
        let _daemon = daemon.reborn().await;
        assert_eq!(read(&two.one, &two.of_one).await, left.as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_without_a_daemon_does_not_use_up_the_patience_with_it() {
    let (mut daemon, patience) = (Daemon::start(), Duration::from_millis(200));
    let vfs = VfsClient::connect(daemon.address(), ClientOptions { patience, ..ClientOptions::new(1) })
        .await
        .unwrap();
    tokio::task::block_in_place(|| daemon.die());
    daemon.model.lose_replies(&[FsError::Uncertain]);
    let mut making = std::pin::pin!(create(&vfs, daemon.model.root(), "f"));
    tokio::time::timeout(2 * patience, &mut making).await.unwrap_err();
    daemon.live();
    making.await;
}
