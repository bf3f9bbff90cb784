//! Queries for the two faults that the balance cannot find: a ring of directories, and a named stream that has streams.
//!
//! The shown snapshot has neither, so each involves a key that has a copy for that snapshot or a later one. The map holds
//! the stored keys. Each query stops at the first record that a remote view lacks: the view reads ahead, so a batch of keys
//! would overflow its reply.

use crate::clones::CloneView;
use crate::inodes::has_any;
use crate::keys::{self, kind};
use crate::queries::Answer;
use crate::queries::stream::Stream;
use crate::records::{Body, Inode, Record};
use crate::snapshots::keys::{changed, parse_changed};
use crate::snapshots::queries::first_copy;
use bytes::Bytes;
use map::OrderedMap;
use std::collections::BTreeSet;
use types::{FileId, FsError, FsId, InodeId, Slot};

const PAGE_KEYS: usize = 64;

/// The position after a page; `None` after the last one.
pub type Next = Option<Vec<u8>>;

fn next_after(page: &[Vec<u8>]) -> Next {
    page.get(PAGE_KEYS - 1).map(|key| [&key[..], &[0]].concat())
}

/// A page of the keys in a range that have a copy for snapshot `number`.
fn changed_page(
    map: &dyn OrderedMap,
    (first, end): (Vec<u8>, Vec<u8>),
    number: u32,
    from: &[u8],
) -> Answer<Vec<Vec<u8>>> {
    let mut page: Vec<Vec<u8>> = Vec::new();
    map.scan(&changed(from.max(&first[..]), number), &changed(&end, number), &mut |index, _| {
        page.extend(parse_changed(index).map(|(key, _)| key));
        page.len() < PAGE_KEYS
    })?;
    Ok(page)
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
    let page = changed_page(map, keys::all_of(fs, slot, kind::INODE), number, from)?;
    let live = CloneView::new(map);
    let mut parents = BTreeSet::new();
    for key in &page {
        parents.extend(parent_in(live.get(key)?)?);
    }
    Ok((parents, next_after(&page)))
}

/// Checks a page of the named streams that have a copy for snapshot `number`. Returns the files that have them and that this
/// snapshot has too: an unchanged stream may lead to one of these. See [`check_holders`].
///
/// # Errors
/// [`FsError::Invalid`] if one has streams itself, and those of the map.
pub fn check_changed_streams(
    map: &dyn OrderedMap,
    (fs, slot): (FsId, Slot),
    number: u32,
    from: &[u8],
) -> Answer<(BTreeSet<InodeId>, Next)> {
    let page = changed_page(map, keys::all_of(fs, slot, kind::STREAM), number, from)?;
    let live = CloneView::new(map);
    let mut holders = BTreeSet::new();
    for key in &page {
        let (Some(holder), Some(value)) = (keys::parse_inode(key), live.get(key)?) else { continue };
        let (start, stop) = keys::streams(FileId { fs, ino: Stream::decode(&value)?.ino });
        if has_any(&live, &start, &stop)? {
            return Err(FsError::Invalid.into());
        }
        let earlier = first_copy(map, &keys::inode(holder), number..u32::MAX)?;
        if earlier.is_none_or(|(_, copy)| copy.value.is_some()) {
            holders.insert(holder.ino);
        }
    }
    Ok((holders, next_after(&page)))
}

/// Checks that no stream in a page of a slot leads to one of `holders`. A hidden file does not say that it is one.
///
/// # Errors
/// [`FsError::Invalid`] if one does, and those of the map.
pub fn check_holders(
    map: &dyn OrderedMap,
    (fs, slot): (FsId, Slot),
    holders: &BTreeSet<InodeId>,
    from: &[u8],
) -> Answer<Next> {
    let (first, end) = keys::all_of(fs, slot, kind::STREAM);
    let (mut page, mut is_nested) = (Vec::new(), false);
    CloneView::new(map).scan(from.max(&first[..]), &end, &mut |key, value| {
        page.push(key.to_vec());
        // A damaged record of another file must not stop the transfer.
        is_nested |= Stream::decode(value).is_ok_and(|stream| holders.contains(&stream.ino));
        page.len() < PAGE_KEYS
    })?;
    if is_nested { Err(FsError::Invalid.into()) } else { Ok(next_after(&page)) }
}
