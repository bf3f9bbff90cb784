//! The highest user or group id that inodes have as an owner or in an ACL, in a filesystem and in its snapshots.

use super::Answer;
use crate::keys::{self, kind};
use crate::records::{Inode, Record};
use crate::snapshots::keys::kind::COPY;
use crate::snapshots::records::Preserved;
use map::OrderedMap;
use std::ops::Range;
use types::{FsId, Slot, Who};

/// The first key of a part of the scan, and the key after its last.
pub type Span = (Vec<u8>, Vec<u8>);

/// The keys of a slot's inodes, and of the copies that snapshots keep of them.
#[must_use]
pub fn spans(fs: FsId, slot: Slot) -> [Span; 2] {
    let copies = |of: u8| [keys::all_of(fs, slot, COPY).0, vec![of]].concat();
    [keys::all_of(fs, slot, kind::INODE), (copies(kind::INODE), copies(kind::INODE + 1))]
}

/// The highest id within `ids` in up to `limit` records of `span`, and the rest of the span. A damaged record gives
/// no access, and is skipped.
///
/// # Errors
/// Those of the map.
pub fn page(
    map: &dyn OrderedMap,
    span: &Span,
    ids: &Range<u32>,
    limit: usize,
) -> Answer<(Option<u32>, Option<Span>)> {
    let (mut highest, mut rest, mut count) = (None, None, 0);
    map.scan(&span.0, &span.1, &mut |key, value| {
        if count == limit {
            rest = Some((key.to_vec(), span.1.clone()));
            return false;
        }
        count += 1;
        highest = decode(key, value).and_then(|inode| highest_of(&inode, ids)).max(highest);
        true
    })?;
    Ok((highest, rest))
}

fn decode(key: &[u8], value: &[u8]) -> Option<Inode> {
    match keys::parse_kind(key)? {
        (_, COPY) => Inode::decode(&Preserved::decode(value).ok()?.value?).ok(),
        _ => Inode::decode(value).ok(),
    }
}

fn highest_of(inode: &Inode, ids: &Range<u32>) -> Option<u32> {
    let entries = inode.extension.acl.iter().flat_map(|acl| &acl.entries);
    let named = entries.filter_map(|entry| match entry.who {
        Who::User(id) | Who::Group(id) => Some(id),
        _ => None,
    });
    named.chain([inode.uid, inode.gid]).filter(|id| ids.contains(id)).max()
}
