//! Reads the records of neighbouring inodes with one scan, which costs a fraction of a lookup for each inode.
//!
//! Files that were created in the order of their names have neighbouring inodes, and a listing needs them together.

use crate::records::Record;
use map::{OrderedMap, key_after};
use types::FileId;

/// Shorter runs are left to lookups, because a scan is expensive to start.
const RUN_MIN: usize = 4;
/// The largest difference between the numbers of two inodes that count as neighbours.
const GAP_MAX: u64 = 4;
/// The scans of one call stop after this many bytes of values, which include those that lie between the wanted records.
const BYTES_MAX: usize = 512 << 10;

/// Returns the record at `key_of` for each of `files`, where a scan finds it cheaply. The caller must look up the
/// others, and so meets every error that concerns its own records. `key_of` must keep the order of the inodes in a slot.
pub(super) fn records<R: Record>(
    map: &dyn OrderedMap,
    files: impl Iterator<Item = Option<FileId>>,
    key_of: impl Fn(FileId) -> Vec<u8>,
) -> Vec<Option<R>> {
    let (mut found, mut wanted) = (Vec::with_capacity(files.size_hint().0), Vec::new());
    for (position, file) in files.enumerate() {
        found.push(None);
        wanted.extend(file.map(|file| (file, position)));
    }
    wanted.sort_unstable();
    let mut bytes = 0;
    for run in wanted.chunk_by(|a, b| are_neighbours(a.0, b.0)).filter(|run| run.len() >= RUN_MIN) {
        let &[(first, _), .., (last, _)] = run else { continue };
        if bytes >= BYTES_MAX {
            break;
        }
        let mut keys = run.iter().map(|&(file, position)| (key_of(file), position)).peekable();
        let scanned = map.scan(&key_of(first), &key_after(&key_of(last)), &mut |key, value| {
            while let Some((wanted_key, position)) = keys.next_if(|(wanted_key, _)| **wanted_key <= *key) {
                if wanted_key == key {
                    found[position] = R::decode(value).ok();
                }
            }
            bytes += value.len();
            bytes < BYTES_MAX
        });
        // An error may concern only a record in a gap, so the lookups decide. Going on also lets one call fetch all
        // runs from a remote shard.
        if scanned.is_err() {
            run.iter().for_each(|&(_, position)| found[position] = None);
        }
    }
    found
}

fn are_neighbours(a: FileId, b: FileId) -> bool {
    a.ino.slot() == b.ino.slot() && a.ino.0.abs_diff(b.ino.0) <= GAP_MAX
}
