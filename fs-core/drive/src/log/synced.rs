//! The file `synced`: how far a voter's log has been durable. Format: docs/formats/log.md.
//!
//! It is written after each sync and never synced itself, so it can lag but cannot be ahead. A log that ends earlier
//! has therefore lost a durable record, which no torn write explains.

use parking_lot::Mutex;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const FILE: &str = "synced";
const VERSION: u8 = 1;

/// The number of a log file, and an offset in it.
pub(super) type Position = (u64, u64);

pub(super) struct SyncedEnd {
    path: PathBuf,
    file: Mutex<Option<File>>,
    written: Mutex<Position>,
}

fn encode((number, offset): Position) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.extend(number.to_be_bytes());
    bytes.extend(offset.to_be_bytes());
    let checksum = crc_fast::crc32_iso_hdlc(&bytes);
    bytes.extend(checksum.to_be_bytes());
    bytes
}

impl SyncedEnd {
    pub(super) fn new(dir: &Path) -> SyncedEnd {
        SyncedEnd { path: dir.join(FILE), file: Mutex::default(), written: Mutex::default() }
    }

    /// `None` if the file is missing or torn.
    pub(super) fn read(&self) -> Option<Position> {
        let bytes = fs::read(&self.path).ok()?;
        let field = |at: usize| bytes.get(at..)?.first_chunk::<8>().copied().map(u64::from_be_bytes);
        field(1).zip(field(9)).filter(|position| encode(*position) == bytes)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        self.file.lock().take();
        fs::remove_file(&self.path)?;
        env::durable::sync_parent(&self.path)
    }

    /// Notes the end of a write that is not durable yet.
    pub(super) fn note_write(&self, end: Position) {
        *self.written.lock() = end;
    }

    /// Stores the end of the last write, which must be durable. After a failure the file lags.
    pub(super) fn store(&self) {
        let mut file = self.file.lock();
        if file.is_none() {
            *file = File::options().write(true).create(true).truncate(false).open(&self.path).ok();
        }
        if let Some(file) = &*file {
            let _ = file.write_all_at(&encode(*self.written.lock()), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_frozen() {
        assert_eq!(encode((2, 3)), [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 249, 182, 67, 194]);
    }
}
