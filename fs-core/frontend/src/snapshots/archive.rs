//! What the `archive` crate needs beyond the VFS interface: its record, and a snapshot's inodes in order.

use super::Snapshots;
use bytes::Bytes;
use namespace::Action;
use namespace::records::Body;
use namespace::snapshots::archive::{self, Archive};
use std::sync::Arc;
use types::{Attr, Cred, FileId, FsError, FsId, InodeId, Slot};

/// While this exists, no schedule deletes the snapshots.
pub struct SnapshotHold {
    _held: Arc<Vec<FsId>>,
}

impl Snapshots<'_> {
    /// The revision and the content of a filesystem's archive record.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn archive_record(&self, fs: FsId) -> Result<(u64, Bytes), FsError> {
        let Archive { revision, value } =
            self.core.unlocked(|| self.core.query_with_removed(|map| archive::archive(map, fs))).await?;
        Ok((revision, value))
    }

    /// Replaces that record, if it still has the revision `seen`.
    ///
    /// # Errors
    /// [`FsError::Busy`] if it does not, [`FsError::NotSupported`] without `Feature::Archives`, and those of the shard.
    #[env::boxed]
    pub async fn set_archive_record(&self, fs: FsId, seen: u64, value: Bytes) -> Result<(), FsError> {
        let action = Action::SetArchive { revision: seen.saturating_add(1), value };
        self.core.propose_as(Cred::root(), fs, action).await.map(drop)
    }

    /// Whether a filesystem waits for its key, so that its data can be neither archived nor restored.
    #[env::boxed]
    pub async fn waits_for_key(&self, fs: FsId) -> bool {
        self.core.encodings().is_locked(fs).await
    }

    /// Keeps schedules from deleting snapshots of `fs`.
    #[must_use]
    pub fn hold_snapshots(self, fs: FsId, snapshots: Vec<FsId>) -> SnapshotHold {
        let held = Arc::new(snapshots);
        self.state.edit(fs, |known| {
            known.held.retain(|other| other.strong_count() > 0);
            known.held.push(Arc::downgrade(&held));
        });
        SnapshotHold { _held: held }
    }

    /// Whether the snapshot of this name has a hold.
    pub(super) fn is_held(self, fs: FsId, name: &str) -> bool {
        let held = self.state.edit(fs, |known| known.held.clone());
        held.iter()
            .filter_map(std::sync::Weak::upgrade)
            .any(|held| self.snapshot(fs, name).is_ok_and(|(_, info)| held.contains(&info.id)))
    }

    /// The slots in which a snapshot that exists now may have inodes.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn snapshot_slots(&self) -> Result<Vec<Slot>, FsError> {
        if !self.core.shards.settled().await {
            return Err(FsError::Delay);
        }
        self.used_slots(&self.core.view_of_all().await?).await
    }

    /// Where a file ends, or the offset of its unfinished truncation. Extents from there on read as a hole.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn end_of_data(&self, file: FileId) -> Result<u64, FsError> {
        let inode = self.core.inode(file).await?;
        let cut = if let Body::File(body) = &inode.body { body.cut } else { None };
        Ok(cut.map_or(inode.size, |cut| cut.min(inode.size)))
    }

    /// Some of a snapshot's inodes in the slot of `from`, from `from` up to `last`, and the inode to go on with. Each has a
    /// digest of its extents: a write-back of several commands changes a file's attributes only with the first.
    ///
    /// # Errors
    /// [`FsError::Stale`] if the snapshot has been deleted; any error from reading the metadata.
    #[env::boxed]
    pub async fn snapshot_inodes(
        &self,
        from: FileId,
        last: InodeId,
    ) -> Result<(Vec<(Attr, [u8; 16])>, Option<InodeId>), FsError> {
        let (page, next) =
            self.core.unlocked(|| self.core.query(|map| archive::inodes_from(map, from, last))).await?;
        let mut found = Vec::with_capacity(page.len());
        for attr in page {
            let (file, mut digest, mut position) = (attr.file, [0; 16], (attr.used > 0).then_some(0));
            while let Some(offset) = position {
                let step =
                    || self.core.query(move |map| archive::digest_extents(map, file, (digest, offset)));
                (digest, position) = self.core.unlocked(step).await?;
                tokio::task::consume_budget().await;
            }
            found.push((attr, digest));
        }
        // The records of a filesystem that is removed meanwhile read as missing.
        self.core.removals().present(self.state.live_of(from.fs)?).await?;
        Ok((found, next))
    }
}
