//! Finds the ranges that a replica lacks because its source could not read them (`namespace::replica::missing`).

use super::Snapshots;
use map::OrderedMap;
use namespace::clones::CloneView;
use namespace::queries::Answer;
use namespace::queries::content::Place;
use namespace::replica::{FileRange, missing};
use namespace::tier::records::ObjectId;
use std::collections::BTreeSet;
use types::{ByteRange, FileId, FsError, FsId};
use vfs::Subject;

/// The files that a message names.
const NAMED_MAX: usize = 10;

impl Snapshots<'_> {
    /// Reads what clients see, or with `is_staged` the live keys of a replica.
    async fn read_replica<T: Send>(
        self,
        is_staged: bool,
        query: impl Fn(&dyn OrderedMap) -> Answer<T> + Sync,
    ) -> Result<T, FsError> {
        if is_staged {
            let live = |map: &dyn OrderedMap| query(&CloneView::new(map));
            self.core.unlocked(|| self.core.query_with_removed(live)).await
        } else {
            self.core.unlocked(|| self.core.query_across(&query)).await
        }
    }

    /// The written extents in a range, each with whether its data are missing.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn written_extents(
        &self,
        file: FileId,
        range: ByteRange,
        is_staged: bool,
    ) -> Result<Vec<(ByteRange, bool)>, FsError> {
        let (mut found, mut offset) = (Vec::new(), range.offset);
        while offset < range.end {
            let rest = ByteRange { offset, end: range.end };
            let (page, next) = self.read_replica(is_staged, |map| missing::extents(map, file, rest)).await?;
            for extent in page {
                if extent.place != Place::Unwritten {
                    found.push((extent.range, extent.place == Place::Missing));
                }
            }
            offset = next;
        }
        Ok(found)
    }

    /// Whether an unreadable range has data in an object store that is failing, so that they return with the store.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn awaits_store(&self, file: FileId, range: ByteRange) -> Result<bool, FsError> {
        if self.core.tier().tier_report().outages.is_empty() {
            return Ok(false);
        }
        let (mut objects, mut offset) = (BTreeSet::<ObjectId>::new(), range.offset);
        while offset < range.end {
            let rest = ByteRange { offset, end: range.end };
            let (page, next) = self.read_replica(false, |map| missing::extents(map, file, rest)).await?;
            for extent in page {
                if let Place::Stripe { stripe, record, .. } = extent.place {
                    objects.extend(record.object(stripe));
                }
            }
            offset = next;
        }
        for id in objects {
            if self.core.tier().awaits_store(id).await {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The ranges in which a filesystem or a snapshot lacks data. With `is_staged`, those of a transfer in progress.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn missing_ranges(&self, fs: FsId, is_staged: bool) -> Result<Vec<FileRange>, FsError> {
        let mut found = Vec::new();
        for (ino, range) in self.read_replica(is_staged, |map| missing::list(map, fs)).await? {
            let extents = self.written_extents(FileId { fs, ino }, range, is_staged).await?;
            if extents.iter().any(|(_, is_missing)| *is_missing) {
                found.push((ino, range));
            }
        }
        Ok(found)
    }

    /// The paths of the first files that sorted `ranges` belong to. Deleted files are left out.
    #[env::boxed]
    pub async fn name_files(&self, fs: FsId, ranges: &[FileRange]) -> Vec<String> {
        let mut files: Vec<FileId> = ranges.iter().map(|&(ino, _)| FileId { fs, ino }).collect();
        files.dedup();
        let mut names = Vec::new();
        for file in files {
            if names.len() == NAMED_MAX {
                break;
            }
            if !matches!(self.core.inode(file).await.map(|it| it.links), Ok(0) | Err(FsError::Stale)) {
                names.push(match self.core.audit().path_of(&Subject::File(file)).await {
                    Some(path) => String::from_utf8_lossy(&path).into_owned(),
                    None => format!("inode {}", file.ino.0),
                });
            }
        }
        names
    }
}
