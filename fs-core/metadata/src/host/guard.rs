//! The map that a command runs on: the unlocked keys of the shard's own slots, and the values from other
//! shards that a `Commit` carries. Any other read denies the command.

use super::pending::{Pending, Unlocked};
use super::{check_changed, slots_of_range};
use crate::host::{OfMachine, holders, slot_of};
use crate::transaction::{Digest, DigestKey, Foreign, TxId};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMap, Visit};
use placement::SlotTable;
use std::cell::Cell;
use types::{ShardId, Slot};

/// Why a command cannot run here and now. It is recorded separately, since the machine might swallow the
/// error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Denied {
    /// It needs a slot of another shard.
    Elsewhere(Slot),
    /// It needs what a transaction holds.
    Locked(TxId),
    /// It needs something that its executor had not read, or that is not as it was.
    Changed,
}

/// The values from other shards that a `Commit` carries.
pub(crate) struct ForeignReads {
    pub(crate) foreign: Foreign,
    pub(crate) guards: Vec<(Bytes, Digest)>,
    pub(crate) digest_key: DigestKey,
}

pub(crate) struct Guard<'a> {
    pub(crate) stored: OfMachine<'a>,
    pub(crate) pending: &'a Pending,
    pub(crate) slots: &'a SlotTable,
    pub(crate) machine: &'a dyn Machine,
    pub(crate) shard: ShardId,
    pub(crate) reads: Option<&'a ForeignReads>,
    pub(crate) cluster_version: u32,
    pub(crate) denied: Cell<Option<Denied>>,
}

impl Guard<'_> {
    fn deny(&self, why: Denied) -> MapError {
        if self.denied.get().is_none() {
            self.denied.set(Some(why));
        }
        match why {
            Denied::Elsewhere(slot) => MapError::Elsewhere(slot),
            Denied::Locked(tx) => MapError::Locked(map::Locked { shard: self.shard, holder: tx.as_u128() }),
            Denied::Changed => MapError::Broken("the transaction's read set changed".to_owned()),
        }
    }

    fn unlocked(&self) -> Unlocked<'_> {
        Unlocked { below: &self.stored, pending: self.pending, shard: self.shard, own: None }
    }

    /// Passes a result on, and records a lock conflict.
    fn noted<T>(&self, answer: Result<T, MapError>) -> Result<T, MapError> {
        if let Err(MapError::Locked(locked)) = &answer {
            self.deny(Denied::Locked(TxId::from_u128(locked.holder)));
        }
        answer
    }

    fn of_others(&self, slot: Slot) -> Result<&Foreign, MapError> {
        self.reads.map(|reads| &reads.foreign).ok_or_else(|| self.deny(Denied::Elsewhere(slot)))
    }

    fn walk(&self, from: &[u8], to: &[u8], ascending: bool, visit: &mut Visit<'_>) -> Result<(), MapError> {
        let Some((first, last)) = slots_of_range(from, to) else { return Ok(()) };
        if self.slots.shard_of_all(first, last) == Some(self.shard) {
            let unlocked = self.unlocked();
            return self.noted(match ascending {
                true => unlocked.scan(from, to, visit),
                false => unlocked.scan_back(from, to, visit),
            });
        }
        let own = self.slots.runs().any(|(a, b, shard)| shard == self.shard && a <= last && first <= b);
        if own {
            // Over the border of a shard: no machine needs that, and no transaction brings it.
            return Err(self.deny(Denied::Elsewhere(first)));
        }
        let foreign = self.of_others(first)?;
        let answer =
            if ascending { foreign.scan(from, to, visit) } else { foreign.scan_back(from, to, visit) };
        answer.map_err(|_| self.deny(Denied::Changed))
    }
}

impl OrderedMap for Guard<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let slot = slot_of(key);
        if holders(self.slots, self.machine, key).any(|shard| shard == self.shard) {
            return self.noted(self.unlocked().get(key));
        }
        self.of_others(slot)?.get(key).map_err(|_| self.deny(Denied::Changed))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(from, to, true, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(from, to, false, visit)
    }

    /// A value from another shard is valid only while its guard key is unchanged. A foreign guard is locked
    /// in its shard; a local one is compared here. If the `Commit` names no guards, all its values are
    /// locked.
    fn get_under(&self, key: &[u8], guard: &[u8]) -> Result<Option<Bytes>, MapError> {
        let here = |key: &[u8]| self.slots.shard(slot_of(key)) == self.shard;
        if let Some(reads) = self.reads
            && !reads.guards.is_empty()
            && !here(key)
            && here(guard)
        {
            let value = self.get(guard)?;
            let now = reads.digest_key.value(value.as_deref());
            let is_unchanged = reads.guards.iter().any(|(known, was)| known == guard && *was == now);
            if !is_unchanged {
                if let Some(value) = value {
                    check_changed(self.machine, self.cluster_version, guard, &value)?;
                }
                return Err(self.deny(Denied::Changed));
            }
        }
        self.get(key)
    }
}
