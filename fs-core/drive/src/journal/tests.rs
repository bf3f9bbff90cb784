//! The journal alone: long batches, many turns of the halves, cuts and rot anywhere.

use super::*;
use crate::chunk::{Incarnation, Shape, UnitRun};
use crate::index::PagedIndex;
use env::block::IoFuture;
use env::sim::SimDisk;
use env::{Random, SeededRandom};
use std::collections::BTreeMap;
use types::{ChunkId, DriveId, GroupId, StripeId};

const BYTES: u64 = 8 << 20;

type Model = BTreeMap<ChunkKey, Located>;

impl Living for Model {
    fn chunks(&self, from: ChunkKey, limit: usize) -> IoFuture<Vec<Located>> {
        let chunks: Vec<Located> = self.range(from..).take(limit).map(|(_, chunk)| chunk.clone()).collect();
        Box::pin(std::future::ready(Ok(chunks)))
    }

    fn records(&self) -> usize {
        self.values().map(Located::records).sum()
    }

    fn fences(&self) -> Vec<Record> {
        Vec::new()
    }

    fn sequence(&self) -> u64 {
        0
    }
}

fn layout() -> Superblock {
    Superblock::plan(DriveId(0), Incarnation([4; 16]), BYTES)
}

/// A put, or else a free.
type Change = (ChunkKey, Option<Located>);

/// Changes of about `count` records.
fn changes(random: &SeededRandom, count: u64) -> Vec<Change> {
    let (mut changes, mut records) = (Vec::new(), 0);
    while records < count as usize {
        let stripe = StripeId(random.below(1000));
        let key = ChunkKey { group: GroupId(0), chunk: ChunkId { stripe, index: 0 } };
        let shape = Shape { data: 1, parity: 0, cells: 1, stripe_length: 1 };
        let info = ChunkInfo { key, shape, blocks: 20 };
        let unit = random.below(1 << 38);
        let runs = if random.below(4) == 0 { random.below(21) } else { 0 };
        let later_runs = (1..=runs).map(|n| UnitRun { start: unit + 30 * n, length: 1 }).collect();
        let chunk = (random.below(3) > 0).then_some(Located { info, unit, later_runs });
        records += chunk.as_ref().map_or(1, Located::records);
        changes.push((key, chunk));
    }
    changes
}

fn records(changes: &[Change]) -> Vec<Record> {
    let mut records = Vec::new();
    for (key, chunk) in changes {
        match chunk {
            Some(chunk) => records.extend(Record::put(chunk)),
            None => records.push(Record::Free(*key)),
        }
    }
    records
}

fn apply(model: &mut Model, changes: &[Change]) {
    for (key, chunk) in changes {
        match chunk {
            Some(chunk) => model.insert(*key, chunk.clone()),
            None => model.remove(key),
        };
    }
}

fn found(index: &PagedIndex) -> Model {
    index
        .list(ChunkKey::FIRST, usize::MAX)
        .unwrap()
        .into_iter()
        .map(|chunk| (chunk.info.key, chunk))
        .collect()
}

/// Writes batches until power goes or `batches` are written; the one that was cut off comes back.
async fn history(
    journal: &mut Journal,
    model: &mut Model,
    random: &SeededRandom,
    batches: u64,
) -> Vec<Change> {
    for _ in 0..batches {
        let count = if random.below(3) == 0 { random.below(600) } else { random.below(5) };
        let batch = changes(random, count);
        if journal.append(&records(&batch), model).await.is_err() {
            return batch;
        }
        apply(model, &batch);
    }
    Vec::new()
}

async fn started(disk: &SimDisk) -> Journal {
    let mut journal = Journal::start(disk.file(), layout(), 1, 0);
    journal.turn(&Model::new()).await.unwrap();
    journal
}

#[tokio::test(start_paused = true)]
async fn cuts_leave_all_batches_and_at_most_the_begin_of_one_more() {
    for seed in 0..60 {
        let disk = SimDisk::new(seed, BYTES);
        let random = SeededRandom::new(seed);
        let mut journal = started(&disk).await;
        let mut model = Model::new();
        for session in 2..8 {
            let soon = [4, 90][random.below(2) as usize];
            disk.cut_power_at(Some(disk.operations() + 1 + random.below(soon)));
            let cut_off = history(&mut journal, &mut model, &random, 60).await;
            disk.cut_power();
            disk.power_on();
            let recovered = recover(&disk.file(), &layout(), session, None).await.unwrap();
            let found = found(&recovered.index);
            // The changes that end within the first pages. A page may end among the runs of a chunk.
            let ends = cut_off.iter().scan(0, |end, (_, chunk)| {
                *end += chunk.as_ref().map_or(1, Located::records);
                Some(*end)
            });
            let ends: Vec<usize> = ends.collect();
            let within = |count: u64| ends.partition_point(|end| *end <= count as usize * RECORDS_PER_PAGE);
            let matches = (0..=pages(records(&cut_off).len())).map(within).find(|&n| {
                let mut possible = model.clone();
                apply(&mut possible, &cut_off[..n]);
                possible == found
            });
            let Some(kept) = matches else { panic!("seed {seed} session {session}: a state that never was") };
            apply(&mut model, &cut_off[..kept]);
            journal = recovered.journal;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn rot_is_noticed_or_harmless() {
    let (mut noticed, mut harmless) = (0, 0);
    for seed in 0..150 {
        let disk = SimDisk::new(seed, BYTES);
        let random = SeededRandom::new(seed);
        let mut journal = started(&disk).await;
        let mut model = Model::new();
        history(&mut journal, &mut model, &random, 40 + random.below(60)).await;
        journal.append_clean(&model).await.unwrap();
        // The first page of either half is as likely as all the others.
        let layout = layout();
        let page = match random.below(4) {
            half @ 0..2 => layout.journal_at(half as usize),
            _ => layout.journal_at(0) + random.below(2 * layout.journal_units),
        };
        disk.flip_bit(page * 4096 + random.below(4096), 3);
        match recover(&disk.file(), &layout, 9, None).await {
            Ok(recovered) => {
                assert!(
                    found(&recovered.index) == model,
                    "seed {seed} page {page}: a state that is not the last"
                );
                harmless += 1;
            }
            Err(error) => {
                assert!(matches!(error, RecoverError::Damaged { .. }), "seed {seed}: {error}");
                noticed += 1;
            }
        }
    }
    assert!(noticed > 10 && harmless > 10, "{noticed} {harmless}");
}
