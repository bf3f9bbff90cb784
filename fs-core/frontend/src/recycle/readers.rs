//! Finds the entries that clients are reading. A copy out of a bin may need space, and must not get it from its source.

use super::{BinEntry, RecycleBins};
use crate::owners::peers::Upkeep;
use std::collections::HashMap;
use types::{FileId, FileKind, FsError, Time};

/// A file counts as in use for this long after a read, because NFSv3 has no opens.
const RECENT_SECONDS: i64 = 60;
const GENERATION_FILES: usize = 1 << 16;

/// When files were last read. The older generation is forgotten when the newer one is full.
#[derive(Default)]
pub(super) struct Reads {
    newer: HashMap<FileId, Time>,
    older: HashMap<FileId, Time>,
}

impl RecycleBins<'_> {
    pub(crate) fn note_read(self, file: FileId) {
        if self.state.apply_to(file.fs) {
            let (now, reads) = (self.now(), &mut *self.state.reads.lock());
            if reads.newer.len() >= GENERATION_FILES {
                reads.older = std::mem::take(&mut reads.newer);
            }
            reads.newer.insert(file, now);
        }
    }

    /// Whether an entry is open, or was read a moment ago and after its deletion.
    ///
    /// # Errors
    /// Its owner cannot be asked.
    #[env::boxed]
    pub async fn has_reader(&self, entry: &BinEntry) -> Result<bool, FsError> {
        let (file, owners) = (entry.attr.file, self.core.owners());
        if entry.attr.kind != FileKind::File {
            Ok(false)
        } else if owners.owns(file) {
            Ok(self.is_read_since(file, entry.deleted))
        } else {
            Ok(owners
                .call(owners.map().of_file(file), Upkeep::IsReadSince(file, entry.deleted))
                .await?
                .number()?
                > 0)
        }
    }

    /// The part of [`Self::has_reader`] that runs at the file's owner.
    pub(crate) fn is_read_since(self, file: FileId, deleted: Time) -> bool {
        if self.core.inodes.find(file).is_some_and(|active| active.state.lock().opens > 0) {
            return true;
        }
        let reads = self.state.reads.lock();
        let read = reads.newer.get(&file).or_else(|| reads.older.get(&file));
        read.is_some_and(|read| *read > deleted && (self.now().seconds - read.seconds).abs() < RECENT_SECONDS)
    }
}
