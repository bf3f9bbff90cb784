//! Snapshots, clones, encryption, the tier and archives with several owners, against a model and with crashes.

use super::model::Tree;
use crate::frontend::owners::{Tenure, owner_count};
use crate::frontend::rig::{Rig, attr, clear, close, directory, file, open, read, refused, write};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use ::archive::Archiver;
use crypto::Key;
use env::{Random, SeededRandom};
use frontend::{RemoveError, RestoreError, TierJobKind, TierPolicy};
use namespace::encoding::{Codec, Settings, WrappedKey};
use objects::Store;
use sim::weather::{Mishap, Weather};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, FsError};

/// A filesystem as the model has it.
struct Member {
    top: FileId,
    live: Tree,
    taken: Vec<(String, FileId, Tree)>,
}

pub(super) struct Site {
    pub(super) rig: Rig,
    owners: u16,
    pub(super) store: Store,
    key: Key,
}

impl Site {
    pub(super) fn new(rig: Rig, owners: u16) -> Site {
        Site { rig, owners, store: Store::in_memory(Arc::default()), key: Key::from_bytes(&[7; 32]).unwrap() }
    }

    pub(super) async fn start(&mut self) -> Tenure {
        let tenure = self.rig.start_owners(self.owners).await;
        self.configure(&tenure);
        tenure
    }

    /// Splits all shards, and starts at least three owners.
    pub(super) async fn split(&mut self) -> Tenure {
        self.rig.split_shards().await;
        self.owners = self.owners.max(3);
        self.start().await
    }

    /// Only the first owner gets the key.
    pub(super) fn configure(&self, tenure: &Tenure) {
        for files in &tenure.files {
            files.tier().object_stores().replace([("cold".to_owned(), self.store.clone())].into());
        }
        tenure.files[0].encodings().unlock(self.key.clone());
    }

    pub(super) async fn encrypt(&self, tenure: &Tenure, top: FileId) {
        let key = WrappedKey { id: self.key.id(), server: String::new(), wrapped: "wrapped".into() };
        let encode = |settings: &mut Settings| {
            (settings.compression, settings.key, settings.is_converting) = (Codec::Lz4, Some(key), true);
        };
        tenure.files[0].encodings().change_encoding(top.fs, encode).await.unwrap();
    }
}

async fn compare(tenure: &Tenure, family: &[Member]) {
    for Member { top, live, taken } in family {
        for (at, tree) in taken.iter().map(|(_, top, tree)| (*top, tree)).chain([(*top, live)]) {
            let differences = Tree::read(&tenure.vfs, at).await.map(|found| tree.differences(&found));
            assert_eq!(differences, Ok(BTreeSet::new()), "{at} of {top} differs from the model");
        }
    }
}

async fn run_job(tenure: &Tenure, kind: TierJobKind, top: FileId) -> frontend::TierJob {
    let id = tenure.files[0].tier().start_tier_job(kind, top, String::new()).unwrap().id;
    loop {
        sleep(Duration::from_millis(50)).await;
        let mut jobs = tenure.files[0].tier().tier_jobs().into_iter();
        if let Some(job) = jobs.find(|job| job.id == id && job.result.is_some()) {
            return job;
        }
    }
}

pub(super) fn policy(age_seconds: Option<u64>) -> Option<TierPolicy> {
    Some(TierPolicy { store: "cold".into(), age_seconds, full_percent: 80, capacity: 1 << 40 })
}

async fn run(seed: u64, steps: usize, splits: bool) {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut rig = Rig::for_owners(seed, 4096 + 1000 * (seed as usize % 7), &weather);
    rig.fold_at_once();
    (rig.options.grace, rig.options.destage_age) = (Duration::from_millis(50), Duration::from_millis(40));
    let mut site = Site::new(rig, owner_count(seed));
    let mut tenure = site.start().await;
    let top = FileId::root(tenure.files[0].make_filesystem("first", &random).await.unwrap());
    if seed % 3 != 1 {
        tenure.files[0].tier().set_tier_policy(top.fs, policy(Some(1))).await.unwrap();
    }
    let live = Tree::read(&tenure.vfs, top).await.unwrap();
    let mut family = vec![Member { top, live, taken: Vec::new() }];
    for step in 0..steps {
        if splits && step == steps / 2 {
            tenure.files[0].write_back().stripes_landed().await.unwrap();
            tenure = site.split().await;
            compare(&tenure, &family).await;
        }
        let (count, chosen) = (family.len(), random.below(family.len() as u64) as usize);
        let Member { top, live, taken } = &mut family[chosen];
        let (top, any) = (*top, random.below(taken.len().max(1) as u64) as usize);
        let first = tenure.files[0].clone();
        match random.below(100) {
            _ if step == 59 && seed % 3 != 2 => {
                site.encrypt(&tenure, top).await;
                while first
                    .encodings()
                    .all_encodings()
                    .await
                    .unwrap()
                    .iter()
                    .any(|(_, settings)| settings.is_converting)
                {
                    sleep(Duration::from_secs(1)).await;
                }
            }
            _ if step < 60 => drop(live.change(&tenure.vfs, top, &random).await),
            0..6 if taken.len() < 3 => {
                let id =
                    tenure.shared[0].create_snapshot(top.fs, &format!("s{step}"), None).await.unwrap().id;
                taken.push((format!("s{step}"), FileId::root(id), live.clone()));
            }
            6..10 if !taken.is_empty() && count < 3 => {
                let (snapshot, _, live) = taken[any].clone();
                let clone =
                    first.snapshots().clone_filesystem(top.fs, &snapshot, &format!("c{step}")).await.unwrap();
                family.push(Member { top: FileId::root(clone), live, taken: Vec::new() });
            }
            10..13 if !taken.is_empty() => {
                tenure.shared[0].delete_snapshot(top.fs, &taken.remove(any).0).await.unwrap();
            }
            13 if count > 1 => {
                first.removals().remove_filesystem(family.remove(chosen).top.fs, false, false).await.unwrap()
            }
            14 | 15 => {
                first.write_back().stripes_landed().await.unwrap();
                // Background work loses commands and replies, and then all owners crash.
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 20));
                let _ = first.tier().start_tier_job(TierJobKind::Release, top, String::new());
                sleep(Duration::from_micros(random.below(300_000))).await;
                [Mishap::Reply, Mishap::Command].into_iter().for_each(|mishap| weather.set(mishap, 0));
                tenure = site.start().await;
                site.rig.audit().await;
            }
            16 => {
                first.maintenance().compact().await.unwrap();
                sleep(Duration::from_secs(5)).await;
                compare(&tenure, &family).await;
            }
            17 if !taken.is_empty() => {
                tenure.shared[0].restore_snapshot(top.fs, &taken[any].0, false).await.unwrap();
                *live = taken[any].2.clone();
                compare(&tenure, &family).await;
            }
            18 if !taken.is_empty() => {
                let (name, _, old) = &taken[any];
                let diff = tenure.shared[0]
                    .diff_snapshots(top.fs, name, None, &frontend::DiffWindow::ALL)
                    .await
                    .unwrap()
                    .0;
                old.check_diff(live, &diff, &old.inodes().collect());
            }
            19 => assert_eq!(run_job(&tenure, TierJobKind::Fetch, top).await.result, Some(Ok(()))),
            20..24 => sleep(Duration::from_millis(random.below(1500))).await,
            choice @ 24..28 => {
                // One owner crashes during a job and the background work.
                first.write_back().stripes_landed().await.unwrap();
                let kind = if choice < 26 { TierJobKind::Release } else { TierJobKind::Fetch };
                let _ = first.tier().start_tier_job(kind, top, String::new());
                sleep(Duration::from_micros(random.below(200_000))).await;
                site.rig.restart_owner(&mut tenure, random.below(site.owners.into()) as usize).await;
                site.configure(&tenure);
                while tenure.files[0].tier().tier_jobs().iter().any(|job| job.result.is_none()) {
                    sleep(Duration::from_millis(50)).await;
                }
                site.rig.audit().await;
            }
            _ => drop(live.change(&tenure.vfs, top, &random).await),
        }
    }
    while let Some(last) = family.last() {
        sleep(Duration::from_secs(5)).await;
        compare(&tenure, &family).await;
        site.rig.audit().await;
        tenure.files[0].removals().remove_filesystem(last.top.fs, false, false).await.unwrap();
        family.pop();
    }
    // The audit frees the chunks that a commit without a reply has left.
    assert_eq!(tenure.files[0].maintenance().audit_usage().await.unwrap().differences, 0);
    sleep(Duration::from_secs(70)).await;
    // An object whose stripes have two owners is checked once an hour.
    if splits && !site.store.list("tier", usize::MAX).await.unwrap().is_empty() {
        sleep(Duration::from_secs(3600)).await;
    }
    site.rig.must_be_empty().await;
    assert_eq!(site.store.list("tier", usize::MAX).await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn all_features_equal_the_model_and_nothing_is_left() {
    for seed in [0, 2] {
        println!("seed {seed}");
        run(seed, 250, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn all_features_equal_the_model_on_split_shards() {
    run(0, 250, true).await;
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn all_features_of_many_seeds() {
    run_seeds(chosen_seeds(3..23), async |seed| {
        run(seed, 400, false).await;
        run(seed, 400, true).await;
    });
}

#[tokio::test(start_paused = true)]
async fn snapshots_restores_and_removals_see_the_files_of_other_owners() {
    let mut rig = Rig::for_owners(0, 8192, &Weather::default());
    rig.options.dirty_age = Duration::from_secs(3600);
    let tenure = rig.start_owners(3).await;
    let (vfs, first, fs) = (&tenure.vfs, &tenure.shared[0], tenure.top.fs);
    let live = file(vfs, tenure.apart().await[0], "file").await;
    write(vfs, live, 0, b"not flushed").await.unwrap();
    let old = FileId { fs: first.create_snapshot(fs, "one", None).await.unwrap().id, ..live };
    write(vfs, live, 0, b"overwritten").await.unwrap();
    assert_eq!(read(vfs, old, 0, 100).await, "not flushed");

    let opened = open(vfs, live).await;
    assert_eq!(first.restore_snapshot(fs, "one", false).await, Err(RestoreError::Open(1)));
    assert_eq!(
        tenure.files[0].removals().remove_filesystem(fs, false, false).await,
        Err(RemoveError::Open(1))
    );
    assert_eq!(read(vfs, live, 0, 100).await, "overwritten");
    close(vfs, opened).await;
    first.restore_snapshot(fs, "one", false).await.unwrap();
    assert_eq!(read(vfs, live, 0, 100).await, "not flushed");
    first.delete_snapshot(fs, "one").await.unwrap();
    refused(attr(vfs, old).await, FsError::Stale);

    write(vfs, live, 0, &[1; 50_000]).await.unwrap();
    tenure.files[0].removals().remove_filesystem(fs, false, false).await.unwrap();
    refused(attr(vfs, live).await, FsError::Stale);
    sleep(Duration::from_secs(10)).await;
    assert_eq!((tenure.files[0].write_back().reserved_for_dirty(), rig.stripes.count()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn the_tier_and_encryption_cover_the_stripes_of_all_owners() {
    const MARK: &[u8] = b"marked content ";
    let mut site = Site::new(Rig::for_owners(0, 8192, &Weather::default()), 3);
    let tenure = site.start().await;
    let (first, top, mut files) = (&tenure.files[0], tenure.top, Vec::new());
    for dir in tenure.apart().await {
        files.push(file(&tenure.vfs, dir, "file").await);
        write(&tenure.vfs, files[files.len() - 1], 0, &MARK.repeat(3000)).await.unwrap();
    }
    first.write_back().stripes_landed().await.unwrap();
    site.encrypt(&tenure, top).await;
    sleep(Duration::from_secs(20)).await;
    assert!(!first.encodings().all_encodings().await.unwrap()[0].1.is_converting);
    assert!(first.encodings().compressed().await.is_ok_and(|all| all.plain == 90_000 && all.stored < 20_000));

    first.tier().set_tier_policy(top.fs, policy(None)).await.unwrap();
    assert_eq!(run_job(&tenure, TierJobKind::Release, top).await.result, Some(Ok(())));
    assert_eq!((first.tier().tier_report().usage[&top.fs].objects, site.rig.stripes.count()), (2, 0));
    for (key, _) in site.store.list("tier", usize::MAX).await.unwrap() {
        assert!(!site.store.get(&key, 1 << 20).await.unwrap().windows(MARK.len()).any(|bytes| bytes == MARK));
    }
    assert_eq!(run_job(&tenure, TierJobKind::Fetch, top).await.moved, 90_000);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(site.store.list("tier", usize::MAX).await, Ok(Vec::new()));
    for file in files {
        assert_eq!(read(&tenure.vfs, file, 0, 1 << 20).await, MARK.repeat(3000));
    }
    clear(&tenure.vfs, top).await;
    site.rig.must_be_empty().await;
}

#[tokio::test(start_paused = true)]
async fn objects_are_read_fetched_and_written_on_split_shards() {
    let mut site = Site::new(Rig::for_owners(0, 8192, &Weather::default()), 3);
    let (tenure, mut files) = (site.start().await, Vec::new());
    let top = tenure.top;
    // So many that blocks have files in both halves.
    for number in 0..48u8 {
        let dir = directory(&tenure.vfs, top, &format!("d{number}")).await;
        let file = file(&tenure.vfs, dir, "file").await;
        write(&tenure.vfs, file, 0, &[number; 45_000]).await.unwrap();
        files.push((file, number));
    }
    tenure.files[0].write_back().stripes_landed().await.unwrap();
    tenure.files[0].tier().set_tier_policy(top.fs, policy(None)).await.unwrap();
    assert_eq!(run_job(&tenure, TierJobKind::Release, top).await.result, Some(Ok(())));
    let snapshot = tenure.shared[0].create_snapshot(top.fs, "one", None).await.unwrap().id;
    let tenure = site.split().await;
    for kind in [TierJobKind::Count, TierJobKind::Fetch, TierJobKind::Release] {
        assert_eq!(run_job(&tenure, kind, top).await.result, Some(Ok(())));
        sleep(Duration::from_secs(20)).await;
        for &(file, number) in &files {
            for fs in [top.fs, snapshot] {
                assert_eq!(read(&tenure.vfs, FileId { fs, ..file }, 0, 1 << 20).await, vec![number; 45_000]);
            }
        }
        site.rig.audit().await;
    }
    assert_eq!(site.rig.stripes.count(), 0, "all is in the tier");
}

#[tokio::test(start_paused = true)]
async fn an_archive_is_uploaded_and_restored() {
    let random = SeededRandom::new(2);
    let mut site = Site::new(Rig::for_owners(2, 8192, &Weather::delaying(2, 30)), 3);
    let tenure = site.start().await;
    let (first, top) = (Arc::new(tenure.files[0].clone()), tenure.top);
    let archiver = Archiver::start(&first, &tenure.shared[0], first.tier().object_stores().clone());
    let (locator, key) = archiver.set(top.fs, Some("cold".to_owned()), None).await.unwrap();
    let mut live = Tree::read(&tenure.vfs, top).await.unwrap();
    for _ in 0..150 {
        live.change(&tenure.vfs, top, &random).await;
    }
    tenure.shared[0].create_snapshot(top.fs, "one", None).await.unwrap();
    archiver.upload(top.fs, "one").await.unwrap();
    sleep(Duration::from_secs(30)).await;
    let copy = first.make_filesystem("copy", &random).await.unwrap();
    let summary = archiver.find(&locator, &key, Some("one")).await.unwrap();
    archiver.restore(copy, &locator, &key, summary).await.unwrap();
    sleep(Duration::from_secs(30)).await;
    assert_eq!(archiver.status(copy).await.unwrap(), None);
    assert!(Tree::read(&tenure.vfs, FileId::root(copy)).await.unwrap().is_copy_of(&live));
    site.rig.audit().await;
}
