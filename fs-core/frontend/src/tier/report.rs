//! The usage and the outages of the tier, over all owners. Each owner knows the objects of its own slots.

use super::Tier;
use super::{Outage, TierPolicy, TierReport, TierUsage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::FsId;

/// One owner's part of a [`TierReport`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TierShare {
    usage: BTreeMap<FsId, TierUsage>,
    outages: BTreeMap<String, (Duration, String)>,
    damaged: Vec<(String, String)>,
    uploaded: u64,
    downloaded: u64,
    deleted: u64,
    stuck_passes: u64,
}

fn plus(mut sum: TierReport, share: &TierShare) -> TierReport {
    for (fs, usage) in &share.usage {
        *sum.usage.entry(*fs).or_default() += *usage;
    }
    for (store, outage) in &share.outages {
        let longest = sum.outages.entry(store.clone()).or_default();
        *longest = outage.clone().max(std::mem::take(longest));
    }
    // Any owner may read an object, and find it damaged.
    let new: Vec<_> = share.damaged.iter().filter(|object| !sum.damaged.contains(object)).cloned().collect();
    sum.damaged.extend(new);
    sum.uploaded += share.uploaded;
    sum.downloaded += share.downloaded;
    sum.deleted += share.deleted;
    sum
}

impl Tier<'_> {
    pub(crate) fn own_tier_share(self) -> TierShare {
        let (tier, now) = (&self.state, self.core.clock.monotonic());
        let outage =
            |(name, it): (&String, &Outage)| (name.clone(), (now.saturating_sub(it.since), it.error.clone()));
        let usage = tier.usage.lock().clone();
        let outages = tier.outages.lock().iter().map(outage).collect();
        let damaged = tier.damaged.lock().values().cloned().collect();
        TierShare {
            usage,
            outages,
            damaged,
            uploaded: tier.uploaded.load(Ordering::Relaxed),
            downloaded: tier.downloaded.load(Ordering::Relaxed),
            deleted: tier.deleted.load(Ordering::Relaxed),
            stuck_passes: tier.stuck_passes.load(Ordering::Relaxed),
        }
    }

    /// The state of the tier. Cheap to call.
    #[must_use]
    pub fn tier_report(self) -> TierReport {
        let policies = self.state.policies.read().clone();
        let own = plus(TierReport { policies, ..TierReport::default() }, &self.own_tier_share());
        self.core.peers().with_reports(own, |sum, report| plus(sum, &report.tier))
    }

    /// Over all filesystems, as of a moment ago.
    pub(crate) fn tiered_total(self) -> TierUsage {
        let mut total = TierUsage::default();
        self.tier_report().usage.into_values().for_each(|usage| total += usage);
        total
    }

    /// Bytes that a filesystem's objects may still grow by.
    pub(super) fn tier_room(self, fs: FsId, policy: &TierPolicy) -> u64 {
        let bytes = |usage: &BTreeMap<FsId, TierUsage>| usage.get(&fs).map_or(0, |usage| usage.bytes);
        let own = bytes(&self.state.usage.lock());
        policy.capacity.saturating_sub(
            self.core.peers().with_reports(own, |sum, report| sum + bytes(&report.tier.usage)),
        )
    }

    /// For each owner, the passes of its mover that could not help a writer without space.
    pub(super) fn stuck_passes(self) -> Vec<u64> {
        self.core.peers().with_reports(
            vec![self.state.stuck_passes.load(Ordering::Relaxed)],
            |mut all, report| {
                all.push(report.tier.stuck_passes);
                all
            },
        )
    }
}
