//! Scrubbing: compares whole table files with the checksums in the engine's table list.
//!
//! That also covers the parts that only a start reads, and values that newer ones hide.

use super::tree::Tree;
use env::durable;
use lsm_tree::AbstractTree;
use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::file::CURRENT_VERSION_FILE;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

const READ_BYTES: usize = 1 << 20;
const EIO: i32 = 5;

/// One table file of a store. It does not keep the store open.
pub struct StoreTable {
    tree: Weak<Tree>,
    id: u64,
    /// The length of the file.
    pub bytes: u64,
}

pub(super) fn tables_of(tree: &Arc<Tree>) -> Vec<StoreTable> {
    let Ok(engine) = tree.engine() else { return Vec::new() };
    let (version, mut tables) = (engine.current_version(), Vec::new());
    for table in version.iter_tables() {
        let bytes = table.metadata.file_size;
        tables.push(StoreTable { tree: Arc::downgrade(tree), id: table.id(), bytes });
    }
    tables
}

impl StoreTable {
    /// Reads the file from the disk, and adds any damage to [`super::DriveMap::damage`]. Returns false if the table is no
    /// longer in use. Blocks on the disk.
    #[must_use]
    pub fn verify(&self) -> bool {
        let mut read = self.matches_checksum();
        if read.as_ref().is_some_and(Result::is_err) {
            // A drive that was absent may be back.
            read = self.matches_checksum();
        }
        let (Some(read), Some(tree)) = (read, self.tree.upgrade()) else { return false };
        let damage = match read {
            Ok(true) => return true,
            Ok(false) => "does not match its checksum".to_owned(),
            Err(error)
                if (error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(EIO))
                    && is_present(tree.path()) =>
            {
                format!("cannot be read: {error}")
            }
            Err(error) => {
                tracing::warn!(table = self.id, %error, "cannot scrub a table of the metadata store");
                return true;
            }
        };
        drop(tree.common.damaged(tree.path(), &format!("table {} {damage}", self.id)));
        true
    }

    fn matches_checksum(&self) -> Option<io::Result<bool>> {
        let (file, path, expected) = self.open()?;
        // A merge may have deleted the file since. It stays readable.
        let _ = durable::forget_cached(&path);
        let mut hasher = ChecksummedWriter::new(io::sink());
        let read =
            file.and_then(|file| io::copy(&mut BufReader::with_capacity(READ_BYTES, file), &mut hasher));
        Some(read.map(|_| hasher.checksum().into_u128() == expected))
    }

    /// The file, its path and its checksum. Only this step holds the engine, so that no close waits for the read. No
    /// merge deletes a table of the version that is held.
    fn open(&self) -> Option<(io::Result<File>, PathBuf, u128)> {
        let tree = self.tree.upgrade()?;
        let engine = tree.engine().ok()?;
        let version = engine.current_version();
        let table = version.iter_tables().find(|table| table.id() == self.id)?;
        let path = table.path.as_path();
        Some((File::open(path), path.to_owned(), table.checksum().into_u128()))
    }
}

/// Whether the disk gives another file of the store. If not, the drive is absent or has failed, which is no damage of a
/// table.
fn is_present(store: &Path) -> bool {
    let current = store.join(CURRENT_VERSION_FILE);
    durable::forget_cached(&current).is_ok() && std::fs::read(&current).is_ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::StoreTable;
    use crate::map::{COPIES, DriveMap, MapOptions};
    use bytes::Bytes;
    use map::WriteSet;
    use std::fs;
    use types::ShardId;

    #[test]
    fn a_missing_table_is_damage_unless_its_drive_is_absent() {
        let dir = tempfile::tempdir().unwrap();
        let drive = DriveMap::open(dir.path(), &MapOptions::default()).unwrap();
        let (store, mut changes) = (drive.create(ShardId(3), 1).unwrap(), WriteSet::default());
        changes.record(b"key", Some(Bytes::from_static(b"value")));
        store.commit(&changes, b"mark").unwrap();
        store.persist().unwrap();
        let (tables, stores, away) = (drive.tables(), dir.path().join(COPIES), dir.path().join("away"));
        fs::rename(&stores, &away).unwrap();
        assert!(tables[0].verify() && drive.damage().is_empty());
        fs::rename(&away, &stores).unwrap();
        fs::remove_file(stores.join(format!("3.1/tables/{}", tables[0].id))).unwrap();
        assert!(tables[0].verify() && drive.damage().len() == 1);
    }

    #[test]
    fn a_flipped_bit_anywhere_in_a_table_is_found() {
        for percent in [0, 50, 100] {
            let dir = tempfile::tempdir().unwrap();
            let drive = DriveMap::open(dir.path(), &MapOptions::default()).unwrap();
            let (store, mut changes) = (drive.create(ShardId(3), 1).unwrap(), WriteSet::default());
            changes.record(b"key", Some(Bytes::from(vec![7; 10_000])));
            store.commit(&changes, b"mark").unwrap();
            store.persist().unwrap();
            let tables = drive.tables();
            assert!(tables.len() == 1 && tables.iter().all(StoreTable::verify) && drive.damage().is_empty());

            let path = dir.path().join(COPIES).join(format!("3.1/tables/{}", tables[0].id));
            let mut content = fs::read(&path).unwrap();
            let at = (content.len() - 1) * percent / 100;
            content[at] ^= 1;
            fs::write(&path, content).unwrap();
            assert!(tables[0].verify());
            let damage = drive.damage();
            assert!(damage.len() == 1 && damage[0].shard == ShardId(3), "at {at}: {damage:?}");

            drive.release();
            assert!(!tables[0].verify());
        }
    }
}
