//! The deterministic part of a shard: the state machine on the shard's slots, transactions, splits and the
//! cluster version.
//!
//! The [`Host`] does no I/O beyond its store. All of its state is also in the store, and is loaded when the
//! shard opens. So the same commands in the same order produce the same store on every replica.

mod coordinator;
mod executors;
mod guard;
mod oldest_waiter;
mod participant;
mod pending;
pub(crate) mod replay;
pub(crate) mod salvage;
pub mod split;
mod stored;
#[cfg(test)]
mod tests;
pub(crate) mod version;

pub(crate) use pending::Unlocked;
#[cfg(test)]
pub(crate) use pending::pending_of;
pub use pending::{Decided, Held, Pending};
pub(crate) use stored::OfMachine;

use crate::command::{Command, Kind};
use crate::transaction::{Answer, Record, TxId};
use crate::{MetadataError, Refused};
use bytes::Bytes;
use executors::Executors;
use guard::{Denied, ForeignReads, Guard};
use map::{Machine, MapError, OrderedMap, OrderedMapMut, Overlay, WriteSet};
use oldest_waiter::OldestWaiter;
use placement::SlotTable;
use std::cell::Cell;
use std::sync::Arc;
use types::limits::COMMAND_KEYS_MAX;
use types::{Feature, ShardId, Slot};

/// Most transactions that are prepared in a shard, and most that it has decided and not forgotten.
const PREPARED_MAX: usize = 256;
const DECIDED_MAX: usize = 4096;

/// The slot that a machine's key begins with; a byte that is not there counts as zero.
#[must_use]
pub fn slot_of(key: &[u8]) -> Slot {
    let byte = |at: usize| key.get(at).copied().unwrap_or(0);
    Slot(u16::from_be_bytes([byte(0), byte(1)]))
}

/// The shards that store a machine's key: that of its slot, and then those with a copy.
pub(crate) fn holders<'a>(
    slots: &'a SlotTable,
    machine: &dyn Machine,
    key: &[u8],
) -> impl Iterator<Item = ShardId> + use<'a> {
    slots.sharers(slot_of(key)).take(if machine.is_shared(key) { usize::MAX } else { 1 })
}

/// The first and the last slot that keys of `from..to` can have; `None` for an empty range.
#[must_use]
pub fn slots_of_range(from: &[u8], to: &[u8]) -> Option<(Slot, Slot)> {
    if from >= to {
        return None;
    }
    let (first, mut last) = (slot_of(from), slot_of(to));
    // The end itself is not in the range.
    if to.len() <= 2 && last > first {
        last.0 -= 1;
    }
    Some((first, last))
}

/// Applies the commands of a shard's log to its store.
#[derive(Clone)]
pub struct Host {
    shard: ShardId,
    slots: Arc<SlotTable>,
    machine: Arc<dyn Machine>,
    pending: Arc<Pending>,
    executors: Executors,
    oldest_waiter: Option<OldestWaiter>,
    cluster_version: u32,
    /// `None` unless the shard has had a part in a split.
    split: Option<split::State>,
}

/// The parameters for loading a host from any store replica.
#[derive(Clone)]
pub(crate) struct Hosting {
    pub(crate) shard: ShardId,
    pub(crate) slots: Arc<SlotTable>,
    pub(crate) machine: Arc<dyn Machine>,
}

impl Hosting {
    pub(crate) fn over(&self, stored: &dyn OrderedMap) -> Result<Host, MetadataError> {
        Host::load(self.shard, self.slots.clone(), self.machine.clone(), stored)
    }
}

/// The outcome of a machine's command, before its writes are checked.
enum Ran {
    Did(Bytes, WriteSet),
    Denied(Denied),
}

impl Host {
    /// Loads the host of `shard` from its store.
    ///
    /// # Errors
    /// [`MetadataError`] when the store cannot be read, or has what this version does not know.
    pub fn load(
        shard: ShardId,
        slots: Arc<SlotTable>,
        machine: Arc<dyn Machine>,
        stored: &dyn OrderedMap,
    ) -> Result<Host, MetadataError> {
        let cluster_version = version::load(&*machine, stored)?;
        let pending = Pending { prepared: participant::load(stored)?, decided: coordinator::load(stored)? };
        let (executors, oldest_waiter) = (Executors::load(stored)?, OldestWaiter::load(stored)?);
        let split = split::State::read(stored)?;
        let slots = split.as_ref().map_or(slots, |it| Arc::new(SlotTable::only(shard, it.first, it.last)));
        Ok(Host {
            shard,
            slots,
            machine,
            pending: Arc::new(pending),
            executors,
            oldest_waiter,
            cluster_version,
            split,
        })
    }

    /// The transactions that have not ended.
    #[must_use]
    pub fn pending(&self) -> &Arc<Pending> {
        &self.pending
    }

    /// Applies a command: its reply, or why it changed nothing.
    ///
    /// # Errors
    /// [`MapError::Broken`] when the store cannot be read or the command does not decode, and
    /// [`MapError::Inconsistent`]: the host is as it was, and what was written to `stored` does not count.
    pub fn apply(
        &mut self,
        stored: &mut dyn OrderedMapMut,
        command: &Command,
    ) -> Result<Result<Bytes, Refused>, MapError> {
        match self.split.as_ref().and_then(split::State::first_leaving) {
            Some(leaving) if command.kind != Kind::Split => self.apply_journaled(stored, command, leaving),
            _ => self.dispatch(stored, command),
        }
    }

    /// The reply to `command` if it is not to be logged, because applying it gives `error`.
    pub(crate) fn refusal(&self, command: &Command, error: &MapError) -> Option<Bytes> {
        let reply = matches!(error, MapError::Inconsistent(_)).then(|| self.machine.refusal())??;
        match command.kind {
            Kind::Machine => Some(reply),
            // The executor logs an abort, which a delayed copy of the `Commit` cannot undo. Its next dry run then
            // meets the record.
            Kind::Record => Some(Answer::Blocked(None).encode()),
            Kind::Version | Kind::Split => None,
        }
    }

    /// See [`Machine::unconfirmed_refusal`].
    pub(crate) fn unconfirmed_refusal(&self, command: &Command) -> Option<Bytes> {
        (command.kind == Kind::Machine).then(|| self.machine.unconfirmed_refusal(&command.bytes))?
    }

    fn dispatch(
        &mut self,
        stored: &mut dyn OrderedMapMut,
        command: &Command,
    ) -> Result<Result<Bytes, Refused>, MapError> {
        match command.kind {
            Kind::Split => self.split_step(stored, &command.bytes).map(|()| Ok(Bytes::new())),
            Kind::Machine => self.machine_command(stored, &command.bytes),
            Kind::Version => self.raise_version(stored, &command.bytes).map(Ok),
            Kind::Record => {
                let record = Record::decode(&command.bytes).map_err(|e| MapError::Broken(e.to_string()))?;
                let answer = match record {
                    Record::Prepare(prepare) => self.prepare(stored, prepare, true)?,
                    Record::Commit(commit) => self.commit(stored, commit)?,
                    Record::Resolve { tx } => self.resolve(stored, tx),
                    Record::Finish { tx, commit, floor } => self.finish(stored, tx, commit, floor),
                    Record::Forget { tx, floor } => self.forget(stored, tx, floor),
                };
                Ok(Ok(answer.encode()))
            }
        }
    }

    fn machine_command(
        &self,
        stored: &mut dyn OrderedMapMut,
        command: &Bytes,
    ) -> Result<Result<Bytes, Refused>, MapError> {
        let (reply, writes) = match self.run(stored, command, None)? {
            Ran::Did(reply, writes) => (reply, writes),
            Ran::Denied(Denied::Locked(tx)) => return Ok(Err(Refused::Locked(tx))),
            Ran::Denied(_) => return Ok(Err(Refused::Elsewhere)),
        };
        if let Err(refused) = self.check_writes(&writes) {
            return Ok(Err(refused));
        }
        if writes.iter().any(|(key, _)| self.is_stored_elsewhere(key)) {
            return Ok(Err(Refused::Elsewhere));
        }
        if let Some((tx, _)) = self.barred(&writes) {
            return Ok(Err(Refused::Locked(tx)));
        }
        put_all(stored, &writes);
        Ok(Ok(reply))
    }

    /// Runs the machine, and changes nothing yet.
    fn run(
        &self,
        stored: &dyn OrderedMap,
        command: &Bytes,
        reads: Option<&ForeignReads>,
    ) -> Result<Ran, MapError> {
        let guard = Guard {
            stored: OfMachine(stored),
            pending: &self.pending,
            slots: &self.slots,
            machine: &*self.machine,
            shard: self.shard,
            reads,
            cluster_version: self.cluster_version,
            denied: Cell::new(None),
        };
        let mut writes = WriteSet::default();
        let reply = self.machine.apply(&mut Overlay::new(&guard, &mut writes), command);
        match guard.denied.get() {
            Some(denied) => Ok(Ran::Denied(denied)),
            None => Ok(Ran::Did(reply?, writes)),
        }
    }

    /// Whether the store can take `writes`, and all are of this shard.
    fn check_writes(&self, writes: &WriteSet) -> Result<(), Refused> {
        let counted = || writes.iter().filter(|(key, _)| self.machine.is_counted(key)).count();
        if writes.len() > COMMAND_KEYS_MAX && counted() > COMMAND_KEYS_MAX {
            return Err(Refused::TooManyKeys);
        }
        writes.iter().try_for_each(|(key, _)| self.check_key(key))
    }

    fn check_key(&self, key: &[u8]) -> Result<(), Refused> {
        if key.is_empty() || key.len() > stored::MACHINE_KEY_MAX {
            Err(Refused::BadKey)
        } else if !self.is_stored_here(key) {
            Err(Refused::Elsewhere)
        } else {
            Ok(())
        }
    }

    fn is_stored_here(&self, key: &[u8]) -> bool {
        holders(&self.slots, &*self.machine, key).any(|shard| shard == self.shard)
    }

    fn is_stored_elsewhere(&self, key: &[u8]) -> bool {
        holders(&self.slots, &*self.machine, key).any(|shard| shard != self.shard)
    }

    /// The transaction that one of `writes` must wait for, and the key.
    fn barred(&self, writes: &WriteSet) -> Option<(TxId, Bytes)> {
        if self.pending.prepared.is_empty() {
            return None;
        }
        let barring =
            |key| self.pending.barring(None, key).map(|held| (held.tx, Bytes::copy_from_slice(key)));
        writes.iter().find_map(|(key, _)| barring(key))
    }

    /// The transaction has ended here.
    fn end(&mut self, stored: &mut dyn OrderedMapMut, tx: TxId, floor: u64) {
        self.executors.end(stored, tx, floor);
        debug_assert!(self.executors.ended(tx).is_some(), "a late record could revive {tx}");
    }

    /// Copies on write, so that existing views keep their locks.
    fn pending_mut(&mut self) -> &mut Pending {
        Arc::make_mut(&mut self.pending)
    }
}

/// Fails if a record that differs from what a transaction has read cannot be decoded. This store may be the only one in
/// which it differs, so the answer `Stale` could make the voters diverge.
fn check_changed(machine: &dyn Machine, version: u32, key: &[u8], value: &[u8]) -> Result<(), MapError> {
    if Feature::StoreComparison.is_in(version) && machine.is_undecodable(key, value) {
        return Err(MapError::Inconsistent(
            "a record that a transaction has read cannot be decoded".to_owned(),
        ));
    }
    Ok(())
}

pub(crate) fn write(store: &mut dyn OrderedMapMut, key: &[u8], change: Option<Bytes>) {
    match change {
        Some(value) => store.put(key, value),
        None => store.delete(key),
    }
}

fn put_all(stored: &mut dyn OrderedMapMut, writes: &WriteSet) {
    for (key, change) in writes.iter() {
        write(stored, &stored::of_machine(key), change.clone());
    }
}
