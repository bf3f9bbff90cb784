//! Every engine must behave alike: one test body, run over io_uring, the pool and the simulation.

use super::*;
use crate::sim::SimDisk;
use proptest::prelude::*;

const BLOCKS: u64 = 64;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

fn engines(dir: &std::path::Path) -> Vec<(&'static str, SharedBlockFile)> {
    let open = |name: &str, engine| {
        OpenBlockFile { path: dir.join(name), create: Some(BLOCKS * 4096), engine }.open().unwrap()
    };
    let split = |name: &str, engine| {
        files::resize(&dir.join(name), BLOCKS * 4096, 20 * 4096).unwrap();
        OpenBlockFile { path: dir.join(name), create: None, engine }.open().unwrap()
    };
    vec![
        ("several on uring", split("several-uring", Engine::Uring)),
        ("several on the pool", split("several-pool", Engine::Pool)),
        ("uring", open("uring", Engine::Uring)),
        ("auto", open("auto", Engine::Auto)),
        ("pool", open("pool", Engine::Pool)),
        ("sim", SimDisk::new(1, BLOCKS * 4096).file()),
    ]
}

fn filled(value: u8, blocks: usize) -> AlignedBuf {
    let mut data = AlignedBuf::zeroed(blocks * 4096);
    data.fill(value);
    data
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn reads_give_what_was_written_last(writes in prop::collection::vec((0..BLOCKS - 8, 1..8usize, any::<u8>()), 1..30)) {
        let dir = tempfile::tempdir().unwrap();
        runtime().block_on(async {
            for (name, file) in engines(dir.path()) {
                let mut model = vec![0u8; (BLOCKS * 4096) as usize];
                for &(block, count, value) in &writes {
                    let (at, data) = (block * 4096, filled(value, count));
                    let write = match value % 3 {
                        0 => file.write_at(at, data),
                        1 => file.write_aside(at, data),
                        _ => file.write_synced(at, data),
                    };
                    write.await.unwrap();
                    model[block as usize * 4096..(block as usize + count) * 4096].fill(value);
                }
                file.sync().await.unwrap();
                let read = file.read_at(0, model.len()).await.unwrap();
                assert!(read[..] == model[..], "{name}");
            }
        });
    }
}

#[test]
fn a_header_and_its_data_are_written_as_one() {
    let dir = tempfile::tempdir().unwrap();
    runtime().block_on(async {
        for (name, file) in engines(dir.path()) {
            // The second write spans two of several files.
            for block in [1_u64, 18] {
                file.write_with_header(block * 4096, filled(1, 1), filled(2, 3).freeze()).await.unwrap();
                let read = file.read_at(block * 4096, 5 * 4096).await.unwrap();
                let expected = concatenated(&concatenated(&filled(1, 1), &filled(2, 3)), &filled(0, 1));
                assert!(read[..] == expected[..], "{name}");
            }
            let beyond = file.write_with_header(file.len() - 4096, filled(1, 1), filled(2, 1).freeze());
            assert!(matches!(beyond.await, Err(BlockError::BadRange { .. })), "{name}");
        }
    });
}

#[test]
fn what_is_not_whole_blocks_within_the_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    runtime().block_on(async {
        for (name, file) in engines(dir.path()) {
            let end = file.len();
            for (offset, length) in
                [(1, 4096), (0, 100), (end, 4096), (end - 4096, 8192), (u64::MAX - 4095, 4096), (0, 0)]
            {
                let read = file.read_at(offset, length).await.err();
                assert!(
                    matches!(read, Some(BlockError::BadRange { .. })),
                    "{name} {offset} {length}: {read:?}"
                );
                let write = file.write_at(offset, AlignedBuf::zeroed(length)).await.err();
                assert!(matches!(write, Some(BlockError::BadRange { .. })), "{name} {offset} {length}");
            }
            file.discard(0, 8192).await.unwrap();
        }
    });
}

#[test]
fn more_than_the_queue_holds_waits_and_ends() {
    let dir = tempfile::tempdir().unwrap();
    runtime().block_on(async {
        for (name, file) in engines(dir.path()) {
            let mut all = tokio::task::JoinSet::new();
            for n in 0..4 * QUEUE_DEPTH as u64 {
                let file = file.clone();
                all.spawn(async move {
                    let block = n % BLOCKS;
                    file.write_at(block * 4096, filled(block as u8, 1)).await.unwrap();
                    if n % 50 == 0 {
                        file.sync().await.unwrap();
                    }
                });
            }
            while let Some(done) = all.join_next().await {
                done.unwrap();
            }
            let read = file.read_at(0, (BLOCKS * 4096) as usize).await.unwrap();
            assert!((0..BLOCKS as usize).all(|b| read[b * 4096] == b as u8), "{name}");
        }
    });
}

#[test]
fn a_file_is_created_once_and_keeps_its_length() {
    let dir = tempfile::tempdir().unwrap();
    let mut open = OpenBlockFile { path: dir.path().join("f"), create: Some(8 * 4096), engine: Engine::Auto };
    assert_eq!(open.open().unwrap().len(), 8 * 4096);
    assert!(matches!(open.open().err(), Some(BlockError::Io { .. })), "created twice");
    open.create = None;
    assert_eq!(open.open().unwrap().len(), 8 * 4096);
    open.path = dir.path().join("g");
    open.create = Some(1 << 60);
    assert!(open.open().is_err());
    assert!(!open.path.exists(), "half a file stays");
}

#[test]
fn a_sync_of_several_files_covers_each_written_file_and_no_other() {
    runtime().block_on(async {
        for seed in 0..20 {
            let disks = [0, 1, 2, 3].map(|n| SimDisk::new(4 * seed + n, 4 * 4096));
            let file = joined::JoinedFile::new(disks.iter().map(SimDisk::file).collect());
            file.sync().await.unwrap();
            let untouched = disks[3].operations();
            file.write_at(3 * 4096, filled(7, 2)).await.unwrap();
            file.write_synced(8 * 4096, filled(7, 1)).await.unwrap();
            assert_eq!(disks[3].operations(), untouched);
            for (disk, offset) in disks.iter().zip([3 * 4096, 0, 0]) {
                disk.cut_power();
                assert!(disk.peek(offset, 4096) == [7; 4096], "seed {seed}");
            }
        }
    });
}

#[test]
fn several_files_grow_and_shrink_and_end_at_a_short_or_missing_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    let resize = |blocks: u64, most: u64| files::resize(&path, blocks * 4096, most * 4096).unwrap();
    let starts = || files::list(&path).unwrap().iter().map(|it| it.0 / 4096).collect::<Vec<_>>();
    let open = OpenBlockFile { path: path.clone(), create: None, engine: Engine::Pool };
    let blocks = || open.open().unwrap().len() / 4096;
    std::fs::write(dir.path().join("f.1"), b"not a part").unwrap();
    resize(6, 6);
    resize(15, 4);
    assert_eq!((starts(), blocks()), (vec![0, 6, 10, 14], 15), "a longer first file keeps its length");
    assert_eq!(files::locate(&path, 11 * 4096..15 * 4096), (dir.path().join("f.40960"), 4096..4 * 4096));
    resize(11, 4);
    resize(20, 8);
    assert_eq!((starts(), blocks()), (vec![0, 6, 10, 18], 20), "only the last file grows");
    for (left, total) in [(3, 9), (0, 6)] {
        crate::space::hold(&files::name(&path, 6 * 4096), left * 4096).unwrap();
        assert_eq!(blocks(), total);
    }
    std::fs::remove_file(files::name(&path, 6 * 4096)).unwrap();
    assert_eq!(blocks(), 6);
    files::remove(&path).unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}
