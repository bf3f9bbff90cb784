//! Small writes that a mount acknowledges and sends later: others see them at once, or nobody ever.

use super::*;
use std::collections::BTreeMap;
use suites::Random;

/// A mount that listens, as those of a kernel do.
pub(super) async fn listening(daemon: &Daemon, session: u128) -> VfsClient {
    let vfs = daemon.mount(session).await;
    vfs.listen(|_| async {});
    vfs
}

pub(super) async fn open(vfs: &VfsClient, session: u128, file: FileId) -> OpenReply {
    let (target, deny) = (OpenTarget::File(file), OpenAccess::default());
    let request = Open {
        target,
        access: BOTH,
        deny,
        create: None,
        truncate: false,
        reclaim: false,
        for_execution: false,
    };
    vfs.open(&ctx_of(session), request).await.unwrap()
}

/// What the daemon has of a file, without asking anybody for more.
pub(super) async fn at_the_daemon(daemon: &Daemon, file: FileId) -> Vec<u8> {
    let request = Read { file, open: None, offset: 0, length: 1 << 20 };
    daemon.model.read(&Ctx::new(Cred::root()), request).await.unwrap().data.to_vec()
}

/// Appends until something is here that the daemon does not have. Says how many bytes there are.
pub(super) async fn append_behind(daemon: &Daemon, vfs: &VfsClient, opened: &OpenReply) -> usize {
    for _ in 0..10_000 {
        let written = write(vfs, opened, WriteOffset::End, b"x").await.offset as usize + 1;
        if at_the_daemon(daemon, opened.attr.file).await.len() < written {
            return written;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("every write went to the daemon at once");
}

pub(super) async fn content(vfs: &VfsClient, session: u128, opened: &OpenReply) -> Vec<u8> {
    let request = Read { file: opened.attr.file, open: Some(opened.open), offset: 0, length: 1 << 20 };
    vfs.read(&ctx_of(session), request).await.unwrap().data.to_vec()
}

async fn size(vfs: &VfsClient, session: u128, file: FileId) -> usize {
    vfs.getattr(&ctx_of(session), GetAttr { file }).await.unwrap().attr.size as usize
}

#[tokio::test(flavor = "multi_thread")]
async fn others_see_what_is_written_behind_and_leave_it_so_until_they_change_the_file() {
    let daemon = Daemon::start();
    let (one, two) = (listening(&daemon, 1).await, listening(&daemon, 2).await);
    let opened = create(&one, daemon.model.root(), "f").await;
    let file = opened.attr.file;
    let others = open(&two, 2, file).await;

    let written = append_behind(&daemon, &one, &opened).await;
    assert_eq!(content(&two, 2, &others).await.len(), written);
    for _ in 0..3 {
        // It goes on at once: looking takes nothing away.
        let written = write(&one, &opened, WriteOffset::End, b"y").await.offset as usize + 1;
        assert!(at_the_daemon(&daemon, file).await.len() < written);
        assert_eq!(size(&two, 2, file).await, written);
    }
    let written = write(&one, &opened, WriteOffset::End, b"z").await.offset as usize + 1;
    assert!(at_the_daemon(&daemon, file).await.len() < written);
    let (offset, durability) = (WriteOffset::End, Durability::Unstable);
    let request = Write { file, open: Some(others.open), offset, data: b"!"[..].into(), durability };
    let end = two.write(&ctx_of(2), request).await.unwrap().offset;
    assert_eq!(end as usize, written, "it comes after all that was written before");
    let written = write(&one, &opened, WriteOffset::End, b".").await.offset as usize + 1;
    assert_eq!(at_the_daemon(&daemon, file).await.len(), written, "the other may go on writing");
    drop(daemon);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_waits_for_no_commit_but_the_next_writer_does() {
    static DATA: [u8; 2000] = [1; 2000];
    for writes_again in [false, true] {
        let (daemon, commit_after) = (Daemon::start(), Duration::from_secs(3600));
        let options = ClientOptions { retained_bytes: 3000, commit_after, ..ClientOptions::new(1) };
        let one = VfsClient::connect(daemon.address(), options).await.unwrap();
        one.listen(|_| async {});
        let (two, root) = (listening(&daemon, 2).await, daemon.model.root());
        let (older, opened) = (create(&one, root, "older").await, create(&one, root, "f").await);
        write(&one, &older, WriteOffset::At(0), &DATA).await;
        let written = append_behind(&daemon, &one, &opened).await;
        write(&one, &opened, WriteOffset::End, &DATA).await;
        assert_eq!(size(&two, 2, opened.attr.file).await, written + DATA.len());
        if writes_again {
            write(&one, &opened, WriteOffset::End, b"x").await;
        }
        // Only committed data outlast this.
        daemon.model.restart();
        daemon.model.end_grace();
        assert_eq!(at_the_daemon(&daemon, older.attr.file).await == DATA, writes_again);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_written_behind_comes_by_itself_and_with_the_close() {
    let daemon = Daemon::start();
    let one = listening(&daemon, 1).await;
    let opened = create(&one, daemon.model.root(), "f").await;
    let file = opened.attr.file;
    let written = append_behind(&daemon, &one, &opened).await;
    let begun = Instant::now();
    while at_the_daemon(&daemon, file).await.len() < written {
        assert!(begun.elapsed() < Duration::from_secs(10));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let written = append_behind(&daemon, &one, &opened).await;
    one.settle(file, opened.open).await.unwrap();
    assert_eq!(at_the_daemon(&daemon, file).await.len(), written);
    let written = append_behind(&daemon, &one, &opened).await;
    one.close(&ctx(), Close { open: opened.open }).await.unwrap();
    assert_eq!(at_the_daemon(&daemon, file).await.len(), written);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_written_behind_outlives_the_daemon_before_others_see_the_file() {
    let daemon = Daemon::start();
    let (one, two) = (listening(&daemon, 1).await, listening(&daemon, 2).await);
    let opened = create(&one, daemon.model.root(), "f").await;
    let file = opened.attr.file;
    let written = append_behind(&daemon, &one, &opened).await;
    let daemon = daemon.reborn().await;
    assert_eq!(size(&two, 2, file).await, written, "whoever comes back first");
    daemon.model.end_grace();
    one.settle(file, opened.open).await.unwrap();
    assert_eq!(content(&one, 1, &opened).await.len(), written);
    drop(daemon);
}

#[test]
fn others_go_on_without_what_a_mount_that_is_gone_had_written_behind() {
    let (daemon, others) = (Daemon::start(), Runtime::new().unwrap());
    let two = others.block_on(listening(&daemon, 2));
    // The mount stands still outside `block_on`, so its timer cannot flush before the mount ends.
    let stopped = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (one, file, written) = stopped.block_on(async {
        let one = listening(&daemon, 1).await;
        let opened = create(&one, daemon.model.root(), "f").await;
        let written = append_behind(&daemon, &one, &opened).await;
        (one, opened.attr.file, written)
    });
    let sent = at_the_daemon_now(&others, &daemon, file).len();
    {
        let _entered = stopped.enter();
        drop(one);
    }
    drop(stopped);
    let begun = Instant::now();
    assert_eq!(others.block_on(size(&two, 2, file)), sent);
    assert!(sent < written && begun.elapsed() < Duration::from_secs(6), "{:?}", begun.elapsed());
    drop(daemon);
}

/// Others wait for ten seconds for who has stopped.
#[test]
fn what_others_have_gone_on_without_does_not_come_back_in_another_life_of_the_daemon() {
    let daemon = Daemon::start();
    let root = daemon.model.root();
    // Its mount stands still while nobody is in it.
    let stopped = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let others = Runtime::new().unwrap();
    let (one, opened, written) = stopped.block_on(async {
        let one = listening(&daemon, 1).await;
        let opened = create(&one, root, "f").await;
        let written = append_behind(&daemon, &one, &opened).await;
        (one, opened, written)
    });
    let file = opened.attr.file;
    let request = |open, data: &'static [u8]| {
        let (offset, durability) = (WriteOffset::End, Durability::Unstable);
        Write { file, open: Some(open), offset, data: data.into(), durability }
    };
    let (two, others_open) = others.block_on(async {
        let two = listening(&daemon, 2).await;
        let opened = open(&two, 2, file).await;
        let end = two.write(&ctx_of(2), request(opened.open, b"two")).await.unwrap().offset;
        assert!(end < written as u64, "what was written behind was not sent");
        (two, opened)
    });
    let expected = at_the_daemon_now(&others, &daemon, file);
    let daemon = others.block_on(daemon.reborn());
    stopped.block_on(async {
        one.statfs(&ctx(), StatFs { fs: root.fs, at: None }).await.unwrap();
        assert_eq!(one.settle(file, opened.open).await, Err(FsError::Io), "who wrote it is told");
    });
    daemon.model.end_grace();
    assert_eq!(others.block_on(content(&two, 2, &others_open)), expected);

    // It is one like any other again: what it writes from now on comes back.
    let (opened, written) = stopped.block_on(async {
        let (mounts, one_of_them) = (daemon.path.with_file_name("mounts"), format!("{:032x}", 1));
        while !std::fs::read_to_string(&mounts).unwrap().contains(&one_of_them) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let opened = open(&one, 1, file).await;
        let written = append_behind(&daemon, &one, &opened).await;
        (opened, written)
    });
    let daemon = others.block_on(daemon.reborn());
    stopped.block_on(async {
        one.statfs(&ctx(), StatFs { fs: root.fs, at: None }).await.unwrap();
        one.settle(file, opened.open).await.unwrap();
    });
    assert_eq!(at_the_daemon_now(&others, &daemon, file).len(), written);
}

#[test]
fn a_listing_has_what_was_written_before_and_sent_while_it_was_read() {
    let (daemon, others) = (Daemon::start(), Runtime::new().unwrap());
    let dir = daemon.model.root();
    let list = ReadDir { dir, after: types::Cookie::START, limit: 9, attrs: true };
    // A mount stands still while nobody is in its runtime.
    let stopped = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (one, open, written) = stopped.block_on(async {
        let one = listening(&daemon, 1).await;
        let opened = create(&one, dir, "f").await;
        let written = append_behind(&daemon, &one, &opened).await;
        (one, opened.open, written)
    });
    let two = others.block_on(listening(&daemon, 2));
    let (has_read, is_read) = tokio::sync::oneshot::channel();
    let (has_closed, is_closed) = tokio::sync::oneshot::channel();
    daemon.model.stall(async move {
        has_read.send(()).unwrap();
        is_closed.await.unwrap();
    });
    let listing = others.spawn(async move { two.readdir(&ctx_of(2), list).await });
    is_read.blocking_recv().unwrap();
    let listed = stopped.block_on(async {
        one.close(&ctx(), Close { open }).await.unwrap();
        has_closed.send(()).unwrap();
        listing.await.unwrap().unwrap()
    });
    assert_eq!(listed.entries[0].attr.as_ref().unwrap().size, written as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_writes_take_no_capability_away() {
    let daemon = Daemon::start();
    let one = listening(&daemon, 1).await;
    let opened = create(&one, daemon.model.root(), "f").await;
    append_behind(&daemon, &one, &opened).await;
    let (file, name) = (opened.attr.file, types::XattrName::new(b"security.capability".to_vec()).unwrap());
    let set = SetXattr { file, name: name.clone(), value: "some".into(), how: SetXattrHow::Create };
    one.setxattr(&ctx(), set).await.unwrap();
    one.settle(file, opened.open).await.unwrap();
    one.getxattr(&ctx(), GetXattr { file, name }).await.unwrap();
}

fn at_the_daemon_now(runtime: &Runtime, daemon: &Daemon, file: FileId) -> Vec<u8> {
    runtime.block_on(at_the_daemon(daemon, file))
}

/// One step after the other, by two mounts, compared with bytes in memory.
#[tokio::test(flavor = "multi_thread")]
async fn two_mounts_that_write_behind_see_one_file() {
    let mut daemon = Daemon::start();
    let mounts = [listening(&daemon, 1).await, listening(&daemon, 2).await];
    let file = create(&mounts[0], daemon.model.root(), "f").await.attr.file;
    let mut opens = [open(&mounts[0], 1, file).await, open(&mounts[1], 2, file).await];
    let (mut expected, mut random, mut kept) = (Vec::<u8>::new(), Random::new(7), BTreeMap::new());
    let mut at = 0;
    for step in 0..3_000u32 {
        // Long enough with one mount for it to be let write behind.
        if random.below(60) == 0 {
            at = 1 - at;
        }
        let (vfs, session, opened) = (&mounts[at], at as u128 + 1, &opens[at]);
        let data = vec![step as u8; 1 + random.below(300) as usize];
        let what = random.below(40);
        match what {
            0..30 => {
                let offset =
                    if what < 20 { expected.len() } else { random.below(expected.len() as u64 + 1) as usize };
                let wanted = if what < 15 { WriteOffset::End } else { WriteOffset::At(offset as u64) };
                let end = offset + data.len();
                expected.resize(expected.len().max(end), 0);
                expected[offset..end].copy_from_slice(&data);
                let (data, durability) = (data.into(), Durability::Unstable);
                let request = Write { file, open: Some(opened.open), offset: wanted, data, durability };
                let reply = vfs.write(&ctx_of(session), request).await.unwrap();
                assert_eq!(reply.offset, offset as u64, "step {step}");
                *kept.entry(at_the_daemon(&daemon, file).await == expected).or_insert(0) += 1;
            }
            30 => {
                let size = random.below(expected.len() as u64 + 50);
                expected.resize(size as usize, 0);
                let set = SetAttr { size: Some(size), ..SetAttr::default() };
                let request = SetAttrOf { file, open: Some(opened.open), set, if_ctime: None };
                vfs.setattr(&ctx_of(session), request).await.unwrap();
            }
            31 => {
                vfs.close(&ctx_of(session), Close { open: opened.open }).await.unwrap();
                opens[at] = open(vfs, session, file).await;
            }
            32 if random.below(8) == 0 => {
                daemon = daemon.die_and_live(&mounts[0]).await;
            }
            32..36 => assert_eq!(size(vfs, session, file).await, expected.len(), "step {step}"),
            _ => {
                let data = content(vfs, session, opened).await;
                assert!(data == expected, "step {step}: {} bytes for {}", data.len(), expected.len());
            }
        }
    }
    assert!(kept[&false] > 20, "{kept:?}");
}
