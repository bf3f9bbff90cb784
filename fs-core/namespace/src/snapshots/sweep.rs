//! Sweeping a deleted snapshot: each of its copies passes to the next older snapshot, or is dropped.

use super::keys;
use super::queries::{ChangedKey, changed_keys, first_copy};
use super::records::{Changed, Preserved};
use crate::inodes::{Step, Stop, Work};
use crate::outcome::Reply;
use crate::records::{Extent, Record};
use crate::replica::Role;
use types::{FsError, Slot};

/// Copies in one step. Each changes at most a piece, its stripe, a garbage record and that slot's usage counters,
/// and in a restore also two live keys and another piece.
pub(super) const COPIES: usize = 100;
/// A step ends after it has rewritten this many bytes.
pub(super) const BYTES: usize = 128 << 10;

const _: () = assert!(COPIES * 8 + 20 < types::limits::COMMAND_KEYS_MAX);

pub(super) fn sweep(work: &mut Work<'_>, slot: Slot, number: u32, older: u32, from: &[u8]) -> Step<Reply> {
    if older >= number {
        return Err(FsError::Invalid.into());
    }
    // The removal of a filesystem deletes pieces without regard to their references.
    if work.counters(slot)?.closed {
        return Err(FsError::Stale.into());
    }
    // A restore would miss a copy that is renumbered behind its position.
    let state = work.preserver.state(work.map)?;
    if state.restore.is_some() || state.replication.role == Role::Rewinding {
        return Err(FsError::Busy.into());
    }
    work.preserver.begin_reclaiming();
    let found = changed_keys(work.map, (work.fs, slot), number..number.saturating_add(1), from, COPIES)?;
    let mut bytes = 0;
    for (done, changed) in found.iter().enumerate() {
        bytes += sweep_one(work, slot, changed, older)?;
        if done + 1 == COPIES || bytes >= BYTES {
            return Ok(Reply::Emptied { next: Some(changed.next()) });
        }
    }
    Ok(Reply::Emptied { next: None })
}

/// Returns the number of bytes rewritten.
pub(super) fn sweep_one(work: &mut Work<'_>, slot: Slot, changed: &ChangedKey, older: u32) -> Step<usize> {
    let (key, number) = (&changed.key, changed.number);
    let copy = keys::copy(key, number);
    let value =
        work.map.get(&copy)?.ok_or_else(|| Stop::Inconsistent("an indexed copy is missing".into()))?;
    work.map.delete(&copy);
    work.map.delete(&keys::changed(key, number));
    if older > 0 && first_copy(work.map, key, older..number)?.is_none() {
        let bytes = value.len();
        work.map.put(&keys::copy(key, older), value);
        work.put(&keys::changed(key, older), &Changed);
        return Ok(bytes);
    }
    if let Preserved { held: held @ 1.., value: Some(extent) } = Preserved::decode(&value)? {
        work.lose(slot).held += held;
        work.release(&Extent::decode(&extent)?.source)?;
    }
    Ok(0)
}
