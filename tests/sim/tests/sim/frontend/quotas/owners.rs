//! Quotas with several owners.

use super::{BLOCK, Change, change_quota, compare, hard, replayed, scope, settled};
use crate::frontend::owners::owner_count;
use crate::frontend::rig::{Rig, commit, directory, file, refused, unlink, write};
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use env::{Random, SeededRandom};
use frontend::{QuotaInfo, QuotaTarget, TENANT_QUOTAS};
use model::Model;
use model::quotas::{Limits, Usage};
use sim::weather::Weather;
use std::time::Duration;
use tokio::time::sleep;
use types::{FileId, FsError};

/// Returns how many changes quotas refused.
async fn against_the_model(seed: u64, splits: bool) -> usize {
    let (random, weather) = (SeededRandom::new(seed), Weather::delaying(seed, 30));
    let mut rig = Rig::for_owners(seed, 8192, &weather);
    rig.options.grace = Duration::from_millis(50);
    let mut tenure = rig.start_owners(owner_count(seed)).await;
    let (top, mut model, mut log, mut refusals) = (tenure.top, Model::new(), Vec::new(), 0);
    for step in 0..300 {
        if splits && step == 150 {
            tenure.files[0].write_back().stripes_landed().await.unwrap();
            rig.split_shards().await;
            tenure = rig.start_owners(owner_count(seed)).await;
        }
        let (first, tree) = (tenure.files[0].clone(), Usage::of(&model, model.root()).await.unwrap());
        let quotas = settled(&first, top.fs).await;
        let limit = |quota: &QuotaInfo| (scope(quota, &tree), quota.limits.both().map(|it| it.hard.unwrap()));
        let limits: Limits = quotas.iter().map(limit).collect();
        match if step < 60 { 99 } else { random.below(100) } {
            0..8 => change_quota(&first, top, &tree, &limits, &random).await,
            choice @ 8..22 => {
                first.write_back().stripes_landed().await.unwrap();
                if choice >= 20 {
                    tenure = rig.start_owners(owner_count(seed)).await;
                } else if choice >= 17 {
                    rig.restart_owner(&mut tenure, choice as usize - 17).await;
                }
                compare(&tenure.files[0], top.fs, &tree).await;
            }
            _ => {
                let change = Change::random(&tree, &random);
                let done = change.apply(&tenure.vfs, top).await;
                if change.apply(&model, model.root()).await.is_err() {
                    assert!(done.is_err(), "step {step}: {change:?}");
                    continue;
                }
                let mut refusal = tree.refusal(&Usage::of(&model, model.root()).await.unwrap(), &limits);
                let replaces =
                    matches!(&change, Change::Rename(_, to, _) if tree.paths.iter().any(|it| it.0 == *to));
                if replaces || matches!(change, Change::Remove(..)) {
                    // The space of a file may return in the background, too late for the file that replaces it.
                    refusal =
                        refusal.or(done.err().filter(|error| replaces && *error == FsError::QuotaExceeded));
                    sleep(Duration::from_millis(200)).await;
                }
                assert_eq!(done.err(), refusal, "step {step}: {change:?} under {quotas:?}");
                match refusal {
                    Some(_) => (model, refusals) = (replayed(&log).await, refusals + 1),
                    None => log.push(change),
                }
            }
        }
    }
    rig.audit().await;
    refusals
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run slow"]
async fn every_verdict_and_usage_equals_the_model() {
    let mut refusals = 0;
    for seed in [4, 6] {
        println!("seed {seed}");
        refusals += against_the_model(seed, false).await;
    }
    assert!(refusals > 2, "{refusals}");
}

#[tokio::test(start_paused = true)]
async fn verdicts_equal_the_model_on_split_shards() {
    against_the_model(4, true).await;
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn verdicts_of_many_seeds() {
    run_seeds(chosen_seeds(7..27), async |seed| {
        against_the_model(seed, false).await;
        against_the_model(seed, true).await;
    });
}

#[tokio::test(start_paused = true)]
async fn writers_at_all_owners_fill_a_quota_and_can_still_delete() {
    for seed in [0, 1, 4] {
        let mut rig = Rig::for_owners(seed, 8192, &Weather::delaying(seed, 50));
        let tenure = rig.start_owners(owner_count(seed)).await;
        let (first, top) = (&tenure.files[0], tenure.top);
        first.quotas().set_quota(top.fs, QuotaTarget::Filesystem, hard(301 * BLOCK, 1000)).await.unwrap();
        settled(first, top.fs).await;
        let (mut writers, mut files) = (tokio::task::JoinSet::new(), tenure.file_of_each().await);
        for n in files.len()..8 {
            let dir = directory(&tenure.vfs, top, &format!("d{n}")).await;
            files.push((dir, file(&tenure.vfs, dir, "f").await));
        }
        for &(_, file) in &files {
            let vfs = tenure.vfs.clone();
            writers.spawn(async move {
                let mut at = 0;
                while write(&vfs, file, at, &[1; BLOCK as usize]).await.is_ok() {
                    at += BLOCK;
                }
                refused(write(&vfs, file, at, b"x").await, FsError::QuotaExceeded);
                commit(&vfs, file).await.unwrap();
                at
            });
        }
        assert_eq!(writers.join_all().await.iter().sum::<u64>(), 301 * BLOCK, "seed {seed}");
        assert_eq!(settled(first, top.fs).await[0].used.bytes, 301 * BLOCK);

        // One writer gets all that the others have freed.
        first.quotas().set_quota(top.fs, QuotaTarget::Filesystem, hard(200 * BLOCK, 1)).await.unwrap();
        for (dir, _) in &files[1..] {
            unlink(&tenure.vfs, *dir, "f").await.unwrap();
        }
        sleep(Duration::from_secs(10)).await;
        write(&tenure.vfs, files[0].1, 0, &[2; 200 * BLOCK as usize]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenants_quota_holds_at_every_owner() {
    let mut rig = Rig::for_owners(0, 8192, &Weather::default());
    let mut tenure = rig.start_owners(3).await;
    tenure.files[0].quotas().set_tenant_quota("acme", hard(3 * BLOCK, 100)).await.unwrap();
    let fs = tenure.files[0].make_filesystem("acme:one", &SeededRandom::new(1)).await.unwrap();
    tenure.top = FileId::root(fs);
    let [one, two] = tenure.apart().await;
    let (one, two) = (file(&tenure.vfs, one, "f").await, file(&tenure.vfs, two, "f").await);
    write(&tenure.vfs, one, 0, &[1; 2 * BLOCK as usize]).await.unwrap();
    refused(write(&tenure.vfs, two, 0, &[1; 2 * BLOCK as usize]).await, FsError::QuotaExceeded);
    write(&tenure.vfs, two, 0, &[1; BLOCK as usize]).await.unwrap();
    commit(&tenure.vfs, two).await.unwrap();
    assert_eq!(settled(&tenure.files[0], TENANT_QUOTAS).await[0].used.bytes, 3 * BLOCK);
}
