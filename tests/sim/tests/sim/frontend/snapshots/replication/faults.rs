//! Kills and partitions on both sides during transfers, with a fail-over and a reversal in every seed.

use super::{Side, Tree, policy};
use crate::frontend::rig::Rig;
use crate::frontend::seeds::run_seeds;
use crate::replay::chosen_seeds;
use ::archive::{Keep, Link, Replicator};
use bytes::Bytes;
use env::{Random, SeededRandom};
use futures_util::future::BoxFuture;
use sim::weather::{Mishap, Weather};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;
use types::FsId;

/// A link that calls for a fault at one of its requests. Requests arrive even if their sender has given up.
struct Failing {
    copy: Replicator,
    fs: FsId,
    calls_left: AtomicU64,
    /// How late the request at the fault arrives.
    delay: Duration,
    fault: Notify,
}

impl Link for Failing {
    fn call(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        let (copy, fs, mut delay) = (self.copy.clone(), self.fs, Duration::ZERO);
        if self.calls_left.fetch_sub(1, Ordering::Relaxed) == 0 {
            self.fault.notify_one();
            delay = self.delay;
        }
        let delivery = env::spawn(async move {
            sleep(delay).await;
            copy.receive(fs, request, &Keep::default()).await
        });
        Box::pin(async move { Ok(delivery.await.unwrap()) })
    }
}

pub(super) async fn side(random: &SeededRandom) -> Side {
    let stripe_bytes = 8192 << random.below(4);
    let mut rig = Rig::for_owners(random.below(8), stripe_bytes, &Weather::delaying(random.next(), 30));
    if random.below(2) == 0 {
        rig.fold_at_once();
        (rig.options.destage_age, rig.options.compaction_period) =
            (Duration::from_millis(40), Duration::from_millis(200));
    }
    let side = Side::start(rig, if random.below(6) == 0 { 3 } else { 1 }, random).await;
    if random.below(4) == 0 {
        side.site.encrypt(&side.tenure, side.top).await;
    }
    if random.below(4) == 0 {
        side.tenure.files[0].tier().set_tier_policy(side.top.fs, policy(Some(0))).await.unwrap();
    }
    side
}

/// Kills all owners, or one.
async fn kill(side: &mut Side, random: &SeededRandom) {
    match random.below(2 * side.tenure.files.len() as u64) as usize {
        owner if owner < side.tenure.files.len() => {
            side.site.rig.restart_owner(&mut side.tenure, owner).await
        }
        _ => side.tenure = side.site.start().await,
    }
    side.site.configure(&side.tenure);
}

/// Sends until a fault.
async fn interrupt(source: &mut Side, copy: &mut Side, name: &str, random: &SeededRandom) {
    let fault = random.below(4);
    let link = Arc::new(Failing {
        copy: copy.replicator(),
        fs: copy.top.fs,
        calls_left: random.below(9).into(),
        delay: Duration::from_millis(if fault == 0 { random.below(200) } else { 0 }),
        fault: Notify::new(),
    });
    let (weather, sender) = (copy.site.rig.shards.weather().clone(), source.replicator());
    let lose = |percent: u64| {
        [Mishap::Command, Mishap::Reply, Mishap::Write].into_iter().for_each(|it| weather.set(it, percent))
    };
    let due = async {
        link.fault.notified().await;
        lose(if fault == 1 { 20 } else { 0 });
        sleep(Duration::from_millis(random.below(12))).await;
    };
    tokio::select! {
        biased;
        _ = sender.send(source.top.fs, name, link.clone(), Default::default()) => {}
        () = due => {}
    }
    lose(0);
    match fault {
        2 => kill(source, random).await,
        3 => kill(copy, random).await,
        _ => {}
    }
}

/// Returns the name of the snapshot that the copy shows, after comparing its files with it.
async fn shown(copy: &Side, taken: &BTreeMap<String, Tree>) -> String {
    let name = async || {
        let status = copy.replicator().status(copy.top.fs).await.unwrap().unwrap();
        status.shown.map(|it| it.name).unwrap_or_default()
    };
    loop {
        // A late request may switch it between two reads.
        let (before, tree) = (name().await, Tree::read(copy.vfs(), copy.top).await);
        if name().await == before {
            assert_eq!(
                taken[&before].differences(&tree.unwrap()),
                BTreeSet::new(),
                "the copy differs from {before:?}"
            );
            return before;
        }
    }
}

async fn complete(source: &Side, copy: &Side, name: &str) -> Option<String> {
    // A late offer ends the epoch of the first attempt.
    match source.send_through(name, copy, Some).await {
        Ok(sent) => return sent.base,
        Err(error) => assert!(!error.to_string().contains("not valid"), "{error}"),
    }
    sleep(Duration::from_secs(2)).await;
    source.send_through(name, copy, Some).await.unwrap().base
}

async fn run(seed: u64, splits: bool) {
    let random = &SeededRandom::new(seed);
    let (mut source, mut copy) = (side(random).await, side(random).await);
    copy.replicator().make_copy(copy.top.fs, None).await.unwrap();
    let mut live = source.tree().await;
    let mut taken = BTreeMap::from([(String::new(), live.clone())]);
    let reversal = 1 + random.below(2);
    for round in 0..4 {
        for _ in 0..if round == 0 { 20 } else { random.below(20) } {
            live.change(source.vfs(), source.top, random).await;
        }
        let name = format!("s{round}");
        source.take(&name).await;
        taken.insert(name.clone(), live.clone());
        interrupt(&mut source, &mut copy, &name, random).await;
        if splits && round == 1 {
            source.tenure = source.site.split().await;
            copy.tenure = copy.site.split().await;
        }
        shown(&copy, &taken).await;
        if round == 3 || random.below(3) > 0 {
            let base = complete(&source, &copy, &name).await;
            assert_eq!(shown(&copy, &taken).await, name);
            if let Some(base) = base.filter(|_| random.below(2) == 0) {
                source.tenure.shared[0].delete_snapshot(source.top.fs, &base).await.unwrap();
                // A late offer may have made it the base again.
                let _ = copy.tenure.shared[0].delete_snapshot(copy.top.fs, &base).await;
            }
        }
        if round == reversal {
            if random.below(3) == 0 {
                let (promoter, time) = (copy.replicator(), Duration::from_millis(random.below(30)));
                let _ = tokio::time::timeout(time, promoter.promote(copy.top.fs)).await;
                kill(&mut copy, random).await;
            }
            copy.replicator().promote(copy.top.fs).await.unwrap();
            for _ in 0..random.below(8) {
                live.change(source.vfs(), source.top, random).await;
            }
            source.replicator().make_copy(source.top.fs, Some("diverged")).await.unwrap();
            taken.insert("diverged".to_owned(), live);
            std::mem::swap(&mut source, &mut copy);
            let newest = source.tenure.files[0].snapshots().list(source.top.fs).snapshots.pop();
            live = taken[&newest.map(|it| it.name).unwrap_or_default()].clone();
            assert!(source.tree().await == live, "a promoted copy has its newest snapshot");
        }
    }
    assert!(copy.snapshot("diverged").await == taken["diverged"]);
    for side in [&source, &copy] {
        let oldest = side.tenure.files[0].snapshots().list(side.top.fs).snapshots.remove(0).name;
        assert!(side.snapshot(&oldest).await == taken[&oldest], "{oldest} has changed");
        side.site.rig.audit().await;
    }
}

#[test]
fn the_copy_always_equals_a_snapshot_of_the_source() {
    run_seeds(0..4, async |seed| run(seed, false).await);
}

#[test]
fn a_transfer_goes_on_and_is_reversed_on_split_shards() {
    run_seeds(0..2, async |seed| run(seed, true).await);
}

#[test]
#[ignore = "run by the long run feature-seeds"]
fn replication_of_many_seeds() {
    run_seeds(chosen_seeds(0..1000), async |seed| run(seed, false).await);
    run_seeds(chosen_seeds(0..200), async |seed| run(seed, true).await);
}
