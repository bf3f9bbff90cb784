//! The stored sizes of directories, compared with a walk.

use crate::frontend::holds::rename;
use crate::frontend::owners::Tenure;
use crate::frontend::rig::{
    Rig, clear, commit, directory, file, name, refused, root, truncate, unlink, write,
};
use env::{Random, SeededRandom};
use namespace::sizes::{self, Size};
use sim::weather::Weather;
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;
use types::{Cookie, FileId, FileKind, FsError, FsId, InodeId};
use vfs::*;

const PERIOD: Duration = Duration::from_millis(500);

async fn start(seed: u64) -> (Rig, Tenure) {
    let mut rig = Rig::for_owners(seed, 4096, &Weather::default());
    rig.options.size_period = PERIOD;
    let tenure = rig.start_owners([3, 1][(seed % 2) as usize]).await;
    (rig, tenure)
}

/// Adds the true size of each directory to `all`.
async fn walk(vfs: &dyn Vfs, dir: FileId, all: &mut Vec<(FileId, Size)>) -> Size {
    let (mut sum, mut after, mut end) = (Size::default(), Cookie::START, false);
    while !end {
        let page = vfs.readdir(&root(), ReadDir { dir, after, limit: 500, attrs: true }).await.unwrap();
        end = page.end;
        for entry in page.entries {
            let attr = entry.attr.unwrap();
            let size = if attr.kind == FileKind::Directory {
                let below = Box::pin(walk(vfs, attr.file, all)).await;
                Size { directories: below.directories + 1, ..below }
            } else {
                Size { bytes: attr.size, used: attr.used, files: 1, ..Size::default() }
            };
            (sum, after) = (sum.plus(Size { entries: 1, ..size }), entry.cookie);
        }
    }
    all.push((dir, sum));
    sum
}

fn records(rig: &Rig, fs: FsId) -> Vec<(FileId, Size)> {
    let map = rig.shards.as_they_are().unwrap();
    let dirs = sizes::page(&map, fs, InodeId(0), u64::MAX).unwrap().directories;
    dirs.into_iter().map(|dir| (dir, sizes::stored(&map, dir).unwrap().unwrap())).collect()
}

/// Whether the filesystem comes to have the right record for each directory, and no other.
async fn converges(rig: &Rig, tenure: &Tenure, top: FileId) -> bool {
    sleep(60 * PERIOD).await;
    let mut expected = Vec::new();
    walk(&tenure.vfs, top, &mut expected).await;
    expected.sort_by_key(|(dir, _)| *dir);
    records(rig, top.fs) == expected
}

async fn attribute(tenure: &Tenure, file: FileId, which: &str) -> FsResult<bytes::Bytes> {
    let name = name(&format!("user.plexus.{which}"));
    Ok(tenure.vfs.getxattr(&root(), GetXattr { file, name }).await?.value)
}

/// Random changes among few names. Many of them are refused.
async fn change(tenure: &Tenure, dirs: &mut Vec<FileId>, random: &SeededRandom) {
    let vfs = &tenure.vfs;
    for _ in 0..60 {
        let pick = || (dirs[random.below(dirs.len() as u64) as usize], format!("n{}", random.below(3)));
        let ((dir, text), (other, other_text)) = (pick(), pick());
        let found = vfs.lookup(&root(), Lookup { dir, name: name(&text) }).await.map(|it| it.attr);
        match (found, random.below(4)) {
            (Err(FsError::NotFound), 0) => dirs.push(directory(vfs, dir, &text).await),
            (Err(FsError::NotFound), _) => _ = file(vfs, dir, &text).await,
            (Err(_), _) => {}
            (Ok(_), 0) => _ = rename(tenure, (dir, &text), (other, &other_text)).await,
            (Ok(attr), _) if attr.kind == FileKind::Directory => {
                _ = vfs.rmdir(&root(), Rmdir { dir, name: name(&text) }).await;
            }
            (Ok(_), 1) => _ = unlink(vfs, dir, &text).await,
            (Ok(attr), 2) => _ = truncate(vfs, attr.file, random.below(9000)).await,
            (Ok(attr), _) => {
                write(vfs, attr.file, random.below(20_000), &[7; 5000]).await.unwrap();
                commit(vfs, attr.file).await.unwrap();
            }
        }
        sleep(Duration::from_millis(random.below(100))).await;
    }
}

async fn follow_changes(seeds: Range<u64>) {
    for seed in seeds {
        let ((mut rig, mut tenure), random) = (start(seed).await, SeededRandom::new(seed));
        let mut dirs = vec![tenure.top];
        for (dir, _) in tenure.file_of_each().await {
            dirs.extend([dir, directory(&tenure.vfs, dir, "n0").await]);
        }
        for has_crash in [false, true, false] {
            change(&tenure, &mut dirs, &random).await;
            if has_crash {
                let owner = random.below(tenure.files.len() as u64) as usize;
                rig.restart_owner(&mut tenure, owner).await;
            }
            assert!(converges(&rig, &tenure, tenure.top).await, "seed {seed}");
        }
        rig.audit().await;
        clear(&tenure.vfs, tenure.top).await;
        assert!(converges(&rig, &tenure, tenure.top).await, "seed {seed}");
        let calls = || tenure.network.calls(|topic| topic == frontend::Topic::Sizes);
        let idle = calls();
        sleep(10 * PERIOD).await;
        assert_eq!(calls(), idle, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn sizes_follow_changes_and_crashes() {
    follow_changes(0..3).await;
}

#[tokio::test(start_paused = true)]
async fn spread_trees_keep_their_sizes_on_split_shards() {
    let ((mut rig, mut tenure), random) = (start(0).await, SeededRandom::new(0));
    let (mut deep, mut dirs) = (tenure.top, Vec::new());
    for _ in 0..3 {
        deep = directory(&tenure.vfs, deep, "deep").await;
    }
    for splits in [true, false] {
        for _ in 0..30 {
            dirs.push(directory(&tenure.vfs, deep, &format!("d{}", dirs.len())).await);
        }
        change(&tenure, &mut dirs, &random).await;
        if splits {
            rig.split_shards().await;
            tenure = rig.start_owners(3).await;
        }
        assert!(converges(&rig, &tenure, tenure.top).await);
    }
    assert!(dirs.iter().any(|dir| rig.shards.slots().shard(dir.ino.slot()).0 > 16), "none is in a child");
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn sizes_of_many_seeds_and_of_a_directory_that_takes_several_rounds() {
    follow_changes(3..200).await;
    let (rig, tenure) = start(0).await;
    for number in 0..40_000 {
        file(&tenure.vfs, tenure.top, &format!("f{number}")).await;
        sleep(Duration::from_millis(1)).await;
    }
    assert!(converges(&rig, &tenure, tenure.top).await);
}

#[tokio::test(start_paused = true)]
async fn only_a_sweep_makes_up_for_the_marks_of_a_lost_owner() {
    for has_bug in [false, true] {
        let (mut rig, mut tenure) = start(0).await;
        let [dir, _] = tenure.apart().await;
        assert!(converges(&rig, &tenure, tenure.top).await);
        file(&tenure.vfs, dir, "new").await;
        let owner = tenure.owner_of(dir);
        rig.restart_owner(&mut tenure, owner).await;
        tenure.files.iter().filter(|_| has_bug).for_each(frontend::sim::skip_size_sweeps);
        assert_eq!(converges(&rig, &tenure, tenure.top).await, !has_bug);
    }
}

#[tokio::test(start_paused = true)]
async fn existing_trees_restores_and_clones_are_counted() {
    let mut rig = Rig::for_owners(0, 4096, &Weather::default());
    let (dir, one) = rig.start_owners(3).await.file_of_each().await[1];
    rig.options.size_period = PERIOD;
    let tenure = rig.start_owners(3).await;
    let (top, first) = (tenure.top, &tenure.files[0]);
    assert!(converges(&rig, &tenure, top).await);
    assert_eq!(attribute(&tenure, top, "files").await.unwrap(), "3");
    refused(attribute(&tenure, one, "files").await, FsError::NoAttribute);

    let snapshot = tenure.shared[0].create_snapshot(top.fs, "one", None).await.unwrap().id;
    refused(attribute(&tenure, FileId::root(snapshot), "files").await, FsError::NoAttribute);
    clear(&tenure.vfs, top).await;
    assert!(converges(&rig, &tenure, top).await);
    tenure.shared[0].restore_snapshot(top.fs, "one", true).await.unwrap();
    assert!(converges(&rig, &tenure, top).await);

    let fs = first.snapshots().clone_filesystem(top.fs, "one", "clone").await.unwrap();
    file(&tenure.vfs, FileId { fs, ..dir }, "new").await;
    sleep(10 * PERIOD).await;
    assert!(records(&rig, fs).is_empty());
    assert_ne!(attribute(&tenure, FileId::root(fs), "uncounted").await.unwrap(), "0");
    assert!(converges(&rig, &tenure, FileId::root(fs)).await);
    rig.audit().await;
    first.removals().remove_filesystem(fs, false, false).await.unwrap();
    sleep(120 * PERIOD).await;
    assert!(records(&rig, fs).is_empty());
}
