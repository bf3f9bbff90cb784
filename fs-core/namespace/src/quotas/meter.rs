//! Turns the changes of inodes into changes of usage.
//!
//! A write hook notes what each inode was charged before the command's first write to it. When the command has
//! run, the differences go to the usage records of the inodes' slots. So every command is covered, and usage
//! changes in the same log entry as the inode.
//!
//! The invariant: a slot's usage is the sum of its [`StreamCharge`] records, and of its other inodes that are
//! [`Counted`].

use super::records::{Amount, Counted, Owner, Owners, State, StreamCharge, Target, Usage};
use super::{Note, keys};
use crate::hooked::WriteHook;
use crate::inodes::{Reader, Work};
use crate::keys::{self as live, kind};
use crate::queries::stream;
use crate::records::{Inode, Record};
use map::{MapError, OrderedMap, OrderedMapMut};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use types::{FileKind, FsId, InodeId, Slot};

/// The part of an inode that usage depends on.
#[derive(Clone, Copy)]
pub(super) struct Charge {
    pub(super) owners: Owners,
    bytes: u64,
    is_directory: bool,
    pub(super) may_have_streams: bool,
}

impl Charge {
    pub(super) fn of(inode: &Inode) -> Charge {
        Charge {
            owners: Owners::of(inode),
            bytes: inode.used,
            is_directory: inode.kind == FileKind::Directory,
            may_have_streams: inode.xattrs > 0,
        }
    }

    pub(super) fn amount(&self) -> Amount {
        Amount { bytes: self.bytes, files: 1 }
    }
}

fn charge_of(read: &Reader<'_>, ino: InodeId) -> Result<Option<Charge>, MapError> {
    Ok(read.record::<Inode>(&live::inode(read.file(ino)))?.as_ref().map(Charge::of))
}

/// The changes of usage that one command makes.
pub(crate) struct Meter {
    fs: FsId,
    home: Slot,
    /// Read at the first use. The inner `None`: the filesystem is not metered.
    state: Cell<Option<Option<State>>>,
    changes: RefCell<Changes>,
    notes: RefCell<Vec<Note>>,
}

#[derive(Default)]
struct Changes {
    /// The inodes that were written, as they were before.
    before: BTreeMap<InodeId, Option<Charge>>,
    /// The inodes whose streams may be charged to other owners than their own.
    with_streams: BTreeSet<InodeId>,
    /// What is gained, and what is lost.
    sums: BTreeMap<(Slot, Owner), (Amount, Amount)>,
    /// Writes cannot fail, so the first error waits here until the command has run.
    failure: Option<MapError>,
}

impl Changes {
    fn gain(&mut self, slot: Slot, owners: Owners, amount: Amount) {
        for owner in owners.each() {
            let (gained, _) = self.sums.entry((slot, owner)).or_default();
            *gained = gained.plus(amount);
        }
    }

    fn lose(&mut self, slot: Slot, owners: Owners, amount: Amount) {
        for owner in owners.each() {
            let (_, lost) = self.sums.entry((slot, owner)).or_default();
            *lost = lost.plus(amount);
        }
    }
}

fn only_bytes(bytes: u64) -> Amount {
    Amount { bytes, files: 0 }
}

impl Meter {
    /// With `is_off`, the command changes no usage.
    pub(crate) fn new(fs: FsId, home: Slot, is_off: bool) -> Meter {
        let state = Cell::new(is_off.then_some(None));
        Meter { fs, home, state, changes: RefCell::default(), notes: RefCell::default() }
    }

    /// All state records change in one transaction, so the one in the home's shard holds for all slots. A
    /// command on a filesystem that is not metered reads no other key of quotas, so a transaction that an older
    /// release has logged finds all that it reads.
    pub(super) fn state(&self, map: &dyn OrderedMap) -> Result<Option<State>, MapError> {
        if let Some(state) = self.state.get() {
            return Ok(state);
        }
        let value = map.get(&keys::state(self.fs, self.home))?;
        let state = value.map(|value| State::decode(&value)).transpose()?;
        self.state.set(Some(state));
        Ok(state)
    }

    pub(super) fn note(&self, note: Note) {
        let mut notes = self.notes.borrow_mut();
        if !notes.contains(&note) {
            notes.push(note);
        }
    }

    /// Charges an inode that becomes [`Counted`].
    pub(super) fn add(&self, ino: InodeId, charge: Charge) {
        let mut changes = self.changes.borrow_mut();
        changes.gain(ino.slot(), charge.owners, charge.amount());
        changes.with_streams.extend(charge.may_have_streams.then_some(ino));
    }

    fn note_write(&self, map: &dyn OrderedMap, key: &[u8], deletes: bool) -> Result<(), MapError> {
        let Some((fs, kind @ (kind::INODE | kind::STREAM))) = live::parse_kind(key) else { return Ok(()) };
        if fs != self.fs || self.state(map)?.is_none() {
            return Ok(());
        }
        let Some(ino) = live::parse_inode(key).map(|file| file.ino) else { return Ok(()) };
        let mut changes = self.changes.borrow_mut();
        if kind == kind::STREAM {
            changes.with_streams.extend((!deletes).then_some(ino));
        } else if let std::collections::btree_map::Entry::Vacant(entry) = changes.before.entry(ino) {
            entry.insert(charge_of(&Reader { map, fs }, ino)?);
        }
        Ok(())
    }

    /// Writes the usage of a command that has succeeded.
    pub(crate) fn finish(&self, work: &mut Work<'_>) -> Result<Vec<Note>, MapError> {
        let mut changes = self.changes.take();
        if let Some(failure) = changes.failure.take() {
            return Err(failure);
        }
        let before = std::mem::take(&mut changes.before);
        for (&ino, &old) in &before {
            let new = charge_of(&work.read(), ino)?;
            if old.map(|it| (it.owners, it.bytes)) == new.map(|it| (it.owners, it.bytes)) {
                continue;
            }
            if old.is_none() {
                begin_slot(work, ino.slot(), &before)?;
            }
            recharge(work, &mut changes, ino, old, new)?;
            if new.is_none() && old.is_some_and(|old| old.is_directory) {
                self.forget_directory(work, ino)?;
            }
        }
        for ino in std::mem::take(&mut changes.with_streams) {
            charge_streams(work, &mut changes, ino)?;
        }
        let mut notes = self.notes.take();
        for ((slot, owner), (gained, lost)) in changes.sums {
            if gained != lost {
                let key = keys::usage(self.fs, slot, owner);
                let Usage { amount: before, serial } = work.read().record(&key)?.unwrap_or_default();
                let after = Usage { amount: before.plus(gained).minus(lost), serial: serial + 1 };
                work.put(&key, &after);
                notes.push(Note::Usage { slot, owner, before, after });
            }
        }
        Ok(notes)
    }

    /// A directory's quota ends with it.
    fn forget_directory(&self, work: &mut Work<'_>, dir: InodeId) -> Result<(), MapError> {
        let key = keys::quota(self.fs, Target::Directory(dir));
        if work.map.get(&key)?.is_some() {
            work.map.delete(&key);
            self.note(Note::Quota(Target::Directory(dir)));
        }
        Ok(())
    }
}

fn is_counted(work: &Work<'_>, ino: InodeId) -> Result<bool, MapError> {
    let counted: Option<Counted> = work.read().record(&keys::counted(work.fs, ino.slot()))?;
    Ok(counted.is_some_and(|counted| ino.sequence() <= counted.through))
}

/// A slot that has no inodes but those of this command needs no count.
fn begin_slot(
    work: &mut Work<'_>,
    slot: Slot,
    before: &BTreeMap<InodeId, Option<Charge>>,
) -> Result<(), MapError> {
    let key = keys::counted(work.fs, slot);
    let has_older = |(ino, old): (&InodeId, &Option<Charge>)| ino.slot() == slot && old.is_some();
    if work.map.get(&key)?.is_some() || before.iter().any(has_older) {
        return Ok(());
    }
    let ((from, to), mut is_new) = (live::all_of(work.fs, slot, kind::INODE), true);
    work.map.scan(&from, &to, &mut |key, _| {
        is_new = live::parse_inode(key).is_some_and(|file| before.contains_key(&file.ino));
        is_new
    })?;
    if is_new {
        work.put(&key, &Counted::ALL);
    }
    Ok(())
}

fn recharge(
    work: &mut Work<'_>,
    changes: &mut Changes,
    ino: InodeId,
    old: Option<Charge>,
    new: Option<Charge>,
) -> Result<(), MapError> {
    let (slot, key) = (ino.slot(), keys::stream_charge(work.file(ino)));
    if let Some(StreamCharge { owners, bytes }) = work.read().record(&key)? {
        changes.lose(slot, owners, only_bytes(bytes));
        match new {
            Some(Charge { bytes, .. }) => {
                changes.gain(slot, owners, only_bytes(bytes));
                work.put(&key, &StreamCharge { owners, bytes });
            }
            None => work.map.delete(&key),
        }
        return Ok(());
    }
    if is_counted(work, ino)? {
        old.inspect(|old| changes.lose(slot, old.owners, old.amount()));
        new.inspect(|new| changes.gain(slot, new.owners, new.amount()));
    }
    if new.is_some_and(|new| new.may_have_streams && old.is_none_or(|old| old.owners != new.owners)) {
        changes.with_streams.insert(ino);
    }
    Ok(())
}

/// Charges the streams of an inode to its owners. In a restore, the inode, the stream's record and the hidden
/// file may come back in any order.
fn charge_streams(work: &mut Work<'_>, changes: &mut Changes, ino: InodeId) -> Result<(), MapError> {
    let Some(Charge { owners, .. }) = charge_of(&work.read(), ino)? else { return Ok(()) };
    for (_, hidden) in stream::entries(&work.read(), ino)? {
        let (slot, key) = (hidden.slot(), keys::stream_charge(work.file(hidden)));
        let bytes = match work.read().record::<StreamCharge>(&key)? {
            Some(known) if known.owners == owners => continue,
            Some(known) => {
                changes.lose(slot, known.owners, only_bytes(known.bytes));
                known.bytes
            }
            None => match charge_of(&work.read(), hidden)? {
                Some(own) if is_counted(work, hidden)? => {
                    changes.lose(slot, own.owners, own.amount());
                    own.bytes
                }
                own => own.map_or(0, |own| own.bytes),
            },
        };
        changes.gain(slot, owners, only_bytes(bytes));
        work.put(&key, &StreamCharge { owners, bytes });
    }
    Ok(())
}

impl WriteHook for Meter {
    fn before_write(&self, map: &mut dyn OrderedMapMut, key: &[u8], deletes: bool) {
        if let Err(failure) = self.note_write(map, key, deletes) {
            self.changes.borrow_mut().failure.get_or_insert(failure);
        }
    }
}
