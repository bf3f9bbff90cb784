//! Compression, encryption, tiering and snapshots together against a model, with crashes and outages of the store.
//!
//! A crashed frontend loses its shards and drives but keeps the store, as a deposed owner does.

use super::model::Tree;
use crate::frontend::rig::{Real, Rig, clear, commit, file, read, write};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use crypto::Key;
use env::{Random, SeededRandom};
use frontend::{TierJobKind, TierPolicy};
use namespace::encoding::{Codec, WrappedKey};
use objects::{Faults, Store};
use sim::weather::{Mishap, Weather};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;
use types::FileId;

const MARK: &[u8] = b"marked content ";

struct Site {
    rig: Rig,
    store: Store,
    faults: Arc<Faults>,
    key: Key,
}

impl Site {
    async fn start(&mut self) -> (Real, FileId) {
        let (real, top) = self.rig.start().await;
        real.tier().object_stores().replace([("cold".to_owned(), self.store.clone())].into());
        real.encodings().unlock(self.key.clone());
        (real, top)
    }

    async fn keys(&self) -> Vec<String> {
        self.store.list("tier", usize::MAX).await.unwrap().into_iter().map(|(key, _)| key).collect()
    }
}

async fn run_job(real: &Real, kind: TierJobKind, top: FileId) -> frontend::TierJob {
    let id = real.tier().start_tier_job(kind, top, String::new()).unwrap().id;
    loop {
        sleep(Duration::from_millis(50)).await;
        if let Some(job) =
            real.tier().tier_jobs().into_iter().find(|job| job.id == id && job.result.is_some())
        {
            assert_eq!(job.result, Some(Ok(())));
            return job;
        }
    }
}

async fn compare(real: &Real, trees: impl Iterator<Item = (FileId, &Tree)>) {
    for (top, tree) in trees {
        assert_eq!(tree.differences(&Tree::read(real, top).await.unwrap()), BTreeSet::new(), "{top}");
    }
}

/// Returns the most bytes of files that were seen in the tier.
async fn run(seed: u64, steps: usize) -> u64 {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut rig = Rig::of_seed(seed, 4096 + 5000 * (seed as usize % 7), &weather);
    rig.fold_at_once();
    rig.options.grace = Duration::from_millis(50);
    rig.options.compaction_period = Duration::from_millis(500);
    let faults = Arc::new(Faults::default());
    let key = Key::from_bytes(&[seed as u8; 32]).unwrap();
    let mut site = Site { rig, store: Store::in_memory(faults.clone()), faults, key };
    let (mut real, top) = site.start().await;
    let wrapped = WrappedKey { id: site.key.id(), server: String::new(), wrapped: "wrapped".into() };
    let encode = move |settings: &mut namespace::encoding::Settings| {
        settings.compression = [Codec::Lz4, Codec::Zstd][seed as usize % 2];
        settings.key = Some(wrapped);
    };
    real.encodings().change_encoding(top.fs, encode).await.unwrap();
    let policy =
        TierPolicy { store: "cold".into(), age_seconds: Some(seed % 3), full_percent: 80, capacity: 1 << 40 };
    real.tier().set_tier_policy(top.fs, Some(policy)).await.unwrap();

    // The model's own data are random, and do not compress.
    let marked = file(&real, top, "marked").await;
    write(&real, marked, 0, &MARK.repeat(3000)).await.unwrap();
    commit(&real, marked).await.unwrap();
    run_job(&real, TierJobKind::Release, top).await;
    assert_eq!(read(&real, marked, 0, 1 << 20).await, MARK.repeat(3000));
    assert!(real.tier().tier_report().uploaded < 20_000, "the object is compressed");
    for key in site.keys().await {
        assert!(!site.store.get(&key, 1 << 20).await.unwrap().windows(MARK.len()).any(|bytes| bytes == MARK));
    }

    let (mut live, mut tiered) = (Tree::read(&real, top).await.unwrap(), 0);
    let mut taken: Vec<(String, FileId, Tree)> = Vec::new();
    for step in 0..steps {
        let any = random.below(taken.len().max(1) as u64) as usize;
        match random.below(100) {
            0..4 if taken.len() < 4 => {
                let name = format!("s{step}");
                let id = real.snapshots().create_snapshot(top.fs, &name, None, None).await.unwrap().id;
                taken.push((name, FileId::root(id), live.clone()));
            }
            4..7 if !taken.is_empty() => {
                drop(real.snapshots().delete_snapshot(top.fs, &taken.remove(any).0).await.unwrap())
            }
            7 if !taken.is_empty() => {
                real.snapshots().restore_snapshot(top.fs, &taken[any].0, false).await.unwrap();
                live = taken[any].2.clone();
            }
            8..11 => {
                // A release loses commands and replies, and everything crashes somewhere in it.
                real.write_back().flush_all().await.unwrap();
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 20));
                let _ = real.tier().start_tier_job(TierJobKind::Release, top, String::new());
                let longest = [20_000, 1_500_000][random.below(2) as usize];
                sleep(Duration::from_micros(random.below(longest))).await;
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 0));
                (real, _) = site.start().await;
                site.rig.audit().await;
            }
            11 | 12 => {
                let fault = [&site.faults.is_away, &site.faults.loses_replies][random.below(2) as usize];
                fault.store(true, Ordering::Relaxed);
                sleep(Duration::from_secs(4)).await;
                fault.store(false, Ordering::Relaxed);
            }
            13 => tiered = tiered.max(run_job(&real, TierJobKind::Fetch, top).await.tiered),
            14 | 15 => {
                sleep(Duration::from_secs(5)).await;
                tiered = tiered.max(run_job(&real, TierJobKind::Count, top).await.tiered);
                compare(&real, taken.iter().map(|(_, top, tree)| (*top, tree)).chain([(top, &live)])).await;
            }
            16..24 => sleep(Duration::from_millis(random.below(1500))).await,
            _ => drop(live.change(&real, top, &random).await),
        }
    }
    compare(&real, [(top, &live)].into_iter()).await;
    clear(&real, top).await;
    while let Some((name, ..)) = taken.last().cloned() {
        sleep(Duration::from_secs(15)).await;
        compare(&real, taken.iter().map(|(_, top, tree)| (*top, tree))).await;
        site.rig.audit().await;
        real.snapshots().delete_snapshot(top.fs, &name).await.unwrap();
        taken.pop();
    }
    // The audit frees the chunks that a commit without a reply has left.
    assert_eq!(real.maintenance().audit_usage().await.unwrap().differences, 0);
    sleep(Duration::from_secs(60)).await;
    site.rig.must_be_empty().await;
    assert_eq!((site.keys().await, real.tier().tier_report().damaged), (Vec::new(), Vec::new()));
    tiered
}

#[tokio::test(start_paused = true)]
async fn all_features_together_equal_the_model_and_nothing_is_left() {
    let mut tiered = 0;
    for seed in 0..6 {
        println!("seed {seed}");
        tiered += run(seed, 250).await;
    }
    assert!(tiered > 100_000, "only {tiered} bytes were in the tier");
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn tiering_of_many_seeds() {
    run_seeds(chosen_seeds(6..206), async |seed| {
        run(seed, 400).await;
    });
}
