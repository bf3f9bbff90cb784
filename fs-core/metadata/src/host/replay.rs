//! Replays logged commands on a salvaged store, in which some keys are *in doubt*: they may be lost or out of date.
//!
//! The log has commands, not their results. A create that fails only in the replay would leave its inode number to the
//! next create, whose file would then get the first file's writes. So a command runs unchanged only if it reads no key
//! in doubt. Otherwise all that it may have written comes into doubt, and it is skipped unless its [`map::Reach`] says
//! that it has a fixed target.

use super::{Host, stored};
use crate::command::{Command, Kind};
use crate::transaction::Record;
use bytes::Bytes;
use map::{KeyRanges, Machine, MapError, OrderedMap, Overlay, Visit, WriteSet, key_after};
use std::cell::Cell;

/// A replay in progress. It does not change the store.
pub(crate) struct Replay<'a> {
    host: Host,
    store: &'a dyn OrderedMap,
    doubt: KeyRanges,
    /// Replaces `doubt` for shared keys, which are in a slot but in no command's reach.
    shared_doubt: KeyRanges,
    /// The writes of all commands so far.
    pub(crate) changes: WriteSet,
    /// How many commands have needed a key in doubt.
    pub(crate) affected: u64,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(host: Host, store: &'a dyn OrderedMap, mut doubt: KeyRanges) -> Replay<'a> {
        if has_host_keys(&doubt) {
            // Any command may have been refused because of a lock that is lost.
            doubt.insert(&[], &stored::MACHINE_END);
        }
        Replay { host, store, shared_doubt: doubt.clone(), doubt, changes: WriteSet::default(), affected: 0 }
    }

    /// Replays the next command of the log.
    pub(crate) fn apply(&mut self, command: &Command) -> Result<(), MapError> {
        let record = (command.kind == Kind::Record).then(|| Record::decode(&command.bytes)).transpose();
        let record = record.map_err(|error| MapError::Broken(error.to_string()))?;
        let knows_locks = !has_host_keys(&self.doubt);
        if let Some(Record::Prepare(prepare)) = record {
            let mut store = Overlay::new(self.store, &mut self.changes);
            if knows_locks {
                // It carries its values, and they are committed only if its reads were valid at the time.
                self.host.prepare(&mut store, prepare, false)?;
            } else {
                self.affected += 1;
                self.host.finish(&mut store, prepare.tx, false, 0);
            }
            return Ok(());
        }
        if let Some(writes) = self.run(command, true)? {
            if knows_locks {
                for (key, _) in writes.iter() {
                    self.doubt.remove(key, &key_after(key));
                    self.shared_doubt.remove(key, &key_after(key));
                }
            }
            self.changes.merge(writes);
            return Ok(());
        }
        self.affected += 1;
        let is_contended = self.host.oldest_waiter.is_some() || !self.host.pending.prepared.is_empty();
        // A `Commit` may have changed the oldest waiter, which decides whether a later `Prepare` takes its locks.
        let (reach, may_change_locks) = match record {
            Some(Record::Commit(commit)) => (self.host.machine.reach(&commit.command), is_contended),
            None if command.kind == Kind::Machine => (self.host.machine.reach(&command.bytes), false),
            _ => (None, true),
        };
        if may_change_locks {
            self.doubt_all_from(&[]);
        }
        let Some(reach) = reach else {
            self.doubt_all_from(&stored::of_machine(&[]));
            return Ok(());
        };
        let start_of = |slot: u16| stored::of_machine(&slot.to_be_bytes());
        for slot in &reach.slots {
            let end = slot.0.checked_add(1).map_or_else(|| stored::MACHINE_END.to_vec(), start_of);
            self.doubt.insert(&start_of(slot.0), &end);
        }
        if reach.has_fixed_target
            && let Some(writes) = self.run(command, false)?
        {
            for (key, _) in writes.iter().filter(|(key, _)| stored::machine_key(key).is_some()) {
                self.doubt.insert(key, &key_after(key));
            }
            self.changes.merge(writes);
        }
        Ok(())
    }

    fn doubt_all_from(&mut self, from: &[u8]) {
        self.doubt.insert(from, &stored::MACHINE_END);
        self.shared_doubt.insert(from, &stored::MACHINE_END);
    }

    /// The writes of `command`. `None` if it meets inconsistent records, or if it `is_strict` and reads a key in doubt.
    fn run(&mut self, command: &Command, is_strict: bool) -> Result<Option<WriteSet>, MapError> {
        let (mut host, mut writes) = (self.host.clone(), WriteSet::default());
        let current = Overlay::new(self.store, &mut self.changes);
        let certain = CertainKeys {
            below: &current,
            machine: &*self.host.machine,
            doubt: &self.doubt,
            shared_doubt: &self.shared_doubt,
            has_refused: Cell::new(false),
        };
        let below: &dyn OrderedMap = if is_strict { &certain } else { &current };
        let error = host.apply(&mut Overlay::new(below, &mut writes), command).err();
        // Lost records can cause any error, which must not prevent the start.
        let is_damage = |error: &MapError| !is_strict || matches!(error, MapError::Inconsistent(_));
        if certain.has_refused.get() || error.as_ref().is_some_and(is_damage) {
            return Ok(None);
        }
        self.host = host;
        error.map_or(Ok(Some(writes)), Err)
    }
}

fn has_host_keys(keys: &KeyRanges) -> bool {
    keys.overlaps(&[], &stored::of_machine(&[]))
}

/// A store that refuses every read whose result depends on a key in doubt.
struct CertainKeys<'a> {
    below: &'a dyn OrderedMap,
    machine: &'a dyn Machine,
    doubt: &'a KeyRanges,
    shared_doubt: &'a KeyRanges,
    /// Recorded separately, since the machine might swallow the error.
    has_refused: Cell<bool>,
}

impl CertainKeys<'_> {
    fn refuse_if(&self, is_in_doubt: bool) -> Result<(), MapError> {
        if is_in_doubt {
            self.has_refused.set(true);
            return Err(MapError::Broken("a record may have been lost".to_owned()));
        }
        Ok(())
    }
}

impl OrderedMap for CertainKeys<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let is_shared = stored::machine_key(key).is_some_and(|key| self.machine.is_shared(key));
        let doubt = if is_shared { self.shared_doubt } else { self.doubt };
        self.refuse_if(doubt.contains(key))?;
        self.below.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        let mut end = to.to_vec();
        self.below.scan(from, to, &mut |key, value| {
            let goes_on = visit(key, value);
            if !goes_on {
                end = key_after(key);
            }
            goes_on
        })?;
        self.refuse_if(self.doubt.overlaps(from, &end))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        let mut start = from.to_vec();
        self.below.scan_back(from, to, &mut |key, value| {
            let goes_on = visit(key, value);
            if !goes_on {
                start = key.to_vec();
            }
            goes_on
        })?;
        self.refuse_if(self.doubt.overlaps(&start, to))
    }
}
