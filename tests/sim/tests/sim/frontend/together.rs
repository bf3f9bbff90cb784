//! Small files that nobody makes durable are written back together, and so are synced writes to one file.

use crate::frontend::rig::{Real, Rig, asking, attr, clear, directory, file, read, unlink, write};
use bytes::Bytes;
use env::{Random, SeededRandom};
use map::{Machine, MapError, OrderedMapMut};
use namespace::Namespace;
use sim::parts::MemoryShards;
use sim::weather::Weather;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use types::{FileId, RequestId};
use vfs::{Ctx, Durability, Vfs, Write, WriteOffset};

async fn written(real: &Real, dir: FileId, count: usize) -> Vec<(FileId, Vec<u8>)> {
    let mut files = Vec::new();
    for i in 0..count {
        let one = file(real, dir, &format!("f{i}")).await;
        let data = vec![i as u8 + 1; 4200 + 100 * i];
        write(real, one, 0, &data).await.unwrap();
        files.push((one, data));
    }
    files
}

#[tokio::test(start_paused = true)]
async fn small_files_share_a_stripe_from_the_first_on() {
    let mut rig = Rig::new(256 << 10);
    let (real, top) = rig.start().await;
    let (dir, other) = (directory(&real, top, "dir").await, directory(&real, top, "other").await);
    let mut files = written(&real, dir, 30).await;
    files.extend(written(&real, other, 4).await);
    tokio::time::sleep(rig.options.dirty_age * 2).await;
    assert_eq!(rig.stripes.count(), 1, "a few wait for more");
    tokio::time::sleep(rig.options.dirty_age * 3).await;
    assert_eq!(rig.stripes.count(), 2, "one for each slot");
    assert_eq!(real.maintenance().used_space().await.unwrap().unfolded, 0);
    // What is written back since is nobody's but the file's.
    write(&real, files[0].0, 0, &[9; 100]).await.unwrap();
    files[0].1[..100].fill(9);
    real.write_back().flush_all().await.unwrap();
    drop(real);
    let (real, _) = rig.start().await;
    for (one, data) in &files {
        assert!(read(&real, *one, 0, 1 << 20).await == data[..]);
        assert_eq!(attr(&real, *one).await.unwrap().size, data.len() as u64);
    }
    rig.audit_of(&real).await;
    clear(&real, top).await;
    rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn what_a_stripe_would_make_longer_or_tear_apart_is_left_to_folding() {
    let mut rig = Rig::new(256 << 10);
    // Long enough to see what write-back does alone.
    rig.options.destage_age = rig.options.dirty_age * 100;
    let (real, top) = rig.start().await;
    let (few, logs) = (directory(&real, top, "few").await, directory(&real, top, "logs").await);
    written(&real, few, 2).await;
    tokio::time::sleep(rig.options.dirty_age * 5).await;
    assert_eq!(rig.stripes.count(), 0, "two are not worth a stripe");
    let logs = written(&real, logs, 8).await;
    for turn in 1..4 {
        tokio::time::sleep(rig.options.dirty_age * 5).await;
        assert_eq!(rig.stripes.count(), 1, "what is added stays with the metadata");
        for (one, data) in &logs {
            write(&real, *one, (data.len() * turn) as u64, data).await.unwrap();
        }
    }
    rig.audit_of(&real).await;
    clear(&real, top).await;
    rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn whoever_is_removed_meanwhile_takes_nothing_from_the_others() {
    for seed in 0..60 {
        let mut rig = Rig::in_weather(256 << 10, &Weather::delaying(seed, 30));
        rig.options.dirty_age = Duration::from_millis(20);
        let (real, top) = rig.start().await;
        let dir = directory(&real, top, "dir").await;
        let files = written(&real, dir, 4).await;
        let random = SeededRandom::new(seed);
        tokio::time::sleep(Duration::from_millis(random.below(40))).await;
        let gone = random.below(4) as usize;
        unlink(&real, dir, &format!("f{gone}")).await.unwrap();
        real.write_back().flush_all().await.unwrap();
        for (_, (one, data)) in files.iter().enumerate().filter(|(i, _)| *i != gone) {
            assert!(read(&real, *one, 0, 1 << 20).await == data[..], "seed {seed}");
        }
        rig.audit_of(&real).await;
        clear(&real, top).await;
        rig.must_be_empty().await;
    }
}

/// Counts all commands.
struct Counting(Arc<AtomicUsize>);

impl Machine for Counting {
    fn apply(&self, map: &mut dyn OrderedMapMut, bytes: &Bytes) -> Result<Bytes, MapError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Namespace.apply(map, bytes)
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        Namespace.required_version(command)
    }

    fn newest_version(&self) -> u32 {
        Namespace.newest_version()
    }
}

const WRITERS: u64 = 16;
const ROUNDS: u64 = 64;
const WRITES: u64 = WRITERS * ROUNDS;

/// A synced write of 4 KiB. Consecutive writes are `stride` blocks apart.
fn synced(file: FileId, (writer, round): (u64, u64), stride: u64) -> (Ctx, Write) {
    let block = (round * WRITERS + writer) * stride;
    let (offset, data) = (WriteOffset::At(block * 4096), vec![(block % 251) as u8 + 1; 4096].into());
    let id = RequestId { client: 7, channel: writer as u32, sequence: round + 1, step: 0 };
    (asking(id), Write { file, open: None, offset, data, durability: Durability::File })
}

async fn write_in_parallel(real: &Real, file: FileId, stride: u64) {
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let real = real.clone();
        writers.spawn(async move {
            for round in 0..ROUNDS {
                let (ctx, request) = synced(file, (writer, round), stride);
                real.write(&ctx, request).await.unwrap();
            }
        });
    }
    writers.join_all().await;
}

#[tokio::test(start_paused = true)]
async fn sixteen_synced_writers_need_under_a_fifth_of_a_flush_and_a_command_for_a_write() {
    for stride in [1, 3] {
        let (mut rig, commands) = (Rig::new(1 << 20), Arc::new(AtomicUsize::new(0)));
        let machine = Arc::new(Counting(commands.clone()));
        rig.shards = MemoryShards::running(machine, 1, &Weather::delaying(1, 100)).unwrap();
        let (real, top) = rig.start().await;
        write_in_parallel(&real, file(&real, top, "database").await, stride).await;
        tokio::time::sleep(rig.options.destage_age * 3).await;
        assert_eq!(real.maintenance().used_space().await.unwrap().unfolded, 0, "destaging counts too");
        // A drive is flushed at most once for a command, and twice for a chunk.
        let (commands, stripes) = (commands.load(Ordering::Relaxed), rig.stripes.count());
        println!("stride {stride}: {commands} commands and {stripes} stripes for {WRITES} writes");
        assert!(commands + 2 * stripes < WRITES as usize / 5);
        rig.audit_of(&real).await;
    }
}

#[tokio::test(start_paused = true)]
async fn grouped_synced_writes_survive_a_crash_and_are_applied_once() {
    let mut rig = Rig::in_weather(1 << 20, &Weather::delaying(2, 100));
    let (real, top) = rig.start().await;
    let file = file(&real, top, "database").await;
    write_in_parallel(&real, file, 1).await;
    let (real, _) = rig.start().await;
    for block in 0..WRITES {
        let (ctx, request) = synced(file, (block % WRITERS, block / WRITERS), 1);
        assert!(read(&real, file, block * 4096, 4096).await == request.data);
        if block >= WRITES - WRITERS {
            write(&real, file, block * 4096, b"newer").await.unwrap();
            let reply = real.write(&Ctx { again: true, ..ctx }, request).await.unwrap();
            assert_eq!(reply.offset, block * 4096);
            assert_eq!(read(&real, file, block * 4096, 5).await, "newer");
        }
    }
}
