//! The ordered map that state machines run on: its traits, a write-set overlay, a recorder of reads, and an
//! in-memory map.
//!
//! A deterministic machine sees only [`OrderedMap`]. Its host chooses the implementation: an LSM tree, a
//! simulation or a `BTreeMap`.

#![forbid(unsafe_code)]

mod error;
mod key_ranges;
mod memory;
mod reads;
mod write_set;

pub use error::{Locked, MapError};
pub use key_ranges::{KeyRanges, key_after};
pub use memory::MemoryMap;
pub use reads::{Peek, RangeRead, Reads, Recorder};
pub use write_set::{Change, Overlay, WriteSet};

use bytes::Bytes;

/// Called with a key and its value; returns whether to go on.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Byte strings in lexicographic order.
pub trait OrderedMap {
    /// The value of `key`.
    ///
    /// # Errors
    /// [`MapError`] when the map cannot be read, or not now, or not here.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError>;

    /// Visits `from <= key < to` in ascending order until `visit` says stop.
    ///
    /// # Errors
    /// As [`OrderedMap::get`].
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError>;

    /// Visits `from <= key < to` in descending order until `visit` says stop.
    ///
    /// # Errors
    /// As [`OrderedMap::get`].
    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError>;

    /// The value of `key`, by a reader that has [got](OrderedMap::get) `guard` before and knows that what
    /// it uses of the value changes only in commands that change `guard` too. A host that runs commands
    /// before it has locked what they read need not lock this.
    ///
    /// # Errors
    /// As [`OrderedMap::get`].
    fn get_under(&self, key: &[u8], guard: &[u8]) -> Result<Option<Bytes>, MapError> {
        let _ = guard;
        self.get(key)
    }
}

/// An [`OrderedMap`] that takes changes.
pub trait OrderedMapMut: OrderedMap {
    /// Sets the value of `key`.
    fn put(&mut self, key: &[u8], value: Bytes);
    /// Removes `key`; no matter whether it is there.
    fn delete(&mut self, key: &[u8]);
}

/// What a command can change, whatever it reads.
pub struct Reach {
    /// The slots in which it may write. It writes no [shared](Machine::is_shared) key.
    pub slots: Vec<types::Slot>,
    /// Whether it names its target by a number, and assigns no such number and no name. Lost records then cannot lead
    /// it, or a later command, to another target.
    pub has_fixed_target: bool,
}

/// A deterministic state machine: the same commands in the same order give the same map and the
/// same replies, everywhere and always. No clock, no randomness, no I/O beyond the map.
///
/// Its keys begin with their slot, two bytes, big-endian: by that a host that holds some of the slots
/// tells its keys from another's.
pub trait Machine: Send + Sync + 'static {
    /// Applies one encoded command; an encoded reply comes back. A command that fails changes
    /// nothing and says so in its reply.
    ///
    /// # Errors
    /// The map's own, handed on at once. After [`MapError::Broken`] the host stops, and after
    /// [`MapError::Inconsistent`] it gives the [refusal](Machine::refusal). After the others it takes the command for
    /// one that it cannot run now, or not alone.
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError>;

    /// The reply to a command that meets [`MapError::Inconsistent`], and is therefore not logged. Without one, the
    /// host stops.
    fn refusal(&self) -> Option<Bytes> {
        None
    }

    /// The reply that replaces the [refusal](Machine::refusal) of `command` unless every voter has confirmed it. `None`
    /// if the command needs no such confirmation.
    fn unconfirmed_refusal(&self, _command: &Bytes) -> Option<Bytes> {
        None
    }

    /// Whether `value` is a record that cannot be decoded. The host asks this where it only compares digests.
    fn is_undecodable(&self, _key: &[u8], _value: &[u8]) -> bool {
        false
    }

    /// Keys that `command` will probably read. A host may fetch them from a remote shard along with a key that is
    /// missing. They have no effect on the result.
    fn likely_reads(&self, _command: &Bytes) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// What `command` can change; `None` if that may be anything. The replay on a salvaged store asks this.
    fn reach(&self, _command: &Bytes) -> Option<Reach> {
        None
    }

    /// Whether a write of `key` counts against the limit on the keys of one command. The machine must bound the
    /// other writes by a small multiple of that limit.
    fn is_counted(&self, _key: &[u8]) -> bool {
        true
    }

    /// Whether commands anywhere in a block of slots read `key`, which must be in the block's first slot. Each shard of a
    /// split block has a copy of such a key, so it is cheap to get and costly to write.
    fn is_shared(&self, _key: &[u8]) -> bool {
        false
    }

    /// The lowest cluster version at which `command` may be logged.
    ///
    /// # Errors
    /// Why the command does not decode. [`Machine::apply`] must then fail too, and not reply.
    fn required_version(&self, _command: &Bytes) -> Result<u32, String> {
        Ok(types::FIRST_VERSION)
    }

    /// The highest cluster version that this machine implements.
    fn newest_version(&self) -> u32 {
        types::FIRST_VERSION
    }
}
