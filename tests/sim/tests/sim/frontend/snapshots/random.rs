//! Snapshots against a model, with background work, crashes, restores and deletion in any order.

use super::model::Tree;
use crate::frontend::rig::{Real, Rig, clear};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use bytes::Bytes;
use env::{Random, SeededRandom};
use frontend::{DiffWindow, PathChange};
use map::{Machine, MapError, OrderedMapMut};
use namespace::snapshots::SnapshotAction;
use namespace::{Action, Command, Namespace};
use sim::parts::MemoryShards;
use sim::weather::{Mishap, Weather};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, InodeId};

/// A snapshot as the model has it.
struct Taken {
    name: String,
    top: FileId,
    tree: Tree,
    /// The inodes that may have changed since.
    touched: BTreeSet<InodeId>,
}

async fn compare(real: &Real, top: FileId, live: &Tree, taken: &[Taken]) {
    for (name, top, tree) in
        taken.iter().map(|it| (&it.name[..], it.top, &it.tree)).chain([("live", top, live)])
    {
        let found =
            Tree::read(real, top).await.unwrap_or_else(|error| panic!("{name} is unreadable: {error}"));
        assert_eq!(tree.differences(&found), BTreeSet::new(), "{name} differs from the model");
    }
    let names: Vec<_> = real.snapshots().list(top.fs).snapshots.into_iter().map(|it| it.name).collect();
    assert!(names.iter().eq(taken.iter().map(|it| &it.name)));
}

/// Crashes some time into a restore. Returns whether the restore was acknowledged.
async fn crash_in_restore(
    rig: &mut Rig,
    real: &mut Real,
    top: FileId,
    of: &Taken,
    random: &SeededRandom,
) -> bool {
    let (restorer, name) = (real.clone(), of.name.clone());
    let restoring =
        tokio::spawn(async move { restorer.snapshots().restore_snapshot(top.fs, &name, false).await });
    sleep(Duration::from_millis(995 + random.below(40))).await;
    let is_acknowledged = restoring.is_finished() && restoring.await.unwrap().is_ok();
    (*real, _) = rig.start().await;
    sleep(Duration::from_secs(5)).await;
    is_acknowledged
}

async fn run(seed: u64, steps: usize, machine: Option<Arc<dyn Machine>>) {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut rig = Rig::of_seed(seed, 4096 + 1000 * (seed as usize % 7), &weather);
    if let Some(machine) = machine {
        rig.shards = MemoryShards::running(machine, 2, &weather).unwrap();
    }
    rig.options.grace = Duration::from_millis(50);
    if !seed.is_multiple_of(3) {
        rig.fold_at_once();
        rig.options.destage_age = Duration::from_millis(40);
        rig.options.compaction_period = Duration::from_millis(200);
    }
    let (mut real, top) = rig.start().await;
    let (mut live, mut taken) = (Tree::read(&real, top).await.unwrap(), Vec::<Taken>::new());
    for step in 0..steps {
        let any = random.below(taken.len().max(1) as u64) as usize;
        let mut touched = Vec::new();
        match random.below(100) {
            0..6 if taken.len() < 6 => {
                let name = format!("s{step}");
                let id = real.snapshots().create_snapshot(top.fs, &name, None, None).await.unwrap().id;
                taken.push(Taken {
                    name,
                    top: FileId::root(id),
                    tree: live.clone(),
                    touched: BTreeSet::new(),
                });
            }
            6..10 if !taken.is_empty() => {
                drop(real.snapshots().delete_snapshot(top.fs, &taken.remove(any).name).await.unwrap())
            }
            10 | 11 => {
                real.write_back().flush_all().await.unwrap();
                // Background work loses commands and replies, and then everything crashes.
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 20));
                sleep(Duration::from_micros(random.below(20_000))).await;
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 0));
                (real, _) = rig.start().await;
                rig.audit().await;
            }
            12 => {
                real.maintenance().compact().await.unwrap();
                sleep(Duration::from_secs(5)).await;
                compare(&real, top, &live, &taken).await;
            }
            13 if !taken.is_empty() => {
                real.snapshots().restore_snapshot(top.fs, &taken[any].name, false).await.unwrap();
                touched.extend(live.inodes().chain(taken[any].tree.inodes()));
                live = taken[any].tree.clone();
                compare(&real, top, &live, &taken).await;
            }
            14 if !taken.is_empty() => {
                real.write_back().flush_all().await.unwrap();
                let is_acknowledged = crash_in_restore(&mut rig, &mut real, top, &taken[any], &random).await;
                touched.extend(live.inodes().chain(taken[any].tree.inodes()));
                if is_acknowledged || Tree::read(&real, top).await.unwrap() != live {
                    live = taken[any].tree.clone();
                }
                compare(&real, top, &live, &taken).await;
                rig.audit().await;
            }
            15..18 if !taken.is_empty() => {
                let (old, new) = (&taken[any], taken.get(any + random.below(3) as usize));
                let (to, mut diff, mut more) = (new.map(|new| &new.name[..]), Vec::<PathChange>::new(), true);
                while more {
                    let after = diff.last().map(|last| last.path.clone()).unwrap_or_default();
                    let window = DiffWindow { after, bytes: step * 2 };
                    let page;
                    (page, more) =
                        real.snapshots().diff_snapshots(top.fs, &old.name, to, &window).await.unwrap();
                    diff.extend(page);
                }
                assert!(diff.is_sorted_by(|one, next| one < next));
                old.tree.check_diff(new.map_or(&live, |new| &new.tree), &diff, &old.touched);
            }
            _ => touched = live.change(&real, top, &random).await,
        }
        taken.iter_mut().for_each(|it| it.touched.extend(&touched));
    }
    // The snapshots outlive the files, and each outlives the deletion of any other.
    clear(&real, top).await;
    let live = Tree::read(&real, top).await.unwrap();
    while !taken.is_empty() {
        sleep(Duration::from_secs(5)).await;
        compare(&real, top, &live, &taken).await;
        rig.audit().await;
        let gone = taken.remove(random.below(taken.len() as u64) as usize);
        real.snapshots().delete_snapshot(top.fs, &gone.name).await.unwrap();
    }
    assert_eq!(real.maintenance().audit_usage().await.unwrap().differences, 0);
    rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn every_snapshot_equals_the_model_and_nothing_is_left() {
    for seed in 0..16 {
        println!("seed {seed}");
        run(seed, 300, None).await;
    }
}

/// In this seed, background work rewrites the extents and the inode of a file after a snapshot.
#[tokio::test(start_paused = true)]
async fn a_diff_leaves_out_what_only_background_work_has_changed() {
    run(22, 400, None).await;
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn snapshots_of_many_seeds() {
    run_seeds(chosen_seeds(16..1016), async |seed| {
        run(seed, 400, None).await;
    });
}

/// A planted bug: a sweep forgets the older snapshots, and so frees stripes that they need.
struct ForgetsOlder;

impl Machine for ForgetsOlder {
    fn apply(&self, map: &mut dyn OrderedMapMut, bytes: &Bytes) -> Result<Bytes, MapError> {
        let mut command = Command::decode(bytes).unwrap();
        if let Action::Snapshot(SnapshotAction::Sweep { older, .. }) = &mut command.action {
            *older = 0;
        }
        Namespace.apply(map, &command.encode().unwrap())
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        Namespace.required_version(command)
    }

    fn newest_version(&self) -> u32 {
        Namespace.newest_version()
    }
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "differs from the model")]
async fn a_planted_bug_that_frees_a_snapshots_stripes_is_found() {
    for seed in 0..4 {
        run(seed, 300, Some(Arc::new(ForgetsOlder))).await;
    }
}
