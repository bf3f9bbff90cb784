//! Reads neighbouring inodes with one scan, which costs a fraction of a lookup for each inode.
//!
//! Files that were created in the order of their names have neighbouring inodes, and a listing needs them together.
//! Attributes are not read ahead, because an encrypted store would begin a new scan for each inode's attributes.

use crate::keys;
use bytes::Bytes;
use map::{OrderedMap, WriteSet, key_after};
use types::FileId;

/// Shorter runs are left to lookups, because a scan is expensive to start.
const RUN_MIN: usize = 4;
/// The largest difference between the numbers of two inodes that count as neighbours.
const GAP_MAX: u64 = 4;

/// Returns the inode records of those `files` that scans find cheaply. The caller must look up the others.
pub(super) fn inodes(map: &dyn OrderedMap, mut files: Vec<FileId>) -> WriteSet {
    let are_neighbours =
        |a: &FileId, b: &FileId| a.ino.slot() == b.ino.slot() && a.ino.0.abs_diff(b.ino.0) <= GAP_MAX;
    let mut found = WriteSet::default();
    files.sort_unstable();
    for run in files.chunk_by(are_neighbours).filter(|run| run.len() >= RUN_MIN) {
        let &[first, .., last] = run else { continue };
        let mut records = WriteSet::default();
        let scanned = map.scan(&keys::inode(first), &key_after(&keys::inode(last)), &mut |key, value| {
            records.record(key, Some(Bytes::copy_from_slice(value)));
            true
        });
        // An error may concern only an inode in a gap, so the lookups decide. Going on also lets one call fetch all
        // runs from a remote shard.
        if scanned.is_ok() {
            found.merge(records);
        }
    }
    found
}
