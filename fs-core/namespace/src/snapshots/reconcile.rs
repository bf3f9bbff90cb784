//! Makes the shards agree on a filesystem again after a recovery, in which each may have lost other log entries.
//!
//! Every shard has a copy of the snapshot state, the quota state, a clone's lineage and the tier policy. A command reads only
//! the copy in its own shard, so the recovery runs [`survey`] in each shard, and logs the merged [`Findings`].

use super::queries::{changed_keys, state};
use super::records::{Snapshot, State};
use super::{catalog, keys};
use crate::inodes::{Step, Work};
use crate::outcome::Reply;
use crate::queries::accounts::{filesystems_in, used_slot};
use crate::queries::{Answer, reader};
use crate::replica::{Replication, Role};
use crate::tier::records::Policy;
use crate::{clones, quotas};
use map::OrderedMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{FsId, Slot};

/// Snapshot records that one command writes.
const RECORDS_MAX: usize = 400;

/// What one or more shards know of a filesystem.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// The newest snapshot that all shards preserve.
    pub(crate) newest: u32,
    /// The snapshots for which any shard has copies, in ascending order.
    pub(crate) copied: Vec<u32>,
    /// The lowest replication epoch.
    pub(crate) first_epoch: u64,
    /// The highest replication epoch, and whether the filesystem is writable in it.
    pub(crate) last_epoch: (u64, bool),
    /// The highest [`Replication::floor`].
    pub(crate) floor: u64,
    /// The lowest and the highest quota state: whether it is metered, and if so, whether projects are kept.
    pub(crate) projects: (Option<bool>, Option<bool>),
}

impl Findings {
    /// Adds the findings of another shard.
    pub fn merge(&mut self, other: Findings) {
        self.newest = self.newest.min(other.newest);
        other.copied.into_iter().for_each(|number| self.note_copy(number));
        self.first_epoch = self.first_epoch.min(other.first_epoch);
        self.last_epoch = self.last_epoch.max(other.last_epoch);
        self.floor = self.floor.max(other.floor);
        self.projects = (self.projects.0.min(other.projects.0), self.projects.1.max(other.projects.1));
    }

    fn note_copy(&mut self, number: u32) {
        if let Err(at) = self.copied.binary_search(&number) {
            self.copied.insert(at, number);
        }
    }
}

/// Surveys `filesystems` in the shard whose store is `map` and whose first slot is `first`. The shard of slot 0 lists the
/// filesystems itself.
///
/// # Errors
/// Those of the map.
pub fn survey(
    map: &dyn OrderedMap,
    first: Slot,
    mut filesystems: Vec<FsId>,
) -> Answer<BTreeMap<FsId, Findings>> {
    if first == Slot(0) {
        filesystems = crate::queries::inode::filesystems(map)?.iter().map(|record| record.id).collect();
    }
    let mut all = BTreeMap::new();
    for fs in filesystems {
        let State { newest, replication, .. } = state(map, fs, first)?;
        let metering = reader(map, fs).record::<quotas::records::State>(&quotas::keys::state(fs, first))?;
        let projects = metering.map(|state| state.projects);
        let findings = Findings {
            newest,
            copied: Vec::new(),
            first_epoch: replication.epoch,
            last_epoch: (replication.epoch, replication.role == Role::Writable),
            floor: replication.floor,
            projects: (projects, projects),
        };
        all.insert(fs, findings);
    }
    let mut next = Some(first);
    while let Some(slot) = next.map_or(Ok(None), |next| used_slot(map, next))? {
        for fs in filesystems_in(map, slot)? {
            let Some(findings) = all.get_mut(&fs) else { continue };
            let mut from = 0;
            while let Some(changed) = changed_keys(map, (fs, slot), from..u32::MAX, &[], 1)?.pop() {
                findings.note_copy(changed.number);
                from = changed.number + 1;
            }
        }
        next = slot.0.checked_add(1).map(Slot);
    }
    Ok(all)
}

/// Publishes in its last step, so that a survey after an interruption still finds the differences.
pub(super) fn run(work: &mut Work<'_>, findings: &Findings) -> Step<Reply> {
    let (fs, known) = (work.fs, catalog::load(work)?);
    let missed = known.kept().filter(|(number, it)| *number > findings.newest && !it.damaged);
    let missed = missed.map(|(number, it)| (number, Snapshot { damaged: true, ..it.clone() }));
    // The sweep passes the copies of a snapshot without a record on to an older snapshot.
    let deleted = Snapshot { deleted: true, ..Snapshot::new(String::new(), work.now, 0, None) };
    let is_unknown = |number: &u32| known.snapshots.binary_search_by_key(number, |it| it.0).is_err();
    let unknown = findings.copied.iter().copied().filter(is_unknown).map(|number| (number, deleted.clone()));
    let records: Vec<(u32, Snapshot)> = missed.chain(unknown).take(RECORDS_MAX).collect();
    for (number, record) in &records {
        work.put(&keys::snapshot(fs, *number), record);
    }
    if records.len() == RECORDS_MAX {
        return Ok(Reply::Drained { more: true });
    }
    let replication = reconcile_role(work, known.state.replication, findings);
    catalog::publish_with(work, |state| State { replication, ..state })?;
    if let (lowest, Some(projects)) = findings.projects
        && lowest != Some(projects)
    {
        work.put(&quotas::keys::state(fs, Slot(0)), &quotas::records::State { projects, verifying: false });
        if replication.role == Role::Writable && !known.state.retired {
            quotas::after_restore(work)?;
        }
    }
    let shared: [fn(FsId, Slot) -> Vec<u8>; 4] =
        [keys::state, quotas::keys::state, clones::keys::lineage, |fs, slot| Policy::key(slot, fs)];
    for key in shared {
        let value = work.map.get(&key(fs, Slot(0)))?;
        for slot in keys::state_slots() {
            match &value {
                Some(value) => work.map.put(&key(fs, slot), value.clone()),
                None => work.map.delete(&key(fs, slot)),
            }
        }
    }
    Ok(Reply::Drained { more: false })
}

/// A promotion that any shard knows holds. A replica whose shards are at different steps returns to the snapshot it shows.
fn reconcile_role(work: &mut Work<'_>, known: Replication, findings: &Findings) -> Replication {
    let (epoch, is_writable) = findings.last_epoch;
    if findings.first_epoch == epoch {
        return known;
    }
    crate::replica::forget_transfer(work);
    let (role, shown) = match known.role {
        _ if is_writable => (Role::Writable, 0),
        Role::Writable | Role::Closing => (known.role, 0),
        Role::Idle | Role::Rewinding | Role::Receiving => (Role::Rewinding, known.shown),
    };
    Replication { role, epoch: epoch.max(known.epoch) + 1, shown, base: shown, floor: findings.floor }
}
