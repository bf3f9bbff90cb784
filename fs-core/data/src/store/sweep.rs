//! Finds chunks by group, and deletes those that are not on their cells' drives: the *strays* that moves of cells
//! leave, and the chunks of a drive that was given up and has returned.

use super::list::place;
use super::{DEADLINE, Drive, Inner, StripeStore};
use crate::{DataError, StripePlace};
use drive::service::{FREE_MAX, LIST_MAX};
use drive::{ChunkInfo, ChunkKey, DriveError, DriveReply, DriveRequest};
use placement::{CellState, DriveSpace, Table};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use types::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX};
use types::{DriveId, GroupId};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Which strays of live stripes are deleted. Their cell's drive must have the same chunk in any case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Strays {
    /// None: only those of dead stripes go.
    Dead,
    /// Those whose stripes have all their chunks, intact and in their cells.
    Surplus,
    /// Those of a group whose cells have just been copied.
    Moved(GroupId),
    /// Those of which their cell's drive has an intact copy. This makes space for chunks that exist nowhere.
    Duplicate,
}

/// What a drive holds, in bytes of chunks with their headers.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DriveContents {
    /// Its space.
    pub space: DriveSpace,
    /// It refuses large chunks although it has the bytes, as an aged drive does without `SplitChunks`.
    pub is_fragmented: bool,
    /// By row and position, whether or not the cell is the drive's own.
    pub cells: BTreeMap<(usize, usize), u64>,
}

pub(super) fn drive_error(drive: &Drive, error: DriveError) -> DataError {
    match error {
        DriveError::NoSpace => DataError::NoSpace,
        DriveError::Fenced { newest } => DataError::Fenced { newest },
        error => DataError::Unavailable(format!("drive {}: {error}", drive.id.0)),
    }
}

impl Drive {
    pub(super) async fn has_intact(&self, chunk: &ChunkInfo) -> bool {
        let reply = self.call(DriveRequest::Verify { key: chunk.key }, DEADLINE).await;
        matches!(reply, Ok(DriveReply::Whole(found)) if found == *chunk)
    }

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

    /// Lists a drive in service.
    ///
    /// # Errors
    /// `Unavailable`.
    #[env::boxed]
    pub async fn contents(&self, id: DriveId) -> Result<DriveContents, DataError> {
        let (view, drive) = (self.inner.view(), self.inner.drive(id)?);
        let Ok(DriveReply::Stat(stat)) = drive.call(DriveRequest::Stat, DEADLINE).await else {
            return Err(drive_error(&drive, DriveError::Closed));
        };
        let (mut cells, mut listing) = (BTreeMap::new(), Listing::new(drive, 0..1 << 16));
        while let Some(page) = listing.next().await? {
            for chunk in page {
                let row = view.map.row_index(chunk.key.group, chunk.key.chunk.stripe);
                let position = place(&chunk).and_then(|it| it.positions().nth(chunk.key.chunk.index.into()));
                if let Some(cell) = row.zip(position) {
                    *cells.entry(cell).or_default() += super::moves::stored_bytes(&chunk);
                }
            }
        }
        let is_fragmented = stat.longest < stat.free.min((CHUNK_BYTES_MAX + BLOCK_BYTES) as u64);
        Ok(DriveContents { space: super::capacity::space_of(&stat), is_fragmented, cells })
    }

    /// Whether a drive that is out of service can still be read, and has any chunk.
    #[env::boxed]
    pub async fn is_source(&self, id: DriveId) -> bool {
        let Some(peer) = self.inner.view().sources.get(&id).cloned() else { return false };
        let reply = tokio::time::timeout(DEADLINE, peer.call(DriveRequest::Stat)).await;
        matches!(reply, Ok(Ok(DriveReply::Stat(stat))) if stat.chunks > 0)
    }

    /// Deletes a drive's chunks whose cells are on other drives. It must not run while cells are being copied: it
    /// would delete the copies.
    ///
    /// A chunk goes only if its cell's drive has it too, or if its stripe `is_dead` in that group. So a map that was
    /// restored from an old copy cannot make this delete the last one.
    ///
    /// # Errors
    /// `Fenced`; `Unavailable` also if some strays had to stay because another drive does not answer.
    pub async fn delete_strays<F: Future<Output = bool>>(
        &self,
        id: DriveId,
        which: Strays,
        is_dead: impl Fn(ChunkKey) -> F,
    ) -> Result<(), DataError> {
        self.outlive_former_maps().await;
        self.await_siblings().await?;
        let groups = match which {
            Strays::Moved(group) => u32::from(group.0)..u32::from(group.0) + 1,
            Strays::Dead | Strays::Surplus | Strays::Duplicate => 0..1 << 16,
        };
        let (mut result, epoch) = (Ok(()), self.epoch());
        let mut listing = Listing::new(self.inner.drive(id)?, groups);
        while let Some(page) = listing.next().await? {
            // After the listing, so that no listed chunk was written under a newer map.
            let (view, mut strays) = (self.inner.view(), Vec::new());
            for chunk in page {
                // A rebuild may need these chunks now, and must not wait for the sweep.
                if which == Strays::Surplus && self.epoch() != epoch {
                    return Err(DataError::Unavailable("the cluster map has changed".into()));
                }
                let Some(place) = place(&chunk) else { continue };
                let cells = place.cells(&view.map).unwrap_or_default();
                // There is none if its table was dropped while the drive was away.
                let cell = cells.get(usize::from(chunk.key.chunk.index));
                if cell.is_some_and(|cell| cell.drive == id) {
                    continue;
                }
                if is_dead(chunk.key).await {
                    strays.push(chunk.key);
                } else if let Some(cell) =
                    cell.filter(|cell| which != Strays::Dead && cell.state == CellState::Serving)
                {
                    match self.can_spare(&chunk, &place, cell.drive, which).await {
                        Ok(can_spare) => strays.extend(can_spare.then_some(chunk.key)),
                        Err(error) => result = Err(error),
                    }
                }
            }
            self.inner.delete(&listing.drive, &strays).await?;
        }
        result
    }

    /// Whether a stray of a live stripe may be deleted. Its cell is on `drive`.
    #[env::boxed]
    async fn can_spare(
        &self,
        stray: &ChunkInfo,
        place: &StripePlace,
        drive: DriveId,
        which: Strays,
    ) -> Result<bool, DataError> {
        let drive = self.inner.drive(drive)?;
        if drive.list(stray.key, 1).await?.first() != Some(stray) {
            return Ok(false);
        }
        match which {
            Strays::Dead => Ok(false),
            Strays::Moved(_) => Ok(true),
            Strays::Duplicate => Ok(drive.has_intact(stray).await),
            Strays::Surplus => match self.repair(place).await {
                Ok(report) if report.away.is_empty() => Ok(true),
                Ok(_) => Err(DataError::Unavailable(format!("stripe {} is incomplete", place.stripe.0))),
                Err(DataError::Lost(_)) => Ok(false),
                Err(error) => Err(error),
            },
        }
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
