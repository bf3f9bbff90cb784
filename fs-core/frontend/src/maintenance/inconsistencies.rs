//! The files whose changes a shard has refused because their records contradict each other.

use super::Maintenance;
use std::collections::BTreeMap;
use types::{FileId, FsError};
use vfs::Subject;

const FILES_MAX: usize = 16;

/// Each file with its name, once that has been looked up.
pub(super) type Inconsistent = parking_lot::Mutex<BTreeMap<FileId, Option<String>>>;

impl Maintenance<'_> {
    pub(crate) fn note_inconsistent(self, file: FileId) {
        let mut files = self.state.inconsistent.lock();
        if files.len() < FILES_MAX {
            files.entry(file).or_default();
        }
    }

    /// The paths of such files that this run has met and that still exist. Each begins with its filesystem.
    #[env::boxed]
    pub async fn inconsistent_files(&self) -> Vec<String> {
        let files = self.state.inconsistent.lock().clone();
        for (file, name) in files {
            if matches!(self.core.inode(file).await, Err(FsError::Stale)) {
                self.state.inconsistent.lock().remove(&file);
            } else if name.is_none() {
                let name = self.name_of_file(file).await;
                self.state.inconsistent.lock().insert(file, name);
            }
        }
        self.state.inconsistent.lock().values().flatten().cloned().collect()
    }

    pub(crate) async fn name_of_file(self, file: FileId) -> Option<String> {
        let (filesystem, _) =
            self.core.filesystems().await.ok()?.into_iter().find(|(_, fs)| *fs == file.fs)?;
        Some(match self.core.audit().path_of(&Subject::File(file)).await {
            Some(path) => format!("{filesystem}{}", String::from_utf8_lossy(&path)),
            None => format!("{filesystem}, inode {}", file.ino.0),
        })
    }
}
