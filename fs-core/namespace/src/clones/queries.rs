//! Queries about clones: their bases and their usage. All take a map with the stored keys.

use super::keys::{self, kind};
use super::records::{Base, Lineage, Usage};
use crate::keys::{account, counters, kind as live, parse_kind};
use crate::queries::Answer;
use crate::queries::pending::in_every_slot;
use crate::records::{Account, Counters, Inode, Record};
use crate::snapshots::queries::{changed_keys, first_copy};
use bytes::Bytes;
use map::{MapError, OrderedMap};
use types::{FsId, Slot};

/// Changed keys read in one step of [`changed_usage`].
const KEYS: usize = 256;

fn record<R: Record>(map: &dyn OrderedMap, key: &[u8]) -> Result<Option<R>, MapError> {
    map.get(key)?.map(|value| R::decode(&value)).transpose()
}

/// The snapshots that `fs` falls back on, nearest first, as the shard of `slot` has them. There are none unless
/// it is a clone that has not been removed.
///
/// # Errors
/// Those of the map.
pub fn bases(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Result<Vec<Base>, MapError> {
    if !fs.is_clone() {
        return Ok(Vec::new());
    }
    Ok(record::<Lineage>(map, &keys::lineage(fs, slot))?.map(|lineage| lineage.bases).unwrap_or_default())
}

/// The usage of a clone's base snapshot; `None` until it has been measured.
///
/// # Errors
/// Those of the map.
pub fn inherited(map: &dyn OrderedMap, fs: FsId) -> Answer<Option<Usage>> {
    Ok(record(map, &keys::inherited(fs))?)
}

/// The usage that the inodes had in the base snapshot which a clone has changed or deleted.
///
/// # Errors
/// Those of the map.
pub fn replaced(map: &dyn OrderedMap, fs: FsId) -> Answer<Usage> {
    let mut sum = Usage::default();
    in_every_slot(map, fs, kind::REPLACED, &mut |_, value| {
        sum = sum.plus(Usage::decode(value)?);
        Ok(())
    })?;
    Ok(sum)
}

/// The usage of the inodes that a filesystem stores in a slot.
///
/// # Errors
/// Those of the map.
pub fn stored(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Answer<Usage> {
    let inodes = record::<Counters>(map, &counters(fs, slot))?.map_or(0, |counters| counters.inodes);
    Ok(Usage { inodes, used: record::<Account>(map, &account(fs, slot))?.map_or(0, |account| account.used) })
}

/// One step through the inodes of a slot that have changed since a snapshot: their usage in the snapshot, their
/// usage now, and the position of the next step. All steps must see the same view.
///
/// # Errors
/// Those of the map.
pub fn changed_usage(
    map: &dyn OrderedMap,
    base: Base,
    slot: Slot,
    from: &[u8],
) -> Answer<(Usage, Usage, Option<Bytes>)> {
    let usage = |value: Option<Bytes>| match value {
        Some(value) => Inode::decode(&value).map(|inode| Usage { inodes: 1, used: inode.used }),
        None => Ok(Usage::default()),
    };
    let (mut then, mut now) = (Usage::default(), Usage::default());
    let found = changed_keys(map, (base.fs, slot), base.number..u32::MAX, from, KEYS)?;
    for changed in found.iter().filter(|changed| parse_kind(&changed.key) == Some((base.fs, live::INODE))) {
        let first = first_copy(map, &changed.key, base.number..u32::MAX)?;
        if let Some((_, copy)) = first.filter(|(number, _)| *number == changed.number) {
            then = then.plus(usage(copy.value)?);
            now = now.plus(usage(map.get(&changed.key)?)?);
        }
    }
    Ok((then, now, found.get(KEYS - 1).map(|last| last.next())))
}
