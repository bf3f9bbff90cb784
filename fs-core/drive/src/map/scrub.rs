//! Scrubbing: compares whole table files with the checksums in the engine's table list.
//!
//! That also covers the parts that only a start reads, and values that newer ones hide.

use super::tree::Tree;
use env::durable;
use lsm_tree::AbstractTree;
use lsm_tree::checksum::ChecksummedWriter;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind};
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
        let Some((file, expected)) = self.open() else { return false };
        let mut hasher = ChecksummedWriter::new(io::sink());
        let read =
            file.and_then(|file| io::copy(&mut BufReader::with_capacity(READ_BYTES, file), &mut hasher));
        let damage = match read {
            Ok(_) if hasher.checksum().into_u128() == expected => return true,
            Ok(_) => "does not match its checksum".to_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(EIO) => {
                format!("cannot be read: {error}")
            }
            Err(error) => {
                tracing::warn!(table = self.id, %error, "cannot scrub a table of the metadata store");
                return true;
            }
        };
        if let Some(tree) = self.tree.upgrade() {
            drop(tree.common.damaged(tree.path(), &format!("table {} {damage}", self.id)));
        }
        true
    }

    /// The file and its checksum. Only this step holds the engine, so that no close waits for the read.
    fn open(&self) -> Option<(io::Result<File>, u128)> {
        let tree = self.tree.upgrade()?;
        let engine = tree.engine().ok()?;
        let version = engine.current_version();
        let table = version.iter_tables().find(|table| table.id() == self.id)?;
        let path = table.path.as_path();
        Some((durable::forget_cached(path).and_then(|()| File::open(path)), table.checksum().into_u128()))
    }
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
