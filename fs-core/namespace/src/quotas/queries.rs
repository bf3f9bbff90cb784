//! Reads the records of quotas, and predicts what a command would do to them.

use super::keys::{self, kind};
use super::records::{Counted, Owner, Owners, Quota, State, StreamCharge, Target, Usage};
use crate::inodes::{Reader, has_any};
use crate::keys::{all_of, parse_inode};
use crate::queries::Answer;
use crate::records::{Inode, Record};
use crate::{Applied, Namespace};
use bytes::Bytes;
use map::{Machine, MapError, OrderedMap, Overlay, WriteSet};
use types::{FileId, FsId, InodeId, Slot};

/// `None` if the filesystem is not metered.
///
/// # Errors
/// Those of the map.
pub fn state(map: &dyn OrderedMap, fs: FsId) -> Answer<Option<State>> {
    Ok(Reader { map, fs }.record(&keys::state(fs, Slot(0)))?)
}

fn records<K, R: Record>(
    map: &dyn OrderedMap,
    (from, to): (Vec<u8>, Vec<u8>),
    parse: fn(&[u8]) -> Option<K>,
) -> Answer<Vec<(K, R)>> {
    let mut found = Vec::new();
    map.scan(&from, &to, &mut |key, value| {
        let key = parse(key).ok_or_else(|| MapError::Inconsistent("a key of quotas does not parse".into()));
        found.push(key.and_then(|key| Ok((key, R::decode(value)?))));
        true
    })?;
    Ok(found.into_iter().collect::<Result<_, MapError>>()?)
}

/// The usage in a slot.
///
/// # Errors
/// Those of the map.
pub fn usage_in(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Answer<Vec<(Owner, Usage)>> {
    records(map, all_of(fs, slot, kind::USAGE), keys::parse_usage)
}

/// The quotas whose records are in a slot.
///
/// # Errors
/// Those of the map.
pub fn quotas_in(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Answer<Vec<(Target, Quota)>> {
    records(map, all_of(fs, slot, kind::QUOTA), keys::parse_quota)
}

/// One quota.
///
/// # Errors
/// Those of the map.
pub fn quota(map: &dyn OrderedMap, fs: FsId, target: Target) -> Answer<Option<Quota>> {
    Ok(Reader { map, fs }.record(&keys::quota(fs, target))?)
}

/// Whether a slot may have inodes that its usage does not include.
///
/// # Errors
/// Those of the map.
pub fn needs_count(map: &dyn OrderedMap, fs: FsId, slot: Slot) -> Answer<bool> {
    let (from, to) = all_of(fs, slot, crate::keys::kind::INODE);
    let counted: Option<Counted> = Reader { map, fs }.record(&keys::counted(fs, slot))?;
    Ok(match counted {
        Some(counted) => counted != Counted::ALL,
        None => has_any(map, &from, &to)?,
    })
}

/// Up to `limit` directories in a slot that have to be relabelled.
///
/// # Errors
/// Those of the map.
pub fn to_relabel(map: &dyn OrderedMap, fs: FsId, slot: Slot, limit: usize) -> Answer<Vec<InodeId>> {
    let ((from, to), mut found) = (all_of(fs, slot, kind::RELABEL), Vec::new());
    map.scan(&from, &to, &mut |key, _| {
        found.extend(parse_inode(key).map(|dir| dir.ino));
        found.len() < limit
    })?;
    Ok(found)
}

/// The owners that an inode is charged to.
///
/// # Errors
/// Those of the map.
pub fn owners(map: &dyn OrderedMap, file: FileId, inode: &Inode) -> Answer<Owners> {
    // The hidden file of a named stream is the superuser's.
    let read = Reader { map, fs: file.fs };
    let stream: Option<StreamCharge> =
        if inode.uid == 0 { read.record(&keys::stream_charge(file))? } else { None };
    Ok(stream.map_or(Owners::of(inode), |stream| stream.owners))
}

/// What an encoded command would do to `map`, which must not be wrapped for snapshots or clones.
///
/// # Errors
/// Those of the map.
pub fn dry_run(map: &dyn OrderedMap, command: &Bytes) -> Answer<Applied> {
    let mut writes = WriteSet::default();
    Ok(crate::applied(&Namespace.apply(&mut Overlay::new(map, &mut writes), command)?)?)
}
