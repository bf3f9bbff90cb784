//! Copies a key's value aside before its first change after a snapshot.
//!
//! This happens below the commands, so it covers every command and every kind of key. It happens at the time of
//! the write, so a copied extent has its reference before the command releases the live extent's.

use super::keys::{self, kind_of};
use super::queries::{self, first_copy};
use super::records::{Changed, Preserved, State};
use crate::clones::is_inherited;
use crate::extents::Run;
use crate::hooked::WriteHook;
use crate::inodes::{Step, Stop, Work};
use crate::keys::{kind, parse_fs, parse_slot};
use crate::records::{Extent, Piece, Record, Source};
use crate::replica::Role;
use map::{MapError, OrderedMap, OrderedMapMut};
use std::cell::{Cell, RefCell};
use types::{FsError, FsId, InodeId, Slot};

/// Preserves for snapshots the old values of the keys that one command writes.
pub(crate) struct Preserver {
    fs: FsId,
    pub(crate) home: Slot,
    /// Read at the first write of a preserved key.
    state: Cell<Option<State>>,
    mode: Cell<Mode>,
    /// Writes cannot fail, so the first error waits here until the command has run.
    failure: RefCell<Option<Stop>>,
    /// The lengths of the extents in pieces that were copied.
    held: RefCell<Vec<(Slot, u64)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Ordinary,
    /// The writes change no content, so snapshots may see them.
    InPlace,
    /// The writes change no content, but snapshots keep the old place.
    Moving,
    /// The writes are those of a restore, for which the filesystem is frozen, or of a transfer to a replica.
    Restoring,
    /// The writes free records, which is all that a retired filesystem allows.
    Reclaiming,
}

impl Preserver {
    pub(crate) fn new(fs: FsId, home: Slot) -> Preserver {
        let (state, mode) = (Cell::new(None), Cell::new(Mode::Ordinary));
        Preserver { fs, home, state, mode, failure: RefCell::default(), held: RefCell::default() }
    }

    /// All state records change in one transaction, so the one in the home's shard also holds for the keys that
    /// the command writes in other shards.
    pub(crate) fn state(&self, map: &dyn OrderedMap) -> Result<State, MapError> {
        if let Some(state) = self.state.get() {
            return Ok(state);
        }
        let state = queries::state(map, self.fs, self.home)?;
        self.state.set(Some(state));
        Ok(state)
    }

    pub(crate) fn begin_restoring(&self) {
        self.mode.set(Mode::Restoring);
    }

    pub(crate) fn begin_reclaiming(&self) {
        self.mode.set(Mode::Reclaiming);
    }

    /// The command's result, unless preserving failed: what the command did after that does not count.
    pub(crate) fn finish<T>(&self, work: &mut Work<'_>, result: Step<T>) -> Step<T> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        // A delayed command may meet a tree that is partly trimmed. That is no damage.
        if matches!(
            result,
            Err(Stop::Map(MapError::Broken(_) | MapError::Inconsistent(_)) | Stop::Inconsistent(_))
        ) && self.mode.get() != Mode::Reclaiming
            && self.state(work.map).is_ok_and(|state| state.retired)
        {
            return Err(FsError::Stale.into());
        }
        for (slot, bytes) in self.held.take() {
            work.gain(slot).held += bytes;
        }
        result
    }

    fn preserve(&self, map: &mut dyn OrderedMapMut, key: &[u8], deletes: bool) -> Step<()> {
        let State { newest, last, restore, retired, replication, .. } = self.state(map)?;
        let mode = self.mode.get();
        if retired {
            return if mode == Mode::Reclaiming { Ok(()) } else { Err(FsError::Stale.into()) };
        }
        if restore.is_some() && mode != Mode::Restoring {
            return Err(FsError::Delay.into());
        }
        match (replication.role, mode) {
            (Role::Idle | Role::Rewinding | Role::Receiving, Mode::Ordinary) => {
                return Err(FsError::ReadOnly.into());
            }
            // Extents may overlap until all are rewound.
            (Role::Rewinding, Mode::InPlace | Mode::Moving) => return Err(FsError::Delay.into()),
            _ => {}
        }
        if newest == 0 || mode == Mode::InPlace {
            return Ok(());
        }
        let copy = keys::copy(key, newest);
        if last > newest {
            // A copy for a deleted, newer snapshot serves this one too until it is swept.
            if first_copy(map, key, newest..u32::MAX)?.is_some() {
                return Ok(());
            }
        } else if let Some(known) = map.get(&copy)? {
            // A key that came and went since the snapshot needs no copy.
            if deletes && Preserved::decode(&known)?.value.is_none() {
                map.delete(&copy);
                map.delete(&keys::changed(key, newest));
            }
            return Ok(());
        }
        let value = map.get(key)?;
        let held = match &value {
            None if deletes => return Ok(()),
            Some(value) if kind_of(key) == kind::EXTENT => self.hold(map, key, &Extent::decode(value)?)?,
            _ => 0,
        };
        map.put(&copy, Preserved { held, value }.encode());
        map.put(&keys::changed(key, newest), Changed.encode());
        Ok(())
    }

    /// Adds the reference of an extent's copy. Returns the bytes that the copy holds.
    fn hold(&self, map: &mut dyn OrderedMapMut, key: &[u8], extent: &Extent) -> Step<u64> {
        let Source::Piece { stripe, piece, .. } = extent.source else { return Ok(0) };
        if is_inherited(map, self.fs, stripe)? {
            return Ok(0);
        }
        let piece_key = crate::keys::piece(self.fs, stripe, piece);
        let mut record = match map.get(&piece_key)? {
            Some(value) => Piece::decode(&value)?,
            // The removal of a filesystem may empty the piece's slot before that of the extent.
            None if self.mode.get() == Mode::Reclaiming => return Ok(0),
            None => return Err(Stop::Inconsistent(format!("stripe {stripe:?} has no piece at {piece}"))),
        };
        record.references = record.references.checked_add(1).ok_or(FsError::TooManyLinks)?;
        map.put(&piece_key, record.encode());
        self.held.borrow_mut().extend(parse_slot(key).map(|slot| (slot, extent.length)));
        Ok(extent.length)
    }
}

impl WriteHook for Preserver {
    fn before_write(&self, map: &mut dyn OrderedMapMut, key: &[u8], deletes: bool) {
        if keys::is_preserved(key)
            && parse_fs(key) == Some(self.fs)
            && self.failure.borrow().is_none()
            && let Err(failure) = self.preserve(map, key, deletes)
        {
            self.failure.replace(Some(failure));
        }
    }
}

impl Work<'_> {
    /// Call before replacing `runs` by one extent with the same bytes. If every snapshot sees either all of
    /// them or none, the snapshots follow the move, and the old place is freed. A snapshot that has a clone
    /// never follows: the clone may have extents of its own in the old place.
    pub(crate) fn prepare_move(&self, ino: InodeId, runs: &[Run]) -> Step<()> {
        self.preserver.mode.set(Mode::Moving);
        let State { newest, shared, .. } = self.preserver.state(self.map)?;
        if newest == 0 {
            return Ok(());
        }
        // The snapshots after a key's last copy see its live value.
        let mut common = None;
        for run in runs {
            let key = crate::keys::extent(self.file(ino), run.offset);
            let mut last = 0;
            self.map.scan_back(&keys::copy(&key, 0), &keys::copy(&key, u32::MAX), &mut |copy, _| {
                last = keys::parse_copy(copy).map_or(u32::MAX, |(_, number)| number);
                false
            })?;
            if last >= newest || last < shared || *common.get_or_insert(last) != last {
                return Ok(());
            }
        }
        self.preserver.mode.set(Mode::InPlace);
        Ok(())
    }
}
