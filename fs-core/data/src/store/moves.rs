//! Moves cells to other drives while their rows are read and written.
//!
//! A cell stays on its drive, complete, until the other drive has a copy of every chunk, so no redundancy is lost and
//! a crash needs no recovery. The chunks are copied from a listing; the stripes that change meanwhile are tracked, and
//! copied after that. The last few are copied, and the map is switched, while all changes of chunks wait at a gate.

use super::gather::{Gather, Window};
use super::list::place;
use super::sweep::{Listing, drive_error};
use super::{DEADLINE, Inner, StripeStore, View};
use crate::{DataError, StripePlace};
use cluster::CellMove;
use drive::{ChunkInfo, ChunkKey, DriveError, DriveReply, DriveRequest, WriteChunk};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard};
use tokio::task::JoinSet;
use types::limits::BLOCK_BYTES;
use types::{DriveId, GroupId};

/// Chunks that are copied at the same time; clients need the drives too.
const CONCURRENCY: usize = 4;
/// The gate closes when a round has copied at most so many stripes, or after so many rounds.
const LAST_STRIPES: usize = 8;
const ROUNDS_MAX: usize = 16;
/// How long new changes wait behind a slow one before the move gives way.
const GATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The rows that are being copied, and their stripes that have changed.
pub(super) struct Tracked {
    rows: BTreeSet<usize>,
    changed: Vec<StripePlace>,
}

/// A write or free of chunks that has passed the gate. It is tracked when it ends.
pub(super) struct Change<'a> {
    inner: &'a Inner,
    places: Vec<StripePlace>,
    _gate: RwLockReadGuard<'a, ()>,
}

impl Change<'_> {
    pub(super) fn touches(&mut self, places: &[StripePlace]) {
        // Tracking begins only while the gate is closed.
        if self.inner.tracked.lock().is_some() {
            self.places.extend(places);
        }
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        if self.places.is_empty() {
            return;
        }
        let view = self.inner.view();
        if let Some(Tracked { rows, changed }) = &mut *self.inner.tracked.lock() {
            let row = |place: &StripePlace| view.map.row_index(place.group, place.stripe);
            changed
                .extend(self.places.iter().filter(|place| row(place).is_some_and(|row| rows.contains(&row))));
        }
    }
}

impl Inner {
    /// Call this before taking the view under which chunks are changed.
    pub(super) async fn begin_change(&self) -> Change<'_> {
        Change { inner: self, places: Vec::new(), _gate: self.gate.read().await }
    }

    async fn close_gate(&self) -> Result<RwLockWriteGuard<'_, ()>, DataError> {
        let closed = tokio::time::timeout(GATE_TIMEOUT, self.gate.write()).await;
        closed.map_err(|_| DataError::Unavailable("a write does not end".into()))
    }
}

/// Cells whose chunks have been copied to their new drives. Dropping it abandons the move; the copies stay for
/// another attempt, or for [`StripeStore::delete_strays`].
pub struct CellCopies {
    inner: Arc<Inner>,
    /// The map for which the moves were planned.
    view: Arc<View>,
    moves: BTreeMap<(usize, usize), CellMove>,
}

impl Drop for CellCopies {
    fn drop(&mut self) {
        *self.inner.tracked.lock() = None;
    }
}

/// One chunk to bring up to date on the new drive.
#[derive(Clone, Copy)]
enum Job {
    Copy(ChunkInfo),
    /// It was written or freed, or both.
    Changed(ChunkKey),
}

impl StripeStore {
    /// Copies the chunks of cells to their new drives, and calls `copied` with the bytes of each. `epoch` is that of
    /// the map for which `moves` were planned. One task moves cells, one call at a time.
    ///
    /// # Errors
    /// `NoSpace`, `Lost`, `Fenced`; `Unavailable` also if the map changes meanwhile.
    pub async fn copy_cells(
        &self,
        epoch: u64,
        moves: &[CellMove],
        copied: &(dyn Fn(u64) + Sync),
    ) -> Result<CellCopies, DataError> {
        let by_cell = moves.iter().map(|step| ((step.row, step.cell), *step)).collect();
        let copies = CellCopies { inner: self.inner.clone(), view: self.inner.view(), moves: by_cell };
        if copies.view.map.epoch != epoch {
            return Err(map_changed());
        }
        {
            let _closed = self.inner.close_gate().await?;
            let rows = moves.iter().map(|step| step.row).collect();
            *self.inner.tracked.lock() = Some(Tracked { rows, changed: Vec::new() });
        }
        copies.copy_listed(copied).await?;
        Ok(copies)
    }
}

fn map_changed() -> DataError {
    DataError::Unavailable("the cluster map has changed".into())
}

impl CellCopies {
    /// Completes the copies, and runs `commit` while no chunk changes. When that returns, the store must have the map
    /// that is durable, with the moves or without.
    ///
    /// # Errors
    /// As [`StripeStore::copy_cells`]; `commit` has not run then.
    pub async fn switch<T>(self, commit: impl Future<Output = T>) -> Result<T, DataError> {
        for _ in 0..ROUNDS_MAX {
            if self.copy_changed().await? <= LAST_STRIPES {
                break;
            }
        }
        let _closed = self.inner.close_gate().await?;
        self.copy_changed().await?;
        self.check_map()?;
        Ok(commit.await)
    }

    fn check_map(&self) -> Result<(), DataError> {
        if self.inner.view().map.epoch == self.view.map.epoch { Ok(()) } else { Err(map_changed()) }
    }

    /// The move of the cell that holds chunk `index` of a stripe.
    fn move_of(&self, place: &StripePlace, index: usize) -> Option<CellMove> {
        let row = self.view.map.row_index(place.group, place.stripe)?;
        self.moves.get(&(row, place.positions().nth(index)?)).copied()
    }

    fn move_of_chunk(&self, chunk: &ChunkInfo) -> Option<CellMove> {
        self.move_of(&place(chunk)?, usize::from(chunk.key.chunk.index))
    }

    /// A listing for each drive and group at one `end` of the moves.
    fn listings(&self, end: fn(&CellMove) -> DriveId) -> Result<Vec<Listing>, DataError> {
        let of_move = |step: &CellMove| Some((end(step), self.view.map.group_of_row(step.row)?));
        let parts: BTreeSet<(DriveId, GroupId)> = self.moves.values().filter_map(of_move).collect();
        let listing = |(drive, group): (DriveId, GroupId)| {
            Ok(Listing::new(self.inner.drive(drive)?, u32::from(group.0)..u32::from(group.0) + 1))
        };
        parts.into_iter().map(listing).collect()
    }

    async fn copy_listed(&self, copied: &(dyn Fn(u64) + Sync)) -> Result<(), DataError> {
        // What an interrupted attempt has copied. Stripes never change, so it is still right, unless it was freed.
        let mut earlier: BTreeMap<ChunkKey, (ChunkInfo, CellMove)> = BTreeMap::new();
        for mut listing in self.listings(|step| step.to)? {
            while let Some(page) = listing.next().await? {
                for chunk in page {
                    if let Some(step) = self.move_of_chunk(&chunk).filter(|step| step.to == listing.drive.id)
                    {
                        earlier.insert(chunk.key, (chunk, step));
                    }
                }
            }
        }
        for mut listing in self.listings(|step| step.from)? {
            while let Some(page) = listing.next().await? {
                let mut jobs = Vec::new();
                for chunk in page {
                    let step = self.move_of_chunk(&chunk).filter(|step| step.from == listing.drive.id);
                    match step.map(|step| (step, earlier.remove(&chunk.key))) {
                        Some((step, Some(found))) if found == (chunk, step) => copied(stored_bytes(&chunk)),
                        Some((step, _)) => jobs.push((step, Job::Copy(chunk))),
                        None => {}
                    }
                }
                self.run(jobs, copied).await?;
            }
            self.copy_changed().await?;
        }
        let left = earlier.into_iter().map(|(key, (_, step))| (step, Job::Changed(key))).collect();
        self.run(left, &|_| ()).await
    }

    /// Copies or frees the chunks of the stripes that have changed, and returns the number of those stripes.
    async fn copy_changed(&self) -> Result<usize, DataError> {
        let changed = self.inner.tracked.lock().as_mut().map(|tracked| std::mem::take(&mut tracked.changed));
        let changed = changed.ok_or_else(|| DataError::Invalid("two moves of cells at a time".into()))?;
        let mut jobs = BTreeMap::new();
        for place in &changed {
            for index in 0..place.scheme.width() {
                jobs.extend(self.move_of(place, index).map(|step| ((place.key(index), step.cell), step)));
            }
        }
        let jobs = jobs.into_iter().map(|((key, _), step)| (step, Job::Changed(key))).collect();
        self.run(jobs, &|_| ()).await?;
        Ok(changed.len())
    }

    async fn run(&self, jobs: Vec<(CellMove, Job)>, copied: &(dyn Fn(u64) + Sync)) -> Result<(), DataError> {
        let (mut jobs, mut running) = (jobs.into_iter(), JoinSet::new());
        loop {
            self.check_map()?;
            while running.len() < CONCURRENCY
                && let Some((step, job)) = jobs.next()
            {
                running.spawn(run_job(self.inner.clone(), step, job));
            }
            let Some(ended) = running.join_next().await else { return Ok(()) };
            copied(ended.map_err(|error| DataError::Unavailable(error.to_string()))??);
        }
    }
}

fn stored_bytes(chunk: &ChunkInfo) -> u64 {
    (u64::from(chunk.blocks) + 1) * BLOCK_BYTES as u64
}

/// Makes the new drive's chunk equal to the old drive's, and returns the bytes copied.
async fn run_job(inner: Arc<Inner>, step: CellMove, job: Job) -> Result<u64, DataError> {
    let (from, to) = (inner.drive(step.from)?, inner.drive(step.to)?);
    let chunk = match job {
        Job::Copy(chunk) => chunk,
        Job::Changed(key) => match from.list(key, 1).await?.into_iter().find(|chunk| chunk.key == key) {
            Some(chunk) => chunk,
            None => return delete_copy(&inner, step, key).await,
        },
    };
    let ChunkInfo { key, shape, blocks } = chunk;
    let write = match from.call(DriveRequest::Read { key, first: 0, count: blocks }, DEADLINE).await {
        // The new drive verifies the checksums.
        Ok(DriveReply::Data(found)) if found.info == chunk && found.crcs.len() == usize::from(blocks) => {
            WriteChunk {
                key,
                shape,
                writer: inner.writer,
                data: found.data,
                crcs: found.crcs,
                replace: true,
                purpose: drive::Purpose::Ordinary,
                verified: false,
            }
        }
        Err(DriveError::NotFound) => return delete_copy(&inner, step, key).await,
        _ => WriteChunk {
            replace: true,
            ..WriteChunk::new(key, shape, inner.writer, reconstruct(&inner, &chunk).await?)
        },
    };
    to.call(DriveRequest::Write(write), DEADLINE).await.map_err(|error| drive_error(&to, error))?;
    Ok(stored_bytes(&chunk))
}

/// Deletes the copy of a chunk that the old drive no longer has. A chunk with that key may belong to another cell,
/// which the new drive has until the switch; that one stays.
async fn delete_copy(inner: &Inner, step: CellMove, key: ChunkKey) -> Result<u64, DataError> {
    let to = inner.drive(step.to)?;
    let found = to.list(key, 1).await?.into_iter().find(|chunk| chunk.key == key);
    let cell = found.and_then(|chunk| place(&chunk)?.positions().nth(usize::from(key.chunk.index)));
    if cell == Some(step.cell) {
        inner.delete(&to, &[key]).await?;
    }
    Ok(0)
}

/// Computes a chunk that its drive cannot read from the others.
async fn reconstruct(inner: &Arc<Inner>, chunk: &ChunkInfo) -> Result<bytes::Bytes, DataError> {
    let place = place(chunk).ok_or_else(|| DataError::BadPlace(format!("{chunk:?}")))?;
    let (cells, index) = (place.cells(&inner.view().map)?, usize::from(chunk.key.chunk.index));
    let wanted = vec![(index, Window { first: 0, end: chunk.blocks })];
    let gathered = Gather::new(inner, &place, cells, wanted).run().await?;
    let data = gathered.chunks.into_iter().next().map(|(_, data)| data);
    data.ok_or_else(|| DataError::Unavailable("nothing was gathered".into()))
}
