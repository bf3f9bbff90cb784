//! The paged index against a plain map, and with a file that fails.

use super::*;
use crate::index::tests::{Model, chunk, near};
use env::{Random, SeededRandom};
use std::os::unix::fs::FileExt;

fn filled(paging: &Paging) -> Arc<PagedIndex> {
    let (index, random) = (PagedIndex::new(Some(paging)), SeededRandom::new(1));
    for _ in 0..500 {
        index.insert(&chunk(&random, 1 << 40)).unwrap();
    }
    index.trim();
    index
}

#[test]
fn it_is_a_map_within_its_budget() {
    let directory = tempfile::tempdir().unwrap();
    for (seed, budget) in (0..6).zip([0, 30_000, usize::MAX].into_iter().cycle()) {
        let index = PagedIndex::new(Some(&Paging::new(directory.path(), budget)));
        let (random, mut model) = (SeededRandom::new(seed), Model::new());
        for removals in [1, 3, 6, 0] {
            for _ in 0..1500 {
                let key = near(&model, &random);
                assert_eq!(index.get(key), Ok(model.get(&key).cloned()));
                if random.below(6) < removals {
                    assert_eq!(index.remove(key), Ok(model.remove(&key)));
                } else {
                    let new = chunk(&random, 1 << 16);
                    assert_eq!(index.insert(&new), Ok(model.insert(new.info.key, new.clone())));
                }
                index.trim();
                assert!(index.list(key, 20).unwrap().iter().eq(model.range(key..).take(20).map(|it| it.1)));
            }
            assert_eq!(index.len(), model.len());
            assert_eq!(index.records(), model.values().map(Located::records).sum::<usize>());
            assert!(index.list(ChunkKey::FIRST, usize::MAX).unwrap().iter().eq(model.values()));
            let resident: Vec<Located> =
                index.segments.lock().resident.values().flat_map(PackedIndex::all).collect();
            assert!(records_of(&resident) * CHUNK_BYTES <= budget);
        }
        let file_bytes = index.scratch.file().map(|file| file.metadata().unwrap().len());
        assert_eq!(file_bytes.is_none(), budget == usize::MAX);
        assert!(file_bytes < Some(4 << 20), "places are reused");
    }
}

#[test]
fn a_damaged_file_is_an_error_and_not_an_absent_chunk() {
    let directory = tempfile::tempdir().unwrap();
    let index = filled(&Paging::new(directory.path(), 0));
    let some = index.list(ChunkKey::FIRST, 1).unwrap().remove(0);
    let file = index.scratch.file().unwrap();
    file.write_all_at(&vec![0xff; file.metadata().unwrap().len() as usize], 0).unwrap();
    assert!(index.get(some.info.key).is_err() && index.list(ChunkKey::FIRST, 9).is_err());
    assert!(index.insert(&some).is_err() && index.remove(some.info.key).is_err());
}

#[test]
fn what_cannot_be_written_stays_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let index = filled(&Paging::new(&directory.path().join("absent"), 0));
    assert_eq!(index.list(ChunkKey::FIRST, usize::MAX).unwrap().len(), 500);
}

#[tokio::test]
async fn a_further_drive_takes_its_part_of_the_budget() {
    let directory = tempfile::tempdir().unwrap();
    let paging = Paging::new(directory.path(), 24_000);
    let (first, second) = (filled(&paging), PagedIndex::new(Some(&paging)));
    assert!(first.is_over_budget());
    first.squeezed.notified().await;
    drop(second);
    assert!(!first.is_over_budget());
}
