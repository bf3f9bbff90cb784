//! Splits a shard while it serves: the upper slots of a *parent* go to a *child*, which begins empty.
//!
//! The parent lists the leaving keys that change in a journal. The child's leader pulls [`Page`]s of the parent's keys and
//! of that journal, and logs them with its position. After the cut the parent refuses the leaving slots, and the child
//! pulls the rest before it serves. Every [`Step`] is a command, so any later leader of either shard can go on.
//!
//! Format: docs/formats/splits.md.

#[cfg(test)]
mod tests;

use super::stored::{self, OfMachine};
use super::{Held, Host, participant, slot_of, slots_of_range, write};
use crate::command::{Command, Kind};
use crate::transaction::{Write, decode, encode};
use crate::{MetadataError, Refused};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMap, OrderedMapMut, Overlay, WriteSet};
use placement::{BLOCK_SLOTS, SlotTable};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use types::Slot;
use types::limits::{COMMAND_BYTES_MAX, COMMAND_KEYS_MAX};

/// The most keys that a step deletes, and that a page takes from the journal or from the store.
const STEP_KEYS: usize = if cfg!(test) { 3 } else { COMMAND_KEYS_MAX / 2 - 1 };
/// The bytes of a page's keys and values, unless it has only one.
const PAGE_BYTES: usize = COMMAND_BYTES_MAX * 3 / 4;

/// A shard's slots, and its part in a split.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct State {
    /// Its first slot.
    pub first: Slot,
    /// Its last slot.
    pub last: Slot,
    /// The numbers of the journal's entries.
    pub journal: Range<u64>,
    /// Its part.
    pub phase: Phase,
}

/// How far a shard is in a split.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// It has the keys of its slots, and no others.
    Whole,
    /// A parent that still serves the leaving slots.
    Sending {
        /// Tells this child from one that was given up.
        attempt: u64,
        /// The first leaving slot.
        at: Slot,
    },
    /// A parent that keeps the keys beyond its last slot until the child has them.
    Cut,
    /// A parent that deletes its journal, and the stored keys from this one on.
    Purging(Bytes),
    /// A child that is not complete.
    Receiving(Cursor),
}

/// How much a child has. The default is nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// The next entry of the parent's journal.
    pub journal: u64,
    /// The next stored key.
    key: Bytes,
}

/// Whether there is more to pull after a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Rest {
    /// There is.
    More,
    /// Only what changes later.
    CaughtUp,
    /// Nothing, ever.
    Complete,
}

/// Keys of the machine with their values in one view of the parent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Page {
    writes: Vec<Write>,
    /// The position after it.
    pub next: Cursor,
    /// What follows.
    pub rest: Rest,
}

/// A command of a split. One that does not fit the shard's phase changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Starts the parent's journal.
    Begin {
        /// See [`Phase::Sending`].
        attempt: u64,
        /// The first leaving slot.
        at: Slot,
    },
    /// Deletes some of the journal's entries that the child has.
    Trim {
        /// The child's.
        attempt: u64,
        /// The first entry that it lacks.
        before: u64,
    },
    /// Makes this slot the parent's last.
    Cut(Slot),
    /// Deletes some of what the parent no longer needs. Before the cut, this gives the split up.
    Purge,
    /// Stores a page in the child, whose first and last slot these are.
    Import(Slot, Slot, Page),
}

impl Step {
    /// The command for the log.
    #[must_use]
    pub fn command(&self) -> Command {
        Command { kind: Kind::Split, bytes: encode(self) }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Step, String> {
        decode("a step of a split", bytes).map_err(|error| error.to_string())
    }
}

impl State {
    /// Reads it from a shard's store; `None` if the shard has had no part in a split.
    ///
    /// # Errors
    /// Those of the store, and [`MetadataError::Damaged`].
    pub fn read(store: &dyn OrderedMap) -> Result<Option<State>, MetadataError> {
        store.get(&stored::SPLIT)?.map(|value| decode("the state of a split", &value)).transpose()
    }

    /// The first slot whose changes go into the journal.
    pub(super) fn first_leaving(&self) -> Option<Slot> {
        match self.phase {
            Phase::Sending { at, .. } => Some(at),
            Phase::Cut => self.last.0.checked_add(1).map(Slot),
            _ => None,
        }
    }

    fn trim(&mut self, store: &mut dyn OrderedMapMut, before: u64) {
        for number in (self.journal.start..before.min(self.journal.end)).take(STEP_KEYS) {
            store.delete(&stored::journal(number));
            self.journal.start = number + 1;
        }
    }

    fn purge(&mut self, store: &mut dyn OrderedMapMut, from: Bytes) -> Result<(), MapError> {
        let mut keys = Vec::new();
        scan_from(store, &from, &mut |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            keys.len() < STEP_KEYS
        })?;
        keys.iter().for_each(|key| store.delete(key));
        self.trim(store, u64::MAX);
        let is_done = keys.is_empty() && self.journal.is_empty();
        self.phase = if is_done { Phase::Whole } else { Phase::Purging(keys.pop().unwrap_or(from)) };
        Ok(())
    }
}

/// The first stored key of a slot, or the end of all.
fn start_of(slot: Option<u16>) -> Bytes {
    slot.map_or(stored::MACHINE_END.to_vec(), |slot| stored::of_machine(&slot.to_be_bytes())).into()
}

fn scan_from(store: &dyn OrderedMap, from: &[u8], visit: &mut map::Visit<'_>) -> Result<(), MapError> {
    if from < &stored::MACHINE_END[..] { store.scan(from, &stored::MACHINE_END, visit) } else { Ok(()) }
}

/// Whether the child with the first slot `at` needs a key of its parent.
fn is_needed(machine: &dyn Machine, key: &[u8], at: Slot) -> bool {
    slot_of(key) >= at || machine.is_shared(key)
}

impl Host {
    pub(super) fn apply_journaled(
        &mut self,
        store: &mut dyn OrderedMapMut,
        command: &Command,
        leaving: Slot,
    ) -> Result<Result<Bytes, Refused>, MapError> {
        let mut writes = WriteSet::default();
        let below: &dyn OrderedMap = store;
        let reply = self.dispatch(&mut Overlay::new(below, &mut writes), command)?;
        for (key, change) in writes.iter() {
            write(store, key, change.clone());
            if let (Some(state), Some(key)) = (&mut self.split, stored::machine_key(key))
                && is_needed(&*self.machine, key, leaving)
            {
                store.put(&stored::journal(state.journal.end), Bytes::copy_from_slice(key));
                state.journal.end += 1;
                store.put(&stored::SPLIT, encode(&*state));
            }
        }
        Ok(reply)
    }

    pub(super) fn split_step(&mut self, store: &mut dyn OrderedMapMut, bytes: &[u8]) -> Result<(), MapError> {
        let step = Step::decode(bytes).map_err(MapError::Broken)?;
        let Some((first, last)) = self.slots.run_of(self.shard) else { return Ok(()) };
        let mut state =
            self.split.clone().unwrap_or(State { first, last, journal: 0..0, phase: Phase::Whole });
        match (step, state.phase.clone()) {
            (Step::Begin { attempt, at }, Phase::Whole) if first < at && at <= last => {
                state.phase = Phase::Sending { attempt, at };
            }
            (Step::Trim { attempt, before }, Phase::Sending { attempt: own, .. }) if attempt == own => {
                state.trim(store, before)
            }
            (Step::Cut(end), _) if (first..last).contains(&end) => {
                (state.last, state.phase) = (end, Phase::Cut)
            }
            (Step::Purge, Phase::Sending { .. } | Phase::Cut) => {
                state.purge(store, start_of(last.0.checked_add(1)))?
            }
            (Step::Purge, Phase::Purging(from)) => state.purge(store, from)?,
            (Step::Import(first, last, page), phase)
                if self.split.is_none() || matches!(phase, Phase::Receiving(_)) =>
            {
                for (key, change) in page.writes {
                    write(store, &stored::of_machine(&key), change);
                }
                let phase =
                    if page.rest == Rest::Complete { Phase::Whole } else { Phase::Receiving(page.next) };
                state = State { first, last, journal: 0..0, phase };
            }
            _ => return Ok(()),
        }
        store.put(&stored::SPLIT, encode(&state));
        self.slots = Arc::new(SlotTable::only(self.shard, state.first, state.last));
        self.split = Some(state);
        Ok(())
    }
}

/// A child's request for its next page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pull {
    /// Its first slot.
    pub at: Slot,
    /// Its attempt; `None` once the slot table has the child.
    pub attempt: Option<u64>,
    /// What it has.
    pub cursor: Cursor,
}

/// The writes of a page, and their size.
#[derive(Default)]
struct PageWrites {
    writes: Vec<Write>,
    bytes: usize,
}

impl PageWrites {
    /// Returns whether the write fits within `limit` bytes.
    fn add(&mut self, key: &[u8], value: Option<&[u8]>, limit: usize) -> bool {
        let bytes = self.bytes + key.len() + value.map_or(0, <[u8]>::len);
        let fits = bytes <= limit || self.writes.is_empty();
        if fits {
            self.writes.push((Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice)));
            self.bytes = bytes;
        }
        fits
    }
}

impl Pull {
    /// Reads the page from a view of the parent's store, which must be no older than that of any earlier page. Returns
    /// `None` if the parent is not ready for this child.
    ///
    /// # Errors
    /// Those of the store, and [`MetadataError::Damaged`].
    pub fn page(&self, machine: &dyn Machine, store: &dyn OrderedMap) -> Result<Option<Page>, MetadataError> {
        let Some(state) = State::read(store)? else { return Ok(None) };
        match (&state.phase, self.attempt) {
            (Phase::Sending { attempt, at }, Some(own)) if (*attempt, *at) == (own, self.at) => {}
            (Phase::Cut, None) if state.first_leaving() == Some(self.at) => {}
            // The child has been complete, and `cluster recover` has gone on with an older replica of it.
            (_, None) if state.last < self.at => {
                return Ok(Some(Page {
                    writes: Vec::new(),
                    next: self.cursor.clone(),
                    rest: Rest::Complete,
                }));
            }
            _ => return Ok(None),
        }
        let mut page = PageWrites::default();
        let key = self.add_keys(machine, store, &mut page)?;
        let mut journal = self.cursor.journal.max(state.journal.start);
        for number in (journal..state.journal.end).take(STEP_KEYS) {
            let missing = || MetadataError::Damaged(format!("the journal of a split lacks entry {number}"));
            let changed = store.get(&stored::journal(number))?.ok_or_else(missing)?;
            if !page.add(&changed, OfMachine(store).get(&changed)?.as_deref(), PAGE_BYTES) {
                break;
            }
            journal = number + 1;
        }
        let rest = if key != start_of(None) || journal < state.journal.end {
            Rest::More
        } else if state.phase != Phase::Cut
            || participant::load(store)?.values().any(|held| self.waits_for(machine, held))
        {
            Rest::CaughtUp
        } else {
            Rest::Complete
        };
        Ok(Some(Page { writes: page.writes, next: Cursor { journal, key }, rest }))
    }

    /// Adds the block's shared keys, and then the leaving ones. Returns the next stored key.
    fn add_keys(
        &self,
        machine: &dyn Machine,
        store: &dyn OrderedMap,
        page: &mut PageWrites,
    ) -> Result<Bytes, MapError> {
        let block = self.at.0 - self.at.0 % BLOCK_SLOTS;
        let (from, mut next, mut seen) =
            (self.cursor.key.clone().max(start_of(Some(block))), start_of(None), 0);
        scan_from(store, &from, &mut |stored_key, value| {
            let key = stored::machine_key(stored_key).unwrap_or_default();
            seen += 1;
            if (block + 1..self.at.0).contains(&slot_of(key).0) {
                next = start_of(Some(self.at.0));
            } else if seen > STEP_KEYS
                || (is_needed(machine, key, self.at) && !page.add(key, Some(value), PAGE_BYTES / 2))
            {
                next = Bytes::copy_from_slice(stored_key);
            } else {
                return true;
            }
            false
        })?;
        Ok(next)
    }

    /// Whether a transaction that is prepared in the parent has locked anything that the child gets.
    fn waits_for(&self, machine: &dyn Machine, held: &Held) -> bool {
        let locks = &held.locks;
        locks.reads.iter().chain(&locks.writes).any(|key| is_needed(machine, key, self.at))
            || locks
                .ranges
                .iter()
                .filter_map(|(from, to)| slots_of_range(from, to))
                .any(|(_, last)| last >= self.at)
    }
}
