//! Families of clones with quotas against a model, with background work, crashes, restores and deletion in any order.

use super::model::Tree;
use crate::frontend::quotas::{hard, settled};
use crate::frontend::rig::{Real, Rig, attr, commit, file, name, read, refused, root, unlink, write};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use bytes::Bytes;
use env::{Random, SeededRandom};
use frontend::{QuotaTarget, RemoveError};
use map::{Machine, MapError, OrderedMapMut};
use namespace::snapshots::keys::state;
use namespace::snapshots::records::State;
use namespace::{Command, Namespace, records::Record};
use sim::parts::MemoryShards;
use sim::weather::{Mishap, Weather};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, FsError, FsId, Guard, Mode, SetAttr};
use vfs::*;

const STRIPE: usize = 8192;

/// A filesystem as the model has it.
struct Member {
    top: FileId,
    live: Tree,
    taken: Vec<(String, FileId, Tree)>,
}

async fn compare(real: &Real, family: &[Member]) {
    for Member { top, live, taken } in family {
        let snapshots = taken.iter().map(|(name, top, tree)| (&name[..], *top, tree));
        for (name, at, tree) in snapshots.chain([("live", *top, live)]) {
            let found = Tree::read(real, at).await;
            let differences = found.map(|found| tree.differences(&found));
            assert_eq!(differences, Ok(BTreeSet::new()), "{name} of {top} differs from the model");
        }
        let names: Vec<_> = real.snapshots().list(top.fs).snapshots.into_iter().map(|it| it.name).collect();
        assert!(names.iter().eq(taken.iter().map(|(name, ..)| name)));
    }
}

/// Lets background work finish, and compares everything.
async fn settle(rig: &Rig, real: &Real, family: &[Member]) {
    real.write_back().flush_all().await.unwrap();
    sleep(Duration::from_secs(70)).await;
    compare(real, family).await;
    rig.audit().await;
    for member in family {
        let (mut inodes, mut used) = (0, 0);
        for ino in member.live.inodes() {
            (inodes, used) =
                (inodes + 1, used + attr(real, FileId { ino, ..member.top }).await.unwrap().used);
        }
        let usage = real.usage_of(member.top.fs).await.unwrap();
        assert_eq!((usage.inodes, usage.used), (inodes, used), "the usage of {}", member.top);
        for quota in settled(real, member.top.fs).await {
            assert_eq!(quota.used.both(), [used, inodes], "the quota of {}", member.top);
        }
    }
}

async fn remove(real: &Real, gone: Member) {
    real.removals().remove_filesystem(gone.top.fs, false, false).await.unwrap();
    for top in gone.taken.iter().map(|(_, top, _)| *top).chain([gone.top]) {
        refused(attr(real, top).await, FsError::Stale);
    }
}

async fn run(seed: u64, steps: usize) {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut rig = Rig::of_seed(seed, 4096 + 1000 * (seed as usize % 7), &weather);
    rig.options.grace = Duration::from_millis(50);
    let (mut real, _) = rig.start().await;
    let top = FileId::root(real.make_filesystem("first", &random).await.unwrap());
    let mut family = vec![Member { top, live: Tree::read(&real, top).await.unwrap(), taken: Vec::new() }];
    for step in 0..steps {
        let (count, chosen) = (family.len(), random.below(family.len() as u64) as usize);
        let Member { top, live, taken } = &mut family[chosen];
        let (top, any) = (*top, random.below(taken.len().max(1) as u64) as usize);
        match random.below(100) {
            // At first files grow, so that clones have something to inherit.
            _ if step < 60 => drop(live.change(&real, top, &random).await),
            0..6 if taken.len() < 3 => {
                let id = real
                    .snapshots()
                    .create_snapshot(top.fs, &format!("s{step}"), None, None)
                    .await
                    .unwrap()
                    .id;
                taken.push((format!("s{step}"), FileId::root(id), live.clone()));
            }
            6..12 if !taken.is_empty() && count < 4 => {
                let (snapshot, _, live) = taken[any].clone();
                match real.snapshots().clone_filesystem(top.fs, &snapshot, &format!("c{step}")).await {
                    Err(FsError::TooManyLinks) => {}
                    made => family.push(Member { top: FileId::root(made.unwrap()), live, taken: Vec::new() }),
                }
            }
            12..15 if !taken.is_empty() => {
                drop(real.snapshots().delete_snapshot(top.fs, &taken.remove(any).0).await.unwrap())
            }
            15 | 16 if count > 1 => remove(&real, family.remove(chosen)).await,
            17 | 18 => {
                real.write_back().flush_all().await.unwrap();
                // Background work loses commands and replies, and then everything crashes.
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 20));
                sleep(Duration::from_micros(random.below(20_000))).await;
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 0));
                // From now on, small writes that clones have inherited are destaged too.
                if !seed.is_multiple_of(3) {
                    rig.fold_at_once();
                    rig.options.destage_age = Duration::from_millis(40);
                }
                (real, _) = rig.start().await;
                rig.audit().await;
            }
            19 => {
                real.maintenance().compact().await.unwrap();
                sleep(Duration::from_secs(5)).await;
                compare(&real, &family).await;
            }
            20 if !taken.is_empty() => {
                real.snapshots().restore_snapshot(top.fs, &taken[any].0, false).await.unwrap();
                *live = taken[any].2.clone();
                compare(&real, &family).await;
            }
            21 | 22 if !taken.is_empty() => {
                let (name, _, old) = &taken[any];
                let diff = real
                    .snapshots()
                    .diff_snapshots(top.fs, name, None, &frontend::DiffWindow::ALL)
                    .await
                    .unwrap()
                    .0;
                old.check_diff(live, &diff, &old.inodes().collect());
            }
            23 => real
                .quotas()
                .set_quota(top.fs, QuotaTarget::Filesystem, hard(1 << 50, 1 << 30))
                .await
                .unwrap(),
            _ => drop(live.change(&real, top, &random).await),
        }
    }
    while !family.is_empty() {
        settle(&rig, &real, &family).await;
        assert_eq!(real.maintenance().audit_usage().await.unwrap().differences, 0);
        remove(&real, family.remove(random.below(family.len() as u64) as usize)).await;
    }
    sleep(Duration::from_secs(70)).await;
    rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn every_clone_equals_the_model_and_nothing_is_left() {
    for seed in 0..8 {
        println!("seed {seed}");
        run(seed, 400).await;
    }
}

/// This seed deletes a filesystem that has a snapshot, and a reflink to a stripe of another slot.
#[tokio::test(start_paused = true)]
async fn a_removal_survives_extents_whose_pieces_it_has_deleted() {
    run(18, 200).await;
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn clones_of_many_seeds() {
    run_seeds(chosen_seeds(8..1008), async |seed| {
        run(seed, 200).await;
    });
}

/// A planted bug: commands do not know that a snapshot has clones, and so move its extents in place.
struct ForgetsClones;

impl Machine for ForgetsClones {
    fn apply(&self, map: &mut dyn OrderedMapMut, bytes: &Bytes) -> Result<Bytes, MapError> {
        let command = Command::decode(bytes).unwrap();
        let key = state(command.fs, command.home());
        let (Some(value), namespace::Action::Relocate { .. }) = (map.get(&key)?, &command.action) else {
            return Namespace.apply(map, bytes);
        };
        map.put(&key, State { shared: 0, ..State::decode(&value)? }.encode());
        let reply = Namespace.apply(map, bytes);
        map.put(&key, value);
        reply
    }

    fn required_version(&self, command: &Bytes) -> Result<u32, String> {
        Namespace.required_version(command)
    }

    fn newest_version(&self) -> u32 {
        Namespace.newest_version()
    }
}

async fn destage_under_a_clone(mut rig: Rig) {
    let (real, top) = rig.start().await;
    let small = file(&real, top, "small").await;
    for at in 0..4 {
        write(&real, small, at * 2000 + 5000, &[1 + at as u8; 2000]).await.unwrap();
        commit(&real, small).await.unwrap();
    }
    let copy = FileId { fs: clone(&real, top.fs, "one", "clone").await, ..small };
    crate::frontend::rig::truncate(&real, copy, 9000).await.unwrap();
    crate::frontend::rig::truncate(&real, copy, 20_000).await.unwrap();
    let content = read(&real, copy, 0, 20_000).await;
    rig.fold_at_once();
    let (real, _) = rig.start().await;
    sleep(Duration::from_secs(10)).await;
    assert!(read(&real, copy, 0, 20_000).await == content, "the clone has changed");
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn moving_the_origins_data_leaves_a_clone_as_it_is() {
    destage_under_a_clone(Rig::new(STRIPE)).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "the clone has changed")]
async fn a_planted_bug_that_moves_inherited_data_is_found() {
    let mut rig = Rig::new(STRIPE);
    rig.shards = MemoryShards::running(Arc::new(ForgetsClones), 1, &Weather::default()).unwrap();
    destage_under_a_clone(rig).await;
}

async fn clone(real: &Real, origin: FsId, snapshot: &str, name: &str) -> FsId {
    real.snapshots().create_snapshot(origin, snapshot, None, None).await.unwrap();
    real.snapshots().clone_filesystem(origin, snapshot, name).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_deleted_origin_keeps_only_what_its_clones_inherit() {
    let mut rig = Rig::new(STRIPE);
    let (real, _) = rig.start().await;
    let random = SeededRandom::new(7);
    let top = FileId::root(real.make_filesystem("origin", &random).await.unwrap());
    let shared = file(&real, top, "shared").await;
    write(&real, shared, 0, &[1; 10 * STRIPE]).await.unwrap();
    // An unlinked file that is open is in the snapshot, and nobody has it open in the clone.
    let orphan = file(&real, top, "orphan").await;
    let opened = crate::frontend::rig::open(&real, orphan).await;
    unlink(&real, top, "orphan").await.unwrap();
    let fs = clone(&real, top.fs, "one", "clone").await;
    let stripes = rig.stripes.ids();
    crate::frontend::rig::close(&real, opened).await;
    refused(real.snapshots().clone_filesystem(top.fs, "one", "origin").await, FsError::Exists);
    refused(real.snapshots().clone_filesystem(top.fs, "two", "other").await, FsError::NotFound);
    for round in [2, 3] {
        write(&real, shared, 0, &[round; 20 * STRIPE]).await.unwrap();
        real.snapshots().create_snapshot(top.fs, &format!("later{round}"), None, None).await.unwrap();
    }
    real.removals().remove_filesystem(top.fs, false, false).await.unwrap();
    assert_eq!(
        real.removals().remove_filesystem(top.fs, false, false).await,
        Err(RemoveError::Fs(FsError::NotFound))
    );

    let (real, _) = rig.start().await;
    sleep(rig.options.grace + Duration::from_secs(70)).await;
    assert_eq!(rig.stripes.ids(), stripes);
    refused(attr(&real, shared).await, FsError::Stale);
    let mkdir = Mkdir { dir: top, name: name("new"), mode: Mode(0o755), set: SetAttr::default() };
    refused(real.mkdir(&root(), mkdir).await, FsError::Stale);
    assert!(real.filesystems().await.unwrap().iter().all(|(_, other)| *other != top.fs));
    assert!(real.snapshots().filesystems_with_stripes().await.unwrap().contains(&top.fs));
    assert_ne!(real.make_filesystem("origin", &random).await.unwrap(), top.fs);
    assert_eq!(read(&real, FileId { fs, ..shared }, 0, 1 << 20).await, vec![1; 10 * STRIPE]);
    assert_eq!(real.usage_of(fs).await.map(|it| (it.inodes, it.used)), Ok((2, 10 * STRIPE as u64)));
    rig.audit().await;
    real.removals().remove_filesystem(fs, false, false).await.unwrap();
    sleep(Duration::from_secs(70)).await;
    rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn clones_nest_up_to_their_limit_and_inherit_split_directories() {
    let mut rig = Rig::of_shards(16, STRIPE, &Weather::default());
    rig.options.split_entries = 8;
    let (real, top) = rig.start().await;
    for n in 0..40 {
        file(&real, top, &format!("f{n}")).await;
    }
    let mut fs = top.fs;
    for depth in 0..namespace::clones::DEPTH_MAX {
        fs = clone(&real, fs, "s", &format!("c{depth}")).await;
        unlink(&real, FileId::root(fs), &format!("f{depth}")).await.unwrap();
        file(&real, FileId::root(fs), &format!("g{depth}")).await;
    }
    real.snapshots().create_snapshot(fs, "s", None, None).await.unwrap();
    refused(real.snapshots().clone_filesystem(fs, "s", "deeper").await, FsError::TooManyLinks);
    let names = super::names(&real, FileId::root(fs)).await;
    assert_eq!((names.len(), names.iter().filter(|it| it.starts_with('g')).count()), (40, 16));
    assert_eq!(attr(&real, FileId::root(fs)).await.unwrap().size, 40);
    rig.audit().await;
}

#[tokio::test(start_paused = true)]
async fn a_clone_with_an_unchanged_root_says_whether_it_has_retained_objects() {
    let mut rig = Rig::new(STRIPE);
    let (real, top) = rig.start().await;
    let free = clone(&real, top.fs, "before", "free").await;
    let guard = Some(Guard { until: Guard::ALWAYS, itself: false });
    real.set_guard(&root(), SetGuard { dir: top, guard }).await.unwrap();
    let locked = clone(&real, top.fs, "after", "locked").await;
    assert_eq!(real.removals().has_retained(free).await, Ok(false));
    assert_eq!(real.removals().has_retained(locked).await, Ok(true));
}
