//! The open owners and lock owners of one NFSv4.0 client, each with its last request (RFC 7530 section 9.1.10).

use crate::compound::FileRef;
use crate::state::StateTable;
use bytes::Bytes;
use nfs_wire::{Reply, Stateid, Status};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use types::FileId;

/// Owners without state are kept for a lease, unless there are more than this.
const IDLE_OWNERS_MAX: usize = 4096;
/// The least number of new owners between two searches for idle ones.
const SWEEP_STEP: usize = 256;

/// The two kinds of owners have separate names.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum OwnerKind {
    Open,
    Lock,
}

type OwnerName = (OwnerKind, Bytes);
/// The part of a stateid that stays the same.
type StateName = [u8; 12];

/// An owner's place in its sequence. It is locked while one of its requests runs.
pub(crate) type SharedSequence = Arc<Mutex<Sequence>>;

#[derive(Default)]
pub(crate) struct Sequence {
    pub(crate) last: Option<LastRequest>,
    pub(crate) is_confirmed: bool,
    /// The open that waits for OPEN_CONFIRM.
    pub(crate) unconfirmed: Option<(FileRef, Stateid)>,
}

/// What a replay needs.
pub(crate) struct LastRequest {
    pub(crate) seqid: u32,
    pub(crate) digest: u64,
    pub(crate) outcome: Result<Reply, Status>,
    /// The current file after it.
    pub(crate) current: Option<FileId>,
}

impl LastRequest {
    /// RFC 7530 section 9.1.3 skips 0 when the numbers wrap; Linux does not.
    pub(crate) fn precedes(&self, seqid: u32) -> bool {
        seqid == self.seqid.wrapping_add(1) || (self.seqid, seqid) == (u32::MAX, 1)
    }
}

struct Owner {
    sequence: SharedSequence,
    used: Instant,
    /// The open that it closed last.
    closed: Option<StateName>,
}

#[derive(Default)]
pub(crate) struct Owners {
    owners: HashMap<OwnerName, Owner>,
    /// The owners of closed opens, for the replay of CLOSE.
    closed: HashMap<StateName, OwnerName>,
    unconfirmed: HashSet<StateName>,
    /// The number of owners at which idle ones are dropped.
    sweep_at: usize,
}

impl Owners {
    /// The owner with this name, which is added if it is new.
    pub(crate) fn named(
        &mut self,
        table: &StateTable,
        (kind, name): (OwnerKind, &[u8]),
        now: Instant,
        lease: Duration,
    ) -> Result<SharedSequence, Status> {
        let name = (kind, Bytes::copy_from_slice(name));
        if !self.owners.contains_key(&name) {
            if !table.has_room() {
                return Err(Status::Resource);
            }
            if self.owners.len() >= self.sweep_at {
                self.sweep(table, now, lease);
            }
        }
        let new = || Owner { sequence: Arc::default(), used: now, closed: None };
        let owner = self.owners.entry(name).or_insert_with(new);
        owner.used = now;
        Ok(Arc::clone(&owner.sequence))
    }

    /// The owner of this kind that holds `stateid`, or has just closed it.
    pub(crate) fn of_stateid(
        &mut self,
        table: &StateTable,
        kind: OwnerKind,
        stateid: &Stateid,
        now: Instant,
    ) -> Option<SharedSequence> {
        let name = table.owner_of(stateid).or_else(|| self.closed.get(&stateid.other).cloned())?;
        let owner = self.owners.get_mut(&name).filter(|_| name.0 == kind)?;
        owner.used = now;
        Some(Arc::clone(&owner.sequence))
    }

    /// `stateid` is about to be closed.
    pub(crate) fn note_close(&mut self, table: &StateTable, stateid: &Stateid) {
        let Some((kind, name)) = table.owner_of(stateid) else { return };
        let name = (kind, Bytes::copy_from_slice(&name));
        let Some(owner) = self.owners.get_mut(&name) else { return };
        if let Some(earlier) = owner.closed.replace(stateid.other) {
            self.closed.remove(&earlier);
        }
        self.closed.insert(stateid.other, name);
    }

    pub(crate) fn is_unconfirmed(&self, stateid: &Stateid) -> bool {
        self.unconfirmed.contains(&stateid.other)
    }

    pub(crate) fn set_unconfirmed(&mut self, stateid: &Stateid, is_unconfirmed: bool) {
        if is_unconfirmed {
            self.unconfirmed.insert(stateid.other);
        } else {
            self.unconfirmed.remove(&stateid.other);
        }
    }

    pub(crate) fn release_lock_owner(&mut self, name: &Bytes) {
        self.owners.remove(&(OwnerKind::Lock, name.clone()));
    }

    /// Drops the owners that have no state and no running request, except the most recent.
    fn sweep(&mut self, table: &StateTable, now: Instant, lease: Duration) {
        let in_use = table.owners();
        let is_idle = |(name, owner): &(&OwnerName, &Owner)| {
            !in_use.contains(*name) && Arc::strong_count(&owner.sequence) == 1
        };
        let mut idle: Vec<_> =
            self.owners.iter().filter(is_idle).map(|(name, owner)| (owner.used, name.clone())).collect();
        idle.sort_unstable_by_key(|(used, _)| *used);
        let excess = idle.len().saturating_sub(IDLE_OWNERS_MAX);
        let expired = idle.partition_point(|(used, _)| now.saturating_duration_since(*used) > lease);
        for (_, name) in &idle[..excess.max(expired)] {
            if let Some(closed) = self.owners.remove(name).and_then(|owner| owner.closed) {
                self.closed.remove(&closed);
            }
        }
        self.sweep_at = self.owners.len() + SWEEP_STEP.max(self.owners.len() / 4);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Opened;
    use types::FsId;
    use vfs::{OpenAccess, OpenId};

    #[test]
    fn idle_owners_are_bounded_and_those_with_state_stay() {
        let (mut table, mut owners) = (StateTable::new(1, 100), Owners::default());
        let (now, lease) = (Instant::now(), Duration::from_secs(90));
        owners.named(&table, (OwnerKind::Open, b"busy"), now, lease).unwrap();
        let opened = Opened { id: OpenId(1), access: OpenAccess::default(), deny: OpenAccess::default() };
        let (stateid, _) = table.opened(&Bytes::from_static(b"busy"), FileId::root(FsId(1)), 0, opened);
        for number in 0..4 * IDLE_OWNERS_MAX {
            owners.named(&table, (OwnerKind::Open, &number.to_be_bytes()), now + lease, lease).unwrap();
        }
        assert!(owners.owners.len() < 2 * IDLE_OWNERS_MAX);
        assert!(owners.of_stateid(&table, OwnerKind::Open, &stateid, now).is_some());
        assert!(owners.of_stateid(&table, OwnerKind::Lock, &stateid, now).is_none());
    }
}
