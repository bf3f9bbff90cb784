//! Finds chunks by group, and deletes those that moves of cells have left on other drives.

use super::list::place;
use super::{DEADLINE, Drive, Inner, StripeStore};
use crate::DataError;
use cluster::{CellState, Table};
use drive::service::{FREE_MAX, LIST_MAX};
use drive::{ChunkInfo, ChunkKey, DriveError, DriveReply, DriveRequest};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use types::{DriveId, GroupId};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn drive_error(drive: &Drive, error: DriveError) -> DataError {
    match error {
        DriveError::NoSpace => DataError::NoSpace,
        DriveError::Fenced { newest } => DataError::Fenced { newest },
        error => DataError::Unavailable(format!("drive {}: {error}", drive.id.0)),
    }
}

impl Drive {
    pub(super) async fn list(&self, from: ChunkKey, limit: usize) -> Result<Vec<ChunkInfo>, DataError> {
        match self.call(DriveRequest::List { from, limit: limit as u32 }, DEADLINE).await {
            Ok(DriveReply::Chunks(chunks)) => Ok(chunks),
            Ok(_) => Err(drive_error(self, DriveError::Failed("unexpected reply".into()))),
            Err(error) => Err(drive_error(self, error)),
        }
    }
}

impl Inner {
    pub(super) fn drive(&self, id: DriveId) -> Result<Arc<Drive>, DataError> {
        self.view().drives.get(&id).cloned().ok_or_else(|| DataError::Unavailable(format!("drive {}", id.0)))
    }

    pub(super) async fn delete(&self, drive: &Drive, keys: &[ChunkKey]) -> Result<(), DataError> {
        for part in keys.chunks(FREE_MAX) {
            let request = DriveRequest::Free { keys: part.to_vec(), writer: self.writer };
            drive.call(request, DEADLINE).await.map_err(|error| drive_error(drive, error))?;
        }
        Ok(())
    }
}

/// The chunks that a drive has of some groups, a page at a time.
pub(super) struct Listing {
    pub(super) drive: Arc<Drive>,
    from: Option<ChunkKey>,
    end: u32,
}

impl Listing {
    pub(super) fn new(drive: Arc<Drive>, groups: Range<u32>) -> Listing {
        let from =
            u16::try_from(groups.start).ok().map(|id| ChunkKey { group: GroupId(id), ..ChunkKey::FIRST });
        Listing { drive, from, end: groups.end }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Vec<ChunkInfo>>, DataError> {
        let Some(from) = self.from else { return Ok(None) };
        let mut page = self.drive.list(from, LIST_MAX).await?;
        self.from = page.last().and_then(|last| last.key.next());
        page.retain(|chunk| u32::from(chunk.key.group.0) < self.end);
        Ok(Some(page).filter(|page| !page.is_empty()))
    }
}

impl StripeStore {
    /// Waits until no request uses a map that was replaced before the call.
    #[env::boxed]
    pub async fn outlive_former_maps(&self) {
        let former = self.inner.former_views.lock().clone();
        while former.iter().any(|view| view.strong_count() > 0) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes a drive's chunks, of one group or of all, whose cells are complete on other drives. It must not run
    /// while cells are being copied or rebuilt: it would delete the copies.
    ///
    /// A chunk goes only if its cell's drive has it too, or if its stripe `is_dead` in that group. So a map that was
    /// restored from an old copy cannot make this delete the last one.
    ///
    /// # Errors
    /// `Unavailable`, `Fenced`.
    pub async fn delete_strays<F: Future<Output = bool>>(
        &self,
        id: DriveId,
        group: Option<GroupId>,
        is_dead: impl Fn(ChunkKey) -> F,
    ) -> Result<(), DataError> {
        self.outlive_former_maps().await;
        self.await_siblings().await?;
        let groups = group.map_or(0..1 << 16, |group| u32::from(group.0)..u32::from(group.0) + 1);
        let mut listing = Listing::new(self.inner.drive(id)?, groups);
        while let Some(page) = listing.next().await? {
            // After the listing, so that no listed chunk was written under a newer map.
            let (view, mut strays) = (self.inner.view(), Vec::new());
            for chunk in page {
                let cells = place(&chunk).and_then(|place| place.cells(&view.map).ok());
                let cell = cells.and_then(|cells| cells.get(usize::from(chunk.key.chunk.index)).copied());
                let Some(cell) = cell.filter(|cell| cell.state == CellState::Serving && cell.drive != id)
                else {
                    continue;
                };
                let twin = self.inner.drive(cell.drive)?.list(chunk.key, 1).await?;
                if twin.first() == Some(&chunk) || is_dead(chunk.key).await {
                    strays.push(chunk.key);
                }
            }
            self.inner.delete(&listing.drive, &strays).await?;
        }
        Ok(())
    }

    /// Whether any drive has a chunk of a table's groups.
    ///
    /// # Errors
    /// `Unavailable` if a drive in service does not answer.
    #[env::boxed]
    pub async fn has_chunks(&self, table: Table) -> Result<bool, DataError> {
        let view = self.inner.view();
        for info in view.map.drives.iter().filter(|drive| drive.state.is_in_service()) {
            if Listing::new(self.inner.drive(info.id)?, table.group_ids()).next().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
