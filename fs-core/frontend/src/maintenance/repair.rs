//! Applies the passes of `plexus fsck --repair`, which `namespace::repair` plans.

use super::Maintenance;
use crate::owners::peers::Upkeep;
use bytes::Bytes;
use namespace::Action;
use namespace::repair::{PASSES_MAX, Pass, Patch, Step};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use tokio::sync::MutexGuard;
use types::{Cred, FsError, FsId, Time};

/// A repair ends after this many passes in a row without a change, as when clients keep changing the damaged records.
const IDLE_PASSES_MAX: usize = 3;

/// A repair in progress, on the first owner.
pub struct Repair<'a> {
    maintenance: Maintenance<'a>,
    /// A snapshot restore could bring back records that a step expects, without those that the step has counted.
    _no_restores: MutexGuard<'a, ()>,
    accepted: BTreeSet<u128>,
    /// The steps of the last pass that lower counts, each with its excess.
    lowerings: BTreeSet<(u128, Vec<u64>)>,
    passes: usize,
    idle_passes: usize,
    /// The filesystems that the last pass may have changed.
    pub changed: BTreeSet<FsId>,
    /// The steps that have been applied.
    pub done: Vec<Step>,
}

impl<'a> Maintenance<'a> {
    /// Begins a repair, for which restores and removals of filesystems wait. Of the steps that give up data, it takes
    /// only those whose ids are `accepted`.
    pub async fn begin_repair(self, accepted: BTreeSet<u128>) -> Repair<'a> {
        let removals = self.core.removals().state;
        Repair {
            maintenance: self,
            _no_restores: removals.removing.lock().await,
            accepted,
            lowerings: BTreeSet::new(),
            passes: 0,
            idle_passes: 0,
            changed: BTreeSet::new(),
            done: Vec::new(),
        }
    }

    /// The time that commands carry, for the records that a repair builds.
    #[must_use]
    pub fn now(self) -> Time {
        self.core.clock.now()
    }

    /// Whether the shards confirm these damaged values. A shard replaces a store that alone has such a value.
    async fn is_damaged_in_all_stores(self, records: Vec<(Bytes, Bytes)>) -> Result<bool, FsError> {
        let mut is_confirmed = true;
        for (key, value) in records {
            let probe = Action::Repair(Patch::probe(key, value));
            match Box::pin(self.core.propose_as(Cred::root(), FsId(0), probe)).await {
                // The second: the value is too large for any command, so no step replaces it.
                Err(FsError::Io | FsError::Invalid) => {}
                Ok(_) | Err(FsError::Busy) => is_confirmed = false,
                Err(error) => return Err(error),
            }
        }
        Ok(is_confirmed)
    }

    /// Reads again what this owner keeps in memory of repaired filesystems.
    pub(crate) async fn follow_repair(self, filesystems: Vec<FsId>) {
        let core = self.core;
        core.ledger.mark_all();
        self.state.needs_scan.store(true, Ordering::Relaxed);
        // Every filesystem needs the records of filesystem 0.
        let is_repaired = |fs: FsId| filesystems.contains(&fs) || filesystems.contains(&FsId(0));
        self.state.inconsistent.lock().retain(|file, _| !is_repaired(file.fs));
        for active in core.inodes.chosen(|state| state.orphan) {
            if filesystems.contains(&active.file.fs) {
                // Its last close would discard its dirty data.
                let _still = active.gate.write().await;
                if core.inode(active.file).await.is_ok_and(|inode| inode.links > 0) {
                    active.state.lock().orphan = false;
                }
            }
        }
        for fs in filesystems {
            if core.owners().is_first() {
                // As after a lost reply, the quotas are read again.
                drop(core.quotas().await_reply(fs));
            }
            let reloaded = if fs == FsId(0) {
                core.tier().reload_tier_policies().await
            } else {
                core.watches().overflow(fs);
                core.recycle_bins().invalidate(fs);
                core.snapshots().follow_catalogs(&[fs]).await
            };
            if let Err(error) = reloaded {
                tracing::warn!(fs = fs.0, %error, "cannot read the settings of a filesystem during its repair");
            }
        }
    }
}

impl Repair<'_> {
    /// Applies a pass that was planned in a view from after the previous call. Returns whether to plan another.
    ///
    /// # Errors
    /// A step has an unknown outcome or no space, an owner is absent, or a voter does not confirm an undecodable record. The
    /// steps before it have been applied.
    #[env::boxed]
    pub async fn apply(&mut self, pass: Pass) -> Result<bool, FsError> {
        let (core, earlier) = (self.maintenance.core, std::mem::take(&mut self.lowerings));
        let (mut serial, mut result) = (pass.serial, Ok(()));
        self.changed.clear();
        let mut steps = pass.steps;
        steps.retain(|step| !step.is_lossy || self.accepted.contains(&step.id()));
        let has_more = !steps.is_empty();
        if has_more && !self.maintenance.is_damaged_in_all_stores(pass.undecodable).await? {
            steps.clear();
        }
        for step in steps {
            if let Some(excess) = step.excess.clone() {
                let lowering = (step.id(), excess);
                let is_confirmed = earlier.contains(&lowering);
                self.lowerings.insert(lowering);
                if !is_confirmed {
                    continue;
                }
            }
            self.changed.insert(step.fs);
            let action = Action::Repair(Patch { serial, ..step.patch.clone() });
            match Box::pin(core.propose_as(Cred::root(), step.command_fs, action)).await {
                Ok(_) => {
                    tracing::warn!(step = %step.what, "metadata repaired");
                    serial = serial.wrapping_add(1);
                    self.done.push(Step { patch: Patch::default(), ..step });
                }
                Err(error @ (FsError::Uncertain | FsError::NoSpace | FsError::NotSupported)) => {
                    result = Err(error);
                    break;
                }
                Err(error) => tracing::info!(step = %step.what, %error, "repair refused; will plan it again"),
            }
        }
        if !self.changed.is_empty() {
            let repaired = Upkeep::Repaired(self.changed.iter().copied().collect());
            result = result.and(Box::pin(core.peers().on_all_owners(repaired)).await.map(drop));
        }
        self.passes += 1;
        self.idle_passes = if serial == pass.serial { self.idle_passes + 1 } else { 0 };
        // A step that lowers a count takes two passes.
        result.map(|()| has_more && self.idle_passes < IDLE_PASSES_MAX && self.passes < 2 * PASSES_MAX)
    }
}
