//! Small files that nobody makes durable are written back together, and so are synced writes to one file.

use crate::frontend::rig::{Real, Rig, attr, clear, directory, file, read, unlink, write};
use bytes::Bytes;
use env::{Random, SeededRandom};
use map::{Machine, MapError, OrderedMapMut};
use namespace::{Action, Command, Namespace};
use sim::parts::MemoryShards;
use sim::weather::Weather;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use types::FileId;
use vfs::{Durability, Vfs, Write, WriteOffset};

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

/// Counts the commands that commit data.
struct Counting(Arc<AtomicUsize>);

impl Machine for Counting {
    fn apply(&self, map: &mut dyn OrderedMapMut, bytes: &Bytes) -> Result<Bytes, MapError> {
        let commits = matches!(Command::decode(bytes).unwrap().action, Action::Commit { .. });
        self.0.fetch_add(commits.into(), Ordering::Relaxed);
        Namespace.apply(map, bytes)
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        Namespace.required_version(command)
    }

    fn newest_version(&self) -> u32 {
        Namespace.newest_version()
    }
}

#[tokio::test(start_paused = true)]
async fn synced_writes_to_one_file_commit_together() {
    let (mut rig, commits) = (Rig::new(256 << 10), Arc::new(AtomicUsize::new(0)));
    rig.shards =
        MemoryShards::running(Arc::new(Counting(commits.clone())), 1, &Weather::delaying(1, 100)).unwrap();
    let (real, top) = rig.start().await;
    let (file, mut writers) = (file(&real, top, "database").await, tokio::task::JoinSet::new());
    for writer in 0..16 {
        let real = real.clone();
        writers.spawn(async move {
            for round in 0..20 {
                let (offset, data) = (WriteOffset::At((round * 16 + writer) * 4096), vec![7; 4096].into());
                let request = Write { file, open: None, offset, data, durability: Durability::File };
                real.write(&crate::frontend::rig::root(), request).await.unwrap();
            }
        });
    }
    writers.join_all().await;
    assert!(commits.load(Ordering::Relaxed) <= 16 * 20 / 4, "{commits:?}");
    let (real, _) = rig.start().await;
    for round in 0..20 {
        assert_eq!(read(&real, file, round * 65_536, 65_536).await, vec![7; 65_536]);
    }
}
