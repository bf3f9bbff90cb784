//! Applies the passes of `plexus fsck --repair`, which `namespace::repair` plans.

use super::Maintenance;
use crate::owners::peers::Upkeep;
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

    /// Reads again what this owner keeps in memory of repaired filesystems.
    pub(crate) async fn follow_repair(self, filesystems: Vec<FsId>) {
        let core = self.core;
        core.ledger.mark_all();
        self.state.needs_scan.store(true, Ordering::Relaxed);
        self.state.inconsistent.lock().retain(|file, _| !filesystems.contains(&file.fs));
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
    /// A step has an unknown outcome or no space, or an owner is absent. The steps before it have been applied.
    pub async fn apply(&mut self, pass: Pass) -> Result<bool, FsError> {
        let (core, earlier) = (self.maintenance.core, std::mem::take(&mut self.lowerings));
        let (mut serial, mut has_more, mut result) = (pass.serial, false, Ok(()));
        self.changed.clear();
        for step in pass.steps {
            if step.is_lossy && !self.accepted.contains(&step.id()) {
                continue;
            }
            has_more = true;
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
