//! Queries for the two faults that the balance cannot find: a ring of directories, and a named stream that has streams.
//!
//! The shown snapshot has neither, so each involves a key that has a copy for that snapshot or a later one. The map holds
//! the stored keys. Each query asks for all of its records before it uses one, so that a remote view fetches them together.

use crate::clones::CloneView;
use crate::inodes::has_any;
use crate::keys::{self, kind};
use crate::queries::Answer;
use crate::queries::stream::Stream;
use crate::records::{Body, Inode, Record};
use crate::snapshots::keys::{changed, parse_changed};
use bytes::Bytes;
use map::OrderedMap;
use std::collections::BTreeSet;
use types::{FileId, FsError, FsId, InodeId, Slot};

const PAGE_KEYS: usize = 128;

/// The position after a page; `None` after the last one.
pub type Next = Option<Vec<u8>>;

fn next_after(page: &[Vec<u8>]) -> Next {
    page.get(PAGE_KEYS - 1).map(|key| [&key[..], &[0]].concat())
}

/// A directory without a name is in no other, and the root ends every path.
fn parent_in(value: Option<Bytes>) -> Answer<Option<InodeId>> {
    let Some(value) = value else { return Ok(None) };
    let inode = Inode::decode(&value)?;
    Ok(match &inode.body {
        Body::Directory(body) if inode.links > 0 && body.parent != InodeId::ROOT => Some(body.parent),
        _ => None,
    })
}

/// The parent of a live directory, unless that is the root.
///
/// # Errors
/// Those of the map.
pub fn parent(map: &dyn OrderedMap, dir: FileId) -> Answer<Option<InodeId>> {
    parent_in(CloneView::new(map).get(&keys::inode(dir))?)
}

/// The [`parent`] of each directory in a page of the inodes that have a copy for snapshot `number`. The first `from` is empty.
///
/// # Errors
/// Those of the map.
pub fn changed_parents(
    map: &dyn OrderedMap,
    (fs, slot): (FsId, Slot),
    number: u32,
    from: &[u8],
) -> Answer<(BTreeSet<InodeId>, Next)> {
    let (first, end) = keys::all_of(fs, slot, kind::INODE);
    let mut page: Vec<Vec<u8>> = Vec::new();
    map.scan(&changed(from.max(&first[..]), number), &changed(&end, number), &mut |index, _| {
        page.extend(parse_changed(index).map(|(key, _)| key));
        page.len() < PAGE_KEYS
    })?;
    let live = CloneView::new(map);
    let values: Vec<_> = page.iter().map(|key| live.get(key)).collect();
    let mut parents = BTreeSet::new();
    for value in values {
        parents.extend(parent_in(value?)?);
    }
    Ok((parents, next_after(&page)))
}

/// Whether the record of any named stream in a slot has a copy for snapshot `number`.
///
/// # Errors
/// Those of the map.
pub fn has_changed_streams(map: &dyn OrderedMap, (fs, slot): (FsId, Slot), number: u32) -> Answer<bool> {
    let (first, end) = keys::all_of(fs, slot, kind::STREAM);
    Ok(has_any(map, &changed(&first, number), &changed(&end, number))?)
}

/// Checks a page of a slot's named streams. A hidden file does not say that it is one, so this reads unchanged streams too.
///
/// # Errors
/// [`FsError::Invalid`] if one has streams itself, and those of the map.
pub fn check_streams(map: &dyn OrderedMap, (fs, slot): (FsId, Slot), from: &[u8]) -> Answer<Next> {
    let (first, end) = keys::all_of(fs, slot, kind::STREAM);
    let live = CloneView::new(map);
    let (mut page, mut streams) = (Vec::new(), Vec::new());
    live.scan(from.max(&first[..]), &end, &mut |key, value| {
        page.push(key.to_vec());
        streams.push(Stream::decode(value));
        page.len() < PAGE_KEYS
    })?;
    let mut nested = Vec::new();
    for stream in streams {
        let (start, stop) = keys::streams(FileId { fs, ino: stream?.ino });
        nested.push(has_any(&live, &start, &stop));
    }
    for is_nested in nested {
        if is_nested? {
            return Err(FsError::Invalid.into());
        }
    }
    Ok(next_after(&page))
}
