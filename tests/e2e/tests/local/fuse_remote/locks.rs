//! Locks that a mount decides on by itself: others meet them, or find them gone for good.

use super::behind::{listening, open};
use super::*;
use locking::{Locks, Waits};
use std::process::{Command, Stdio};
use suites::Random;

const ALL: ByteRange = ByteRange { offset: 0, end: 100 };

pub(super) fn lock(opened: &OpenReply, (session, owner): (u128, u64), kind: LockKind) -> Lock {
    Lock {
        file: opened.attr.file,
        open: Some(opened.open),
        owner: LockOwner { client: ClientId(session), owner },
        space: LockSpace::Range,
        range: ALL,
        kind,
        wait: false,
        reclaim: false,
    }
}

pub(super) async fn take(vfs: &VfsClient, lock: Lock) -> FsResult<()> {
    let ctx = ctx_of(lock.owner.client.0);
    vfs.lock(&ctx, lock).await
}

/// Whether the daemon knows of a lock of the file, without asking anybody.
async fn at_the_daemon(daemon: &Daemon, file: FileId) -> bool {
    let owner = LockOwner { client: ClientId(77), owner: 1 };
    let test = TestLock { file, owner, space: LockSpace::Range, range: ALL, kind: LockKind::Exclusive };
    daemon.model.test_lock(&Ctx::new(Cred::root()), test).await.unwrap().conflict.is_some()
}

/// Locks and unlocks until the mount decides on that alone; then the owner has a lock.
async fn lock_alone(daemon: &Daemon, vfs: &VfsClient, opened: &OpenReply, owner: (u128, u64)) {
    for _ in 0..10_000 {
        take(vfs, lock(opened, owner, LockKind::Exclusive)).await.unwrap();
        if !at_the_daemon(daemon, opened.attr.file).await {
            return;
        }
        take(vfs, lock(opened, owner, LockKind::Unlock)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("the daemon was asked for every lock");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deferred_release_is_repeated_beyond_the_timeout() {
    let daemon = Daemon::start();
    let options = ClientOptions { patience: Duration::ZERO, ..ClientOptions::new(1) };
    let vfs = VfsClient::connect(daemon.address(), options).await.unwrap();
    let opened = create(&vfs, daemon.model.root(), "f").await;
    let (file, exclusive) = (opened.attr.file, lock(&opened, (1, 1), LockKind::Exclusive));
    daemon.model.defer_locks(1);
    assert_eq!(take(&vfs, exclusive.clone()).await, Err(FsError::Delay));
    for is_unlock in [true, false] {
        take(&vfs, exclusive.clone()).await.unwrap();
        assert!(at_the_daemon(&daemon, file).await);
        daemon.model.defer_locks(2);
        if is_unlock {
            take(&vfs, lock(&opened, (1, 1), LockKind::Unlock)).await.unwrap();
        } else {
            vfs.release_owner(&ctx_of(1), ReleaseOwner { file, owner: exclusive.owner }).await.unwrap();
        }
        assert!(!at_the_daemon(&daemon, file).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn others_meet_the_locks_that_a_mount_has_decided_on() {
    let daemon = Daemon::start();
    let (one, two) = (listening(&daemon, 1).await, listening(&daemon, 2).await);
    let opened = create(&one, daemon.model.root(), "f").await;
    let others = open(&two, 2, opened.attr.file).await;

    lock_alone(&daemon, &one, &opened, (1, 1)).await;
    let of_one = lock(&opened, (1, 2), LockKind::Shared);
    assert_eq!(take(&one, of_one.clone()).await, Err(FsError::LockConflict), "an owner of the same mount");
    let of_two = lock(&others, (2, 1), LockKind::Shared);
    assert_eq!(take(&two, of_two.clone()).await, Err(FsError::LockConflict), "one of another");
    assert!(at_the_daemon(&daemon, opened.attr.file).await);
    take(&one, lock(&opened, (1, 1), LockKind::Unlock)).await.unwrap();
    take(&two, of_two).await.unwrap();
    take(&one, of_one).await.unwrap();
    let refused = take(&one, lock(&opened, (1, 1), LockKind::Exclusive)).await;
    assert_eq!(refused, Err(FsError::LockConflict));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_daemon_hears_of_a_lock_that_is_held_for_long() {
    let daemon = Daemon::start();
    let one = listening(&daemon, 1).await;
    let opened = create(&one, daemon.model.root(), "f").await;
    lock_alone(&daemon, &one, &opened, (1, 1)).await;
    let begun = Instant::now();
    while !at_the_daemon(&daemon, opened.attr.file).await {
        assert!(begun.elapsed() < Duration::from_secs(10));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let owner = LockOwner { client: ClientId(1), owner: 1 };
    one.release_owner(&ctx(), ReleaseOwner { file: opened.attr.file, owner }).await.unwrap();
    while at_the_daemon(&daemon, opened.attr.file).await {
        assert!(begun.elapsed() < Duration::from_secs(10));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_waits_for_a_lock_that_the_mount_has_decided_on_gets_it_or_hears_of_the_circle() {
    let daemon = Daemon::start();
    let one = Arc::new(listening(&daemon, 1).await);
    let root = daemon.model.root();
    let (first, second) = (create(&one, root, "first").await, create(&one, root, "second").await);
    lock_alone(&daemon, &one, &first, (1, 1)).await;
    lock_alone(&daemon, &one, &second, (1, 2)).await;
    let wait = |opened, owner| {
        let (one, lock) = (one.clone(), Lock { wait: true, ..lock(opened, owner, LockKind::Exclusive) });
        tokio::spawn(async move { take(&one, lock).await })
    };
    let (mut of_first, mut of_second) = (wait(&second, (1, 1)), wait(&first, (1, 2)));
    // Whoever comes later closes the circle.
    let (refused, waiting, gives_up) = tokio::select! {
        refused = &mut of_first => (refused, of_second, lock(&first, (1, 1), LockKind::Unlock)),
        refused = &mut of_second => (refused, of_first, lock(&second, (1, 2), LockKind::Unlock)),
    };
    assert_eq!(refused.unwrap(), Err(FsError::Deadlock));
    take(&one, gives_up).await.unwrap();
    waiting.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_that_a_mount_has_decided_on_outlive_the_daemon_and_end_with_the_mount() {
    let daemon = Daemon::with_lease(Duration::from_millis(500));
    let (one, two) = (listening(&daemon, 1).await, listening(&daemon, 2).await);
    let opened = create(&one, daemon.model.root(), "f").await;
    let others = open(&two, 2, opened.attr.file).await;
    lock_alone(&daemon, &one, &opened, (1, 1)).await;
    let daemon = daemon.reborn().await;
    let of_two = lock(&others, (2, 1), LockKind::Shared);
    assert_eq!(take(&two, of_two.clone()).await, Err(FsError::LockConflict), "whoever comes back first");
    daemon.model.end_grace();
    drop(one);
    let waiting = take(&two, Lock { wait: true, ..of_two });
    tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("the lease runs out").unwrap();
}

#[tokio::test]
async fn a_wait_that_is_cancelled_as_it_is_granted_leaves_the_earlier_locks() {
    let daemon = Daemon::start();
    let (one, two) = (daemon.mount(1).await, daemon.mount(2).await);
    let opened = create(&one, daemon.model.root(), "f").await;
    let others = open(&two, 2, opened.attr.file).await;
    let (low, high) = (ByteRange::new(0, 50), ByteRange::new(50, 50));
    let of_two = |range, kind, wait| Lock { range, wait, ..lock(&others, (2, 1), kind) };
    take(&one, Lock { range: low, ..lock(&opened, (1, 1), LockKind::Shared) }).await.unwrap();
    take(&two, of_two(high, LockKind::Shared, false)).await.unwrap();

    let mut waiting = Box::pin(take(&one, Lock { wait: true, ..lock(&opened, (1, 1), LockKind::Exclusive) }));
    tokio::time::timeout(Duration::from_millis(100), &mut waiting).await.unwrap_err();
    take(&two, of_two(high, LockKind::Unlock, false)).await.unwrap();
    let undone = async {
        // The request is granted, but not polled again.
        while take(&two, of_two(low, LockKind::Shared, false)).await.is_ok() {
            take(&two, of_two(low, LockKind::Unlock, false)).await.unwrap();
        }
        drop(waiting);
        take(&two, of_two(high, LockKind::Exclusive, true)).await.unwrap();
        take(&two, of_two(low, LockKind::Shared, true)).await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(20), undone).await.expect("the grant is taken back");
    assert_eq!(take(&two, of_two(low, LockKind::Exclusive, false)).await, Err(FsError::LockConflict));
}

#[tokio::test]
async fn a_downgrade_that_is_cancelled_as_it_is_granted_succeeds_when_it_is_repeated() {
    let daemon = Daemon::start();
    let (one, two) = (daemon.mount(1).await, daemon.mount(2).await);
    let opened = create(&one, daemon.model.root(), "f").await;
    let others = open(&two, 2, opened.attr.file).await;
    let (low, high) = (ByteRange::new(0, 50), ByteRange::new(50, 50));
    let of_two = |range, kind| Lock { range, ..lock(&others, (2, 1), kind) };
    let shared = lock(&opened, (1, 1), LockKind::Shared);
    assert!(!one.is_downgrade(&shared));
    take(&one, Lock { range: low, ..lock(&opened, (1, 1), LockKind::Exclusive) }).await.unwrap();
    take(&two, of_two(high, LockKind::Exclusive)).await.unwrap();
    assert!(one.is_downgrade(&shared));

    let mut waiting = Box::pin(take(&one, Lock { wait: true, ..shared.clone() }));
    tokio::time::timeout(Duration::from_millis(100), &mut waiting).await.unwrap_err();
    take(&two, of_two(high, LockKind::Unlock)).await.unwrap();
    let granted = async { while take(&two, of_two(low, LockKind::Shared)).await.is_err() {} };
    tokio::time::timeout(Duration::from_secs(20), granted).await.expect("the downgrade is granted");
    drop(waiting);
    take(&one, shared).await.unwrap();
    assert_eq!(take(&two, of_two(high, LockKind::Exclusive)).await, Err(FsError::LockConflict));
}

/// One step after the other, by owners of two mounts, compared with one machine that decides on all.
#[tokio::test(flavor = "multi_thread")]
async fn two_mounts_that_decide_on_locks_agree() {
    let mut daemon = Daemon::start();
    let mounts = [listening(&daemon, 1).await, listening(&daemon, 2).await];
    let mut random = Random::new(3);
    for round in 0..12 {
        let first = create(&mounts[0], daemon.model.root(), &format!("f{round}")).await;
        lock_alone(&daemon, &mounts[0], &first, (1, 0)).await;
        let (mut expected, mut waits) = (Locks::new(), Waits::new());
        expected.apply(lock(&first, (1, 0), LockKind::Exclusive).event(None), &mut waits);
        let mut opens = vec![first];
        for step in 0..300 {
            // Until then the first decides alone.
            if step == 150 {
                opens.push(open(&mounts[1], 2, opens[0].attr.file).await);
            }
            let at = random.below(opens.len() as u64) as usize;
            let (vfs, session) = (&mounts[at], at as u128 + 1);
            let kinds = [LockKind::Shared, LockKind::Exclusive, LockKind::Unlock, LockKind::Unlock];
            let range = ByteRange::new(random.below(20), 1 + random.below(10));
            let lock = Lock { range, ..lock(&opens[at], (session, random.below(3)), random.pick(&kinds)) };
            match random.below(100) {
                0..3 => {
                    let release = ReleaseOwner { file: lock.file, owner: lock.owner };
                    expected.apply(release.event(), &mut waits);
                    vfs.release_owner(&ctx_of(session), release).await.unwrap();
                }
                3 if random.below(4) == 0 => {
                    daemon = daemon.reborn().await;
                    for vfs in &mounts {
                        vfs.statfs(&ctx(), StatFs { fs: lock.file.fs, at: None }).await.unwrap();
                    }
                    daemon.model.end_grace();
                }
                4..20 => {
                    let Lock { file, owner, space, .. } = lock;
                    let test = TestLock { file, owner, space, range, kind: LockKind::Exclusive };
                    let conflict = test.request().and_then(|request| expected.test(&request)).map(in_way);
                    let found = vfs.test_lock(&ctx_of(session), test).await.unwrap().conflict;
                    assert_eq!(found, conflict, "round {round}, step {step}");
                }
                _ => {
                    let answer = expected.apply(lock.event(None), &mut waits).answer;
                    assert_eq!(take(vfs, lock).await, decided(answer), "round {round}, step {step}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_killed_while_its_lock_waits_for_the_grace_does_not_keep_it() {
    const SCRIPT: &str = "
import fcntl, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
child = os.fork()
if not child:
    fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    os._exit(0)
while 'request_wait_answer' not in open(f'/proc/{child}/wchan').read(): pass
os.fsync(fd)
os.kill(child, 9)
os.wait()
print(flush=True)
sys.stdin.read()";
    let (daemon, scratch) = (Daemon::start(), TempDir::new().unwrap());
    let away = daemon.mount(1).await;
    let opened = create(&away, daemon.model.root(), "f").await;
    take(&away, lock(&opened, (1, 1), LockKind::Shared)).await.unwrap();
    drop(away);
    let daemon = daemon.reborn().await;
    let _mounted = mount_at(&daemon, &scratch.path().join("mount")).await;
    let mut python = Command::new("python3");
    python
        .args(["-c", SCRIPT])
        .arg(scratch.path().join("mount/f"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut parent = python.spawn().unwrap();
    std::io::Read::read_exact(parent.stdout.as_mut().unwrap(), &mut [0]).unwrap();

    daemon.model.end_grace();
    // Nothing shows that it was granted and given up; the mount asks again within a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let is_held = at_the_daemon(&daemon, opened.attr.file).await;
    parent.wait().unwrap();
    assert!(!is_held);
}
