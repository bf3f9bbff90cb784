//! Undoes a flush or a merge that has met a full file system, so that the store can repeat it later.
//!
//! The engine changes its state in memory only after the new version is durable. A failed attempt therefore
//! leaves only table files that no version lists.

use super::tree::TABLES;
use lsm_tree::file::CURRENT_VERSION_FILE;
use lsm_tree::{AbstractTree, AnyTree};
use map::MapError;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Whether the engine has failed for lack of space.
pub(super) fn is_cause(error: &lsm_tree::Error) -> bool {
    matches!(error, lsm_tree::Error::Io(io) if io.kind() == ErrorKind::StorageFull)
}

/// The error of a flush that waits for space.
pub(super) fn error() -> MapError {
    MapError::Away("the file system of the metadata store is full".to_owned())
}

/// The state of a tree before a flush or a merge. No other flush or merge may run while an attempt is undone.
pub(super) struct Attempt<'a> {
    engine: &'a AnyTree,
    dir: &'a Path,
    first_table: u64,
    version: u64,
}

impl<'a> Attempt<'a> {
    pub(super) fn begin(engine: &'a AnyTree, dir: &'a Path) -> Attempt<'a> {
        Attempt { engine, dir, first_table: engine.next_table_id(), version: engine.current_version().id() }
    }

    /// Returns whether the flush can be repeated.
    pub(super) fn undo_flush(&self) -> bool {
        // Readers may still use tables that merges have made and dropped meanwhile. The next start cleans up then.
        if self.engine.current_version().id() == self.version {
            self.undo_merge()
        } else {
            self.is_unchanged_on_disk()
        }
    }

    /// Removes the new tables that the current version lacks. Returns whether the merge can be repeated.
    pub(super) fn undo_merge(&self) -> bool {
        if !self.is_unchanged_on_disk() {
            return false;
        }
        let listed: BTreeSet<u64> =
            self.engine.current_version().iter_tables().map(|table| table.id()).collect();
        for entry in fs::read_dir(self.dir.join(TABLES)).into_iter().flatten().flatten() {
            let id = entry.file_name().to_str().and_then(|name| name.parse::<u64>().ok());
            if id.is_some_and(|id| id >= self.first_table && !listed.contains(&id))
                && let Err(error) = fs::remove_file(entry.path())
            {
                tracing::warn!(path = %entry.path().display(), %error, "cannot remove an unfinished table");
            }
        }
        true
    }

    /// The error may have come from the sync after the engine had switched to the new version on disk.
    fn is_unchanged_on_disk(&self) -> bool {
        let version = self.engine.current_version().id().to_le_bytes();
        fs::read(self.dir.join(CURRENT_VERSION_FILE)).is_ok_and(|current| current.starts_with(&version))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use crate::map::{COPIES, DriveMap, MapOptions};
    use bytes::Bytes;
    use map::{OrderedMap, WriteSet};
    use types::ShardId;

    #[test]
    fn a_flush_that_meets_a_full_file_system_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let drive = DriveMap::open(dir.path(), &MapOptions::default()).unwrap();
        let (store, tree) = (drive.create(ShardId(0), 1).unwrap(), dir.path().join(COPIES).join("0.1"));
        // The engine's next version goes to a device that has no space.
        std::os::unix::fs::symlink("/dev/full", tree.join("v1")).unwrap();
        for key in 1..=10u8 {
            let mut changes = WriteSet::default();
            changes.record(&[key], Some(Bytes::from_static(b"value")));
            store.commit(&changes, &[key]).unwrap();
            assert_eq!(store.persist(), Err(error()));
        }
        assert!(!drive.has_failed());
        fs::remove_file(tree.join("v1")).unwrap();
        // A background attempt that had opened the device has ended when this flush begins.
        store.persist().unwrap();
        assert_eq!(fs::read_dir(tree.join(TABLES)).unwrap().count(), 2, "unfinished tables are left");
        drop((store, drive));

        let drive = DriveMap::open(dir.path(), &MapOptions::default()).unwrap();
        let store = drive.newest(ShardId(0)).unwrap().unwrap();
        assert!((1..=10u8).all(|key| store.get(&[key]).unwrap().is_some()));
    }
}
