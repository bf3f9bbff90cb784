//! Adds the inodes that existed before a filesystem was metered to its usage, in the order of their numbers.

use super::keys;
use super::meter::Charge;
use super::records::Counted;
use crate::inodes::{Step, Work};
use crate::keys::{self as live, kind};
use crate::outcome::Reply;
use crate::records::{Inode, Record};
use map::MapError;
use types::{FsError, InodeId, Slot};

/// Inodes and their attributes, which may be streams, in one step. Few in tests, so that much can come between
/// two steps.
const RECORDS: u32 = if cfg!(test) { 2 } else { 512 };

pub(super) fn count(work: &mut Work<'_>, slot: Slot) -> Step<Reply> {
    if work.meter.state(work.map)?.is_none() || work.counters(slot)?.closed {
        return Err(FsError::Stale.into());
    }
    let key = keys::counted(work.fs, slot);
    let first = match work.read().record(&key)? {
        Some(Counted::ALL) => return Ok(Reply::Drained { more: false }),
        Some(Counted { through }) => through + 1,
        None => 0,
    };
    let from = live::inode(work.file(InodeId::new(slot, first)));
    let (mut found, mut records) = (Vec::new(), 0u32);
    work.map.scan(&from, &live::all_of(work.fs, slot, kind::INODE).1, &mut |key, value| {
        let file =
            live::parse_inode(key).ok_or_else(|| MapError::Inconsistent("an inode has no number".into()));
        found.push(file.and_then(|file| {
            let inode = Inode::decode(value)?;
            records = records.saturating_add(inode.xattrs);
            Ok((file, Charge::of(&inode)))
        }));
        records = records.saturating_add(1);
        records < RECORDS
    })?;
    let (more, mut counted) = (records >= RECORDS, Counted::ALL);
    for found in found {
        let (file, charge) = found?;
        if work.map.get(&keys::stream_charge(file))?.is_none() {
            work.meter.add(file.ino, charge);
        }
        if more {
            counted.through = file.ino.sequence();
        }
    }
    work.put(&key, &counted);
    Ok(Reply::Drained { more })
}
