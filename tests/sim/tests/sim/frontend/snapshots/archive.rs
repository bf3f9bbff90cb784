//! Archives against the model, with crashes, lost replies, outages of the store and deletion in any order.

use super::model::Tree;
use crate::frontend::rig::{Real, Rig, attr, commit, directory, file, read, root, write};
use ::archive::Archiver;
use env::sim::SimClock;
use env::{Random, SeededRandom};
use objects::{Faults, Store, Stores};
use server::Coherent;
use sim::weather::Weather;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, FlagChange, Flags, FsId, Guard, Retention, SetAttr};
use vfs::*;

/// One run of a node.
struct Node {
    real: Real,
    archiver: Archiver,
    _held: Arc<Real>,
}

async fn start(rig: &mut Rig, stores: &Stores) -> (Node, FileId) {
    let (real, top) = rig.start().await;
    let files = Arc::new(real.clone());
    let shared = Arc::new(Coherent::new(files.clone(), std::time::Instant::now()));
    (Node { real, archiver: Archiver::start(&files, &shared, stores.clone()), _held: files }, top)
}

fn store() -> (Arc<Faults>, Store, Stores) {
    let (faults, stores) = (Arc::new(Faults::default()), Stores::default());
    let store = Store::in_memory(faults.clone());
    stores.replace([("s".to_owned(), store.clone())].into());
    (faults, store, stores)
}

async fn finish(node: &Node, fs: FsId) {
    for _ in 0..300 {
        sleep(Duration::from_secs(1)).await;
        let status = node.archiver.status(fs).await.unwrap();
        if status.is_none_or(|it| it.requested.is_empty() && it.restoring.is_none()) {
            return;
        }
    }
    panic!("{:?}", node.archiver.status(fs).await);
}

async fn begin_restore(node: &Node, (locator, key): &(String, String), name: &str) -> FileId {
    let fs = node.real.make_filesystem(name, &SeededRandom::new(3)).await.unwrap();
    let summary = node.archiver.find(locator, key, Some(name)).await.unwrap();
    node.archiver.restore(fs, locator, key, summary).await.unwrap();
    FileId::root(fs)
}

#[tokio::test(start_paused = true)]
async fn every_archived_snapshot_restores_as_the_model_and_no_object_is_left() {
    for seed in 0..6 {
        println!("seed {seed}");
        let (random, (faults, store, stores)) = (SeededRandom::new(seed), store());
        let mut rig = Rig::of_seed(seed * 5, 8192, &Weather::delaying(seed, 30));
        let (mut node, top) = start(&mut rig, &stores).await;
        let access = node.archiver.set(top.fs, Some("s".to_owned()), None).await.unwrap();
        let (mut live, mut archived) = (Tree::read(&node.real, top).await.unwrap(), Vec::new());
        for round in 0..8 {
            for _ in 0..if round == 0 { 100 } else { random.below(30) } {
                live.change(&node.real, top, &random).await;
            }
            let name = format!("s{round}");
            node.real.snapshots().create_snapshot(top.fs, &name, None, None).await.unwrap();
            node.archiver.upload(top.fs, &name).await.unwrap();
            let fault = [&faults.is_away, &faults.loses_replies][round % 2];
            fault.store(random.below(2) == 0, Ordering::Relaxed);
            sleep(Duration::from_millis(random.below(200))).await;
            if random.below(2) == 0 {
                drop(node);
                (node, _) = start(&mut rig, &stores).await;
            }
            fault.store(false, Ordering::Relaxed);
            finish(&node, top.fs).await;
            // The next upload uses the diff only if this snapshot stays.
            if round % 3 == 1 {
                node.real.snapshots().delete_snapshot(top.fs, &name).await.unwrap();
            }
            archived.push((name, live.clone()));
            if random.below(3) == 0 {
                let (name, _) = archived.remove(random.below(archived.len() as u64) as usize);
                node.archiver.delete(top.fs, &name).await.unwrap();
            }
        }
        sleep(Duration::from_secs(100)).await;

        let mut other = Rig::of_seed(seed * 3, 8192, &Weather::delaying(seed, 30));
        let (mut elsewhere, _) = start(&mut other, &stores).await;
        let listed = elsewhere.archiver.read(&access.0, &access.1).await.unwrap();
        assert!(listed.iter().map(|it| &it.name).eq(archived.iter().map(|(name, _)| name)));
        for (name, tree) in &archived {
            let restored = begin_restore(&elsewhere, &access, name).await;
            sleep(Duration::from_millis(random.below(100))).await;
            drop(elsewhere);
            (elsewhere, _) = start(&mut other, &stores).await;
            finish(&elsewhere, restored.fs).await;
            assert!(Tree::read(&elsewhere.real, restored).await.unwrap().is_copy_of(tree), "{name}");
        }
        other.audit().await;
        for (name, _) in archived {
            node.archiver.delete(top.fs, &name).await.unwrap();
        }
        sleep(Duration::from_secs(100)).await;
        assert_eq!(store.list("snapshots", 10).await, Ok(Vec::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn protected_files_come_back_protected_also_after_the_store_has_lost_the_previous_upload() {
    let (mut rig, (_, store, stores)) = (Rig::new(8192), store());
    let (node, top) = start(&mut rig, &stores).await;
    let (real, ctx) = (&node.real, &root());
    let (immutable, retained) = (file(real, top, "immutable").await, file(real, top, "retained").await);
    write(real, immutable, 0, &[1; 20_000]).await.unwrap();
    commit(real, immutable).await.unwrap();
    real.link(ctx, Link { file: immutable, dir: top, name: crate::frontend::rig::name("second") })
        .await
        .unwrap();
    let set = SetAttr { flags: Some(FlagChange::of(Flags::IMMUTABLE, true)), ..SetAttr::default() };
    real.setattr(ctx, SetAttrOf { file: immutable, open: None, set, if_ctime: None }).await.unwrap();
    let retention = Retention { until: rig.clock.now().seconds + 10_000, compliance: true, hold: true };
    real.retain(ctx, Retain { file: retained, retention, bypass: false, seen: None }).await.unwrap();
    let guard = Guard { until: Guard::ALWAYS, itself: true };
    real.set_guard(ctx, SetGuard { dir: top, guard: Some(guard) }).await.unwrap();
    let access = node.archiver.set(top.fs, Some("s".to_owned()), None).await.unwrap();
    for name in ["one", "two"] {
        for (key, _) in store.list("snapshots", 10).await.unwrap() {
            if key.contains("/packs/") {
                store.delete(&key).await.unwrap();
            }
        }
        real.snapshots().create_snapshot(top.fs, name, None, None).await.unwrap();
        node.archiver.upload(top.fs, name).await.unwrap();
        finish(&node, top.fs).await;
    }
    let restored = begin_restore(&node, &access, "two").await;
    finish(&node, restored.fs).await;
    let system = async |file| real.getsystem(ctx, GetSystem { file }).await.unwrap();
    let find = async |path| super::walk(real, ctx, restored, path).await.unwrap();
    assert_eq!(
        (system(restored).await.guard, system(find("retained").await).await.retention),
        (guard, retention)
    );
    let found = attr(real, find("second").await).await.unwrap();
    assert_eq!((found.flags.has(Flags::IMMUTABLE), found.links, found.size), (true, 2, 20_000));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_does_not_stop_the_restore_of_the_others() {
    let (mut rig, (_, store, stores)) = (Rig::new(8192), store());
    let (node, top) = start(&mut rig, &stores).await;
    let (real, mut noise) = (&node.real, vec![0; 200_000]);
    SeededRandom::new(1).fill(&mut noise);
    write(real, file(real, top, "large").await, 0, &noise).await.unwrap();
    write(real, file(real, directory(real, top, "z").await, "small").await, 0, b"intact").await.unwrap();
    let access = node.archiver.set(top.fs, Some("s".to_owned()), None).await.unwrap();
    real.snapshots().create_snapshot(top.fs, "one", None, None).await.unwrap();
    node.archiver.upload(top.fs, "one").await.unwrap();
    finish(&node, top.fs).await;
    let (key, length) = store.list("snapshots", 10).await.unwrap().into_iter().max_by_key(|it| it.1).unwrap();
    let pack = store.get(&key, length).await.unwrap();
    let mut changed = pack.to_vec();
    changed[pack.len() / 2] ^= 1;
    store.put(&key, vec![changed.into()]).await.unwrap();

    let restored = begin_restore(&node, &access, "one").await;
    sleep(Duration::from_secs(20)).await;
    let content =
        async |path| read(real, super::walk(real, &root(), restored, path).await.unwrap(), 0, 1 << 20).await;
    assert_eq!(content("z/small").await, b"intact"[..]);
    assert!(node.archiver.status(restored.fs).await.unwrap().unwrap().restoring.is_some());
    assert_eq!(attr(real, restored).await.unwrap().mode, types::Mode(0o700), "users are kept out");
    store.put(&key, vec![pack]).await.unwrap();
    finish(&node, restored.fs).await;
    assert!(content("large").await == noise);
}

#[tokio::test(start_paused = true)]
async fn a_scheduled_verification_finds_damage_when_it_is_due() {
    let (mut rig, (_, store, stores), clock) = (Rig::new(8192), store(), Arc::new(SimClock::new()));
    rig.clock = clock.clone();
    let (node, top) = start(&mut rig, &stores).await;
    let mut noise = vec![0; 200_000];
    SeededRandom::new(1).fill(&mut noise);
    write(&node.real, file(&node.real, top, "large").await, 0, &noise).await.unwrap();
    node.archiver.set(top.fs, Some("s".to_owned()), None).await.unwrap();
    node.archiver.set_verify_days(top.fs, 7).await.unwrap();
    node.real.snapshots().create_snapshot(top.fs, "one", None, None).await.unwrap();
    node.archiver.upload(top.fs, "one").await.unwrap();
    finish(&node, top.fs).await;
    let after_a_round = async |node: &Node| {
        sleep(Duration::from_secs(70)).await;
        let status = node.archiver.status(top.fs).await.unwrap().unwrap();
        (status.verify_schedule.unwrap().last.unwrap(), status.damaged)
    };
    let (first, damaged) = after_a_round(&node).await;
    assert!(damaged.is_empty());

    let (key, length) = store.list("snapshots", 10).await.unwrap().into_iter().max_by_key(|it| it.1).unwrap();
    let mut pack = store.get(&key, length).await.unwrap().to_vec();
    let middle = pack.len() / 2;
    pack[middle] ^= 1;
    store.put(&key, vec![pack.into()]).await.unwrap();
    drop(node);
    let (node, _) = start(&mut rig, &stores).await;
    clock.jump(6 * 86_400);
    assert_eq!(after_a_round(&node).await, (first, Vec::new()));
    clock.jump(86_400);
    let (second, damaged) = after_a_round(&node).await;
    assert!(second > first && damaged == ["one"], "{damaged:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_knows_it_is_a_copy_neither_deletes_nor_renews_the_claim() {
    let (mut rig, (faults, store, stores)) = (Rig::new(8192), store());
    let (node, top) = start(&mut rig, &stores).await;
    node.archiver.set(top.fs, Some("s".to_owned()), None).await.unwrap();
    for name in ["one", "two"] {
        node.real.snapshots().create_snapshot(top.fs, name, None, None).await.unwrap();
        node.archiver.upload(top.fs, name).await.unwrap();
        finish(&node, top.fs).await;
    }
    sleep(Duration::from_secs(20)).await;
    let before = store.list("", 100).await.unwrap();
    faults.is_away.store(true, Ordering::Relaxed);
    node.archiver.delete(top.fs, "one").await.unwrap();
    drop(node);
    stores.set_copy(true);
    let (node, _) = start(&mut rig, &stores).await;
    faults.is_away.store(false, Ordering::Relaxed);
    assert!(node.archiver.delete(top.fs, "two").await.is_err());
    sleep(Duration::from_secs(100)).await;
    assert_eq!(store.list("", 100).await.unwrap(), before);

    stores.set_copy(false);
    sleep(Duration::from_secs(100)).await;
    assert!(store.list("", 100).await.unwrap().len() < before.len());
    let claims = store.list("claims", 100).await.unwrap();
    sleep(Duration::from_secs(900)).await;
    let renewed = store.list("claims", 100).await.unwrap();
    assert!(renewed.len() == 2 && renewed > claims, "{renewed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_job_waits_for_the_stores_to_be_loaded() {
    let (mut rig, (faults, store, stores)) = (Rig::new(8192), store());
    let (node, top) = start(&mut rig, &stores).await;
    faults.is_away.store(true, Ordering::Relaxed);
    node.archiver.set(top.fs, Some("s".to_owned()), None).await.unwrap();
    node.real.snapshots().create_snapshot(top.fs, "one", None, None).await.unwrap();
    node.archiver.upload(top.fs, "one").await.unwrap();
    drop(node);
    let loading = Stores::default();
    let (node, _) = start(&mut rig, &loading).await;
    faults.is_away.store(false, Ordering::Relaxed);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(node.archiver.status(top.fs).await.unwrap().unwrap().error, None);
    loading.replace([("s".to_owned(), store)].into());
    sleep(Duration::from_secs(20)).await;
    assert_eq!(node.archiver.status(top.fs).await.unwrap().unwrap().snapshots.len(), 1);
}
