//! The packed index against a plain map.

use super::*;
use crate::chunk::{ChunkKey, Shape};
use env::{Random, SeededRandom};
use proptest::prelude::*;
use std::collections::BTreeMap;
use types::{ChunkId, GroupId, StripeId};

pub(super) type Model = BTreeMap<ChunkKey, Located>;

/// What a drive has: files of one size and of any, few schemes, units that follow each other and others that do not.
pub(super) fn chunk(random: &SeededRandom, spread: u64) -> Located {
    let pick = |from: &[u64]| from[random.below(from.len() as u64) as usize];
    let stripe = StripeId(random.below(spread.min(1 << 16)) << 48 | random.below(spread));
    let index = pick(&[0, 0, 0, 3]) as u8;
    let key =
        ChunkKey { group: GroupId(random.below(spread.min(7)) as u16), chunk: ChunkId { stripe, index } };
    let stripe_length = pick(&[4 << 20, 16 << 10, 16 << 10, random.below(1 << 22)]) as u32;
    let (data, parity, cells) = [(1, 0, 1), (4, 2, 0x3f), (4, 2, 0x8000_001f)][random.below(3) as usize];
    let shape = Shape { data, parity, cells, stripe_length };
    let cut = stripe_length.div_ceil(u32::from(data)).div_ceil(4096) as u16;
    let blocks = if random.below(9) == 0 { 1 + random.below(256) as u16 } else { cut };
    let unit = random.below([100, 1 << 38][random.below(2) as usize]);
    // Some are split, and a few of them take more than a page.
    let most_runs = [256, 12, 3, 3].get(random.below(40) as usize).copied().unwrap_or(0u64);
    let later_run = |_| UnitRun { start: random.below(1 << 38), length: 1 + random.below(256) };
    let later_runs = (0..random.below(most_runs + 1)).map(later_run).collect();
    Located { info: ChunkInfo { key, shape, blocks }, unit, later_runs }
}

/// A key that is there, or one close to it.
pub(super) fn near(model: &Model, random: &SeededRandom) -> ChunkKey {
    let some = chunk(random, 1 << 16).info.key;
    let mut key = model.range(some..).next().or(model.first_key_value()).map_or(some, |(key, _)| *key);
    if random.below(3) == 0 {
        key.chunk.index = key.chunk.index.wrapping_add(random.below(3) as u8);
    }
    key
}

fn compare(index: &PackedIndex, model: &Model, random: &SeededRandom) {
    assert_eq!(index.len(), model.len());
    let all = index.list(ChunkKey::FIRST, usize::MAX);
    assert!(all.iter().eq(model.values()), "{all:?}\n{model:?}");
    let from = near(model, random);
    assert!(index.list(from, 9).iter().eq(model.range(from..).take(9).map(|(_, chunk)| chunk)));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 60, ..ProptestConfig::default() })]
    #[test]
    fn it_is_a_map(seed: u64, spread in prop::sample::select(vec![3u64, 200, 1 << 16, 1 << 40]), rounds in 1..6) {
        let random = SeededRandom::new(seed);
        let (mut index, mut model) = (PackedIndex::default(), Model::new());
        for round in 0..rounds {
            // It grows and shrinks, so that pages are cut and joined.
            let removals = [1, 3, 5, 6][random.below(4) as usize];
            for _ in 0..random.below(1500) {
                if random.below(6) < removals {
                    let key = near(&model, &random);
                    prop_assert_eq!(index.get(&key), model.get(&key).cloned());
                    prop_assert_eq!(index.remove(&key), model.remove(&key));
                } else {
                    let mut chunk = chunk(&random, spread);
                    if random.below(4) == 0 {
                        chunk.info.key = near(&model, &random);
                    }
                    prop_assert_eq!(index.insert(chunk.clone()), model.insert(chunk.info.key, chunk.clone()));
                    let found = index.get(&chunk.info.key);
                    prop_assert_eq!(found, Some(chunk));
                }
            }
            compare(&index, &model, &random);
            if round % 2 == 1 {
                let all: Vec<ChunkKey> = model.keys().copied().collect();
                for key in all {
                    prop_assert_eq!(index.remove(&key), model.remove(&key));
                }
                compare(&index, &model, &random);
            }
        }
    }
}

#[test]
fn a_chunk_takes_few_bytes() {
    let mut index = PackedIndex::default();
    for n in 0..10_000 {
        let key =
            ChunkKey { group: GroupId(2), chunk: ChunkId { stripe: StripeId((7 << 48) + n * 6), index: 1 } };
        let shape = Shape { data: 4, parity: 2, cells: 0x3f, stripe_length: 4 << 20 };
        index.insert(Located {
            info: ChunkInfo { key, shape, blocks: 256 },
            unit: n * 257,
            later_runs: Vec::new(),
        });
    }
    assert!(index.bytes() < 3 * 10_000, "{}", index.bytes());
}
