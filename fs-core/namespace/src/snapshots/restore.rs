//! Restoring a snapshot: every key that has changed since gets its old value again.
//!
//! These writes are preserved like any others, so newer snapshots stay as they are. Between the steps the tree
//! is inconsistent, but references and usage counters are exact. A step can be repeated.

use super::keys::kind_of;
use super::queries::{changed_keys, first_copy};
use super::records::{Restore, State};
use super::sweep::{BYTES, COPIES, sweep_one};
use crate::extents::Run;
use crate::inodes::{Step, Stop, Work};
use crate::keys::{self, kind};
use crate::outcome::Reply;
use crate::records::{Extent, Inode, Record};
use bytes::Bytes;
use map::MapError;
use types::{FsError, Slot};

pub(super) fn restore(work: &mut Work<'_>, slot: Slot, number: u32, from: &[u8]) -> Step<Reply> {
    if work.preserver.state(work.map)?.restore != Some(Restore { number, decided: true }) {
        return Err(FsError::NotFound.into());
    }
    work.preserver.begin_restoring();
    restore_keys(work, slot, number, from)
}

pub(crate) fn restore_keys(work: &mut Work<'_>, slot: Slot, number: u32, from: &[u8]) -> Step<Reply> {
    let found = changed_keys(work.map, (work.fs, slot), number..u32::MAX, from, COPIES)?;
    let mut bytes = 0;
    for (done, changed) in found.iter().enumerate() {
        // A key with several copies is restored when the index reaches the first.
        let first = first_copy(work.map, &changed.key, number..u32::MAX)?;
        if let Some((_, copy)) = first.filter(|(first, _)| *first == changed.number) {
            bytes += copy.value.as_ref().map_or(0, Bytes::len);
            restore_key(work, slot, &changed.key, copy.value)?;
        }
        if done + 1 == COPIES || bytes >= BYTES {
            return Ok(Reply::Emptied { next: Some(changed.next()) });
        }
    }
    Ok(Reply::Emptied { next: None })
}

/// Moves the copies of a retired filesystem's newest snapshot to the live keys. No snapshot's value changes, and
/// the stripes that only live files had become garbage.
pub(crate) fn trim(work: &mut Work<'_>, slot: Slot, number: u32, from: &[u8]) -> Step<Reply> {
    let State { newest, last, retired, .. } = work.preserver.state(work.map)?;
    if !retired || newest != number || last != number || work.counters(slot)?.closed {
        return Err(FsError::Stale.into());
    }
    work.preserver.begin_reclaiming();
    let found = changed_keys(work.map, (work.fs, slot), number..u32::MAX, from, COPIES)?;
    let mut bytes = 0;
    for (done, changed) in found.iter().enumerate() {
        let copy = first_copy(work.map, &changed.key, number..u32::MAX)?;
        let old = copy.ok_or_else(|| Stop::Inconsistent("an indexed copy is missing".into()))?.1.value;
        restore_key(work, slot, &changed.key, old.clone())?;
        if let Some(old) = old {
            bytes += old.len();
            // Undoes the new change attribute of an inode.
            work.map.put(&changed.key, old);
        }
        sweep_one(work, slot, changed, 0)?;
        if done + 1 == COPIES || bytes >= BYTES {
            return Ok(Reply::Emptied { next: Some(changed.next()) });
        }
    }
    Ok(Reply::Emptied { next: None })
}

pub(crate) fn restore_key(work: &mut Work<'_>, slot: Slot, key: &[u8], old: Option<Bytes>) -> Step<()> {
    let live = work.map.get(key)?;
    match (kind_of(key), old) {
        // Even an unchanged inode needs a new change attribute: its extents may have changed.
        (kind::INODE | kind::PART, old) => {
            return restore_inode(work, slot, key, decoded(live)?, decoded(old)?);
        }
        (_, old) if old == live => {}
        (kind::EXTENT, old) => return restore_extent(work, key, decoded(live)?, decoded(old)?),
        (_, Some(old)) => work.map.put(key, old),
        (_, None) => work.map.delete(key),
    }
    Ok(())
}

fn decoded<R: Record>(value: Option<Bytes>) -> Result<Option<R>, MapError> {
    value.map(|value| R::decode(&value)).transpose()
}

fn restore_inode(
    work: &mut Work<'_>,
    slot: Slot,
    key: &[u8],
    live: Option<Inode>,
    old: Option<Inode>,
) -> Step<()> {
    let is_part = kind_of(key) == kind::PART;
    if !is_part {
        let used = |inode: &Option<Inode>| inode.as_ref().map_or(0, |inode| inode.used);
        work.change_used(slot, used(&live), used(&old));
        let mut counters = work.counters(slot)?;
        let inodes = counters.inodes.saturating_add(old.is_some().into());
        counters.inodes = inodes.saturating_sub(live.is_some().into());
        work.put_counters(slot, &counters);
    }
    let Some(mut inode) = old else {
        work.map.delete(key);
        return Ok(());
    };
    // Clients rely on a change attribute that never decreases. Those of parts are added up.
    inode.change = inode.change.max(live.map_or(0, |live| live.change));
    // A replica keeps the times of its source.
    if is_part || work.preserver.state(work.map)?.replication.is_staging() {
        inode.change = inode.change.saturating_add(1);
    } else {
        inode.touch(work.now);
    }
    work.put(key, &inode);
    Ok(())
}

fn restore_extent(work: &mut Work<'_>, key: &[u8], live: Option<Extent>, old: Option<Extent>) -> Step<()> {
    let place = keys::parse_inode(key).zip(keys::extent_offset(key));
    let (file, offset) =
        place.ok_or_else(|| MapError::Inconsistent("an extent's key has no offset".into()))?;
    if let Some(extent) = live {
        let run = Run { offset, extent };
        work.take_run(file.ino, &run);
        work.release(&run.extent.source)?;
    }
    if let Some(extent) = old {
        work.refer(&extent.source)?;
        work.put_run(file.ino, &Run { offset, extent });
    }
    Ok(())
}
