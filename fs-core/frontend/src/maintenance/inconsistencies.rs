//! The files and records for which requests fail, because a record cannot be decoded or contradicts another.

use super::Maintenance;
use crate::Frontend;
use map::OrderedMap;
use namespace::snapshots::queries::entries_in;
use namespace::undecodable::is_undecodable;
use std::collections::BTreeMap;
use types::{FileId, FsError};
use vfs::Subject;

/// The files that are remembered, and the files and the records that are reported.
const FILES_MAX: usize = 1024;
const REPORTED_MAX: usize = 16;
/// The directory entries that are searched for the name of a damaged inode, in pages.
const PAGE: usize = 1024;
const PAGES_MAX: usize = 64;

/// Each file with its name, once that has been looked up.
pub(super) type Inconsistent = parking_lot::Mutex<BTreeMap<FileId, Option<String>>>;

impl Maintenance<'_> {
    pub(crate) fn note_inconsistent(self, file: FileId) {
        let mut files = self.state.inconsistent.lock();
        if files.len() < FILES_MAX {
            files.entry(file).or_default();
        }
    }

    /// Whether this run has met damage in the records that `file` needs.
    pub(crate) fn is_damaged(self, file: FileId) -> bool {
        self.core.undecodable.affects(file) || self.state.inconsistent.lock().contains_key(&file)
    }

    /// The paths of the first such files that this run has met and that still exist. Each begins with its filesystem.
    #[env::boxed]
    pub async fn inconsistent_files(&self) -> Vec<String> {
        for (key, file) in self.core.undecodable.records() {
            if is_repaired(self.core, &key).await {
                self.core.undecodable.remove(&key);
                self.state.inconsistent.lock().retain(|other, _| Some(*other) != file);
            } else if let Some(file) = file.filter(|file| file.fs.is_live()) {
                self.note_inconsistent(file);
            }
        }
        let (files, mut paths) = (self.state.inconsistent.lock().clone(), Vec::new());
        for (file, mut name) in files {
            if paths.len() == REPORTED_MAX {
                break;
            }
            if matches!(self.core.inode(file).await, Err(FsError::Stale)) {
                self.state.inconsistent.lock().remove(&file);
                continue;
            }
            if name.is_none() {
                name = self.name_of_file(file).await;
                self.state.inconsistent.lock().insert(file, name.clone());
            }
            paths.extend(name);
        }
        paths
    }

    /// The keys of the first undecodable records that are of no file in [`Self::inconsistent_files`]. Call that first.
    #[must_use]
    pub fn undecodable_keys(self) -> Vec<Vec<u8>> {
        let (records, files) = (self.core.undecodable.records(), self.state.inconsistent.lock());
        let unnamed = records.into_iter().filter(|(_, file)| file.is_none_or(|it| !files.contains_key(&it)));
        unnamed.map(|(key, _)| key).take(REPORTED_MAX).collect()
    }

    pub(crate) async fn name_of_file(self, file: FileId) -> Option<String> {
        let (filesystem, _) =
            self.core.filesystems().await.ok()?.into_iter().find(|(_, fs)| *fs == file.fs)?;
        let mut path = self.core.audit().path_of(&Subject::File(file)).await;
        if path.is_none()
            && self.core.undecodable.affects(file)
            && let Some(entry) = entry_in_slot(self.core, file).await
        {
            path = self.core.audit().path_of(&entry).await;
        }
        Some(match path {
            Some(path) => format!("{filesystem}{}", String::from_utf8_lossy(&path)),
            None => format!("{filesystem}, inode {}", file.ino.0),
        })
    }
}

/// Whether the record has been replaced or deleted. Its key may be one that only a snapshot or a clone shows.
async fn is_repaired(frontend: &Frontend, key: &[u8]) -> bool {
    let is_damaged = |map: &dyn OrderedMap| -> namespace::queries::Answer<bool> {
        Ok(map.get(key)?.is_some_and(|value| is_undecodable(key, &value)))
    };
    if frontend.query_stale(is_damaged).await != Ok(false) {
        return false;
    }
    matches!(frontend.unlocked(|| frontend.query(is_damaged)).await, Ok(false) | Err(FsError::Stale))
}

/// A name of a file whose inode cannot tell its parent. A file is created in the slot of its directory entry.
async fn entry_in_slot(frontend: &Frontend, file: FileId) -> Option<Subject> {
    let (place, mut from) = ((file.fs, file.ino.slot()), Vec::new());
    for _ in 0..PAGES_MAX {
        let page = frontend.query_decodable(|map| entries_in(map, place, &from, PAGE)).await.ok()?;
        from.clone_from(&page.last()?.2);
        if let Some((ino, entry, _)) = page.into_iter().find(|(_, entry, _)| entry.ino == file.ino) {
            return Some(Subject::Entry(FileId { ino, ..file }, entry.name));
        }
    }
    None
}
