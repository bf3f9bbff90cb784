//! Moves cells to other drives while their rows are read and written.
//!
//! A cell stays on its drive, complete, until the other drive has a copy of every chunk, so no redundancy is lost and
//! a crash needs no recovery. The chunks are copied from a listing; the stripes that change meanwhile are tracked, and
//! copied after that. The last few are copied, and the map is switched, while all changes of chunks wait at a gate.
//! The store's siblings track and wait likewise.

use super::gather::{Gather, Window};
use super::list::place;
use super::siblings::{CHANGES_MAX, SiblingCall, Step};
use super::sweep::{Listing, drive_error};
use super::{DEADLINE, Dispatcher, Inner, Outcome, Task, View};
use crate::{DataError, StripePlace};
use drive::{ChunkInfo, ChunkKey, DriveError, DriveReply, DriveRequest, WriteChunk};
use env::{SpawnIn, SpawnOn};
use placement::CellMove;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard};
use tokio::task::JoinSet;
use types::limits::BLOCK_BYTES;
use types::{DriveId, GroupId};

/// Changed chunks that are copied at the same time. This node does that, outside the budget, since writers may wait.
const CONCURRENCY: usize = 4;
/// Listed chunks that are handed to the dispatcher together.
const BATCH: usize = 4096;
/// The gate closes when a round has copied at most so many stripes, or after so many rounds.
const LAST_STRIPES: usize = 8;
const ROUNDS_MAX: usize = 16;
/// How long new changes wait behind a slow one before the move gives way.
pub(super) const GATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The rows that are being copied, and their stripes that have changed.
pub(super) struct Tracked {
    pub(super) rows: BTreeSet<usize>,
    pub(super) changed: Vec<StripePlace>,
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
/// another attempt, or for [`crate::StripeStore::delete_strays`].
pub struct CellCopies {
    inner: Arc<Inner>,
    /// Names this move to the siblings.
    id: u64,
    /// The map for which the moves were planned.
    view: Arc<View>,
    moves: BTreeMap<(usize, usize), CellMove>,
    /// The commit has begun and not returned.
    is_in_doubt: bool,
}

impl Drop for CellCopies {
    fn drop(&mut self) {
        *self.inner.tracked.lock() = None;
        if self.is_in_doubt {
            // The siblings keep their gates closed until a successor knows which map is durable.
            return;
        }
        {
            let mut leading = self.inner.leading.lock();
            (leading.current, leading.is_switching) = (None, false);
        }
        if let (Some(siblings), Ok(runtime)) =
            (self.inner.siblings.get(), tokio::runtime::Handle::try_current())
        {
            let end = Step::End { id: self.id, epoch: self.inner.view().map.epoch };
            // A sibling that misses this asks by itself.
            drop(runtime.spawn_boxed(siblings.call(SiblingCall(end))));
        }
    }
}

impl Dispatcher {
    /// Copies the chunks of cells to their new drives, and calls `copied` with the bytes of each. `epoch` is that of
    /// the map for which `moves` were planned. One task moves cells, one call at a time.
    ///
    /// # Errors
    /// `NoSpace`, `Fenced`; `Unavailable` also if the map changes meanwhile.
    #[env::boxed]
    pub async fn copy_cells(
        &self,
        epoch: u64,
        moves: &[CellMove],
        copied: &(dyn Fn(u64) + Sync),
    ) -> Result<CellCopies, DataError> {
        let by_cell = moves.iter().map(|step| ((step.row, step.cell), *step)).collect();
        let inner = &self.store().inner;
        let id = {
            let mut leading = inner.leading.lock();
            leading.count += 1;
            // Above the IDs of all predecessors.
            let id = (inner.writer.epoch << 32) + leading.count;
            leading.current = Some(id);
            id
        };
        let copies =
            CellCopies { inner: inner.clone(), id, view: inner.view(), moves: by_cell, is_in_doubt: false };
        if copies.view.map.epoch != epoch {
            return Err(map_changed());
        }
        let rows: BTreeSet<usize> = moves.iter().map(|step| step.row).collect();
        inner.ask_siblings(Step::Track { id, epoch, rows: rows.clone() }).await?;
        {
            let _closed = inner.close_gate().await?;
            *inner.tracked.lock() = Some(Tracked { rows, changed: Vec::new() });
        }
        copies.copy_listed(self, copied).await?;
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
    /// As [`Dispatcher::copy_cells`]; `commit` has not run then.
    pub async fn switch<T>(mut self, commit: impl Future<Output = T>) -> Result<T, DataError> {
        for _ in 0..ROUNDS_MAX {
            if self.copy_changed().await? <= LAST_STRIPES {
                break;
            }
        }
        // A sibling that has started before this lacks the move, and fails it.
        self.inner.leading.lock().is_switching = true;
        let (closed, others) =
            tokio::join!(self.inner.close_gate(), self.inner.ask_siblings(Step::Close { id: self.id }));
        let _closed = closed?;
        others?;
        self.copy_changed().await?;
        self.check_map()?;
        self.is_in_doubt = true;
        let committed = commit.await;
        self.is_in_doubt = false;
        Ok(committed)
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

    async fn copy_listed(
        &self,
        dispatcher: &Dispatcher,
        copied: &(dyn Fn(u64) + Sync),
    ) -> Result<(), DataError> {
        // What an interrupted attempt has copied, or a returned drive has kept. Stripes never change, so it is still
        // right, unless it was freed or damaged.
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
        let mut batch = Vec::new();
        for mut listing in self.listings(|step| step.from)? {
            while let Some(page) = listing.next().await? {
                for chunk in page {
                    let step = self.move_of_chunk(&chunk).filter(|step| step.from == listing.drive.id);
                    match step.map(|step| (step, earlier.remove(&chunk.key))) {
                        Some((step, Some(found)))
                            if found == (chunk, step)
                                && self.inner.drive(step.to)?.has_intact(&chunk).await =>
                        {
                            copied(stored_bytes(&chunk))
                        }
                        Some((step, _)) => batch.push((step, chunk)),
                        None => {}
                    }
                }
                if batch.len() >= BATCH {
                    self.dispatch(dispatcher, std::mem::take(&mut batch), copied).await?;
                    self.copy_changed().await?;
                }
            }
        }
        self.dispatch(dispatcher, batch, copied).await?;
        self.refresh(earlier.into_iter().map(|(key, (_, step))| (step, key)).collect()).await
    }

    /// Has each chunk copied by the node that receives it.
    async fn dispatch(
        &self,
        dispatcher: &Dispatcher,
        chunks: Vec<(CellMove, ChunkInfo)>,
        copied: &(dyn Fn(u64) + Sync),
    ) -> Result<(), DataError> {
        let mut running = JoinSet::new();
        for (step, chunk) in chunks {
            let (dispatcher, task) = (dispatcher.clone(), Task::Copy { chunk, from: step.from, to: step.to });
            running.spawn_boxed(
                async move { (step, chunk, dispatcher.run(Some(step.to), task, |_| true).await) },
            );
        }
        while let Some(ended) = running.join_next().await {
            let (step, chunk, outcome) = ended.map_err(|error| DataError::Unavailable(error.to_string()))?;
            self.check_map()?;
            match outcome? {
                Outcome::Copied => copied(stored_bytes(&chunk)),
                _ => refresh_copy(self.inner.clone(), step, chunk.key).await?,
            }
        }
        Ok(())
    }

    /// Copies or frees the chunks of the stripes that have changed, and returns the number of those stripes.
    async fn copy_changed(&self) -> Result<usize, DataError> {
        let changed = self.inner.tracked.lock().as_mut().map(|tracked| std::mem::take(&mut tracked.changed));
        let mut changed = changed.ok_or_else(|| DataError::Invalid("two moves of cells at a time".into()))?;
        loop {
            let more = self.inner.ask_siblings(Step::Changes { id: self.id }).await?;
            changed.extend(&more);
            if more.len() < CHANGES_MAX {
                break;
            }
        }
        let mut jobs = BTreeMap::new();
        for place in &changed {
            for index in 0..place.scheme.width() {
                jobs.extend(self.move_of(place, index).map(|step| ((place.key(index), step.cell), step)));
            }
        }
        self.refresh(jobs.into_iter().map(|((key, _), step)| (step, key)).collect()).await?;
        Ok(changed.len())
    }

    async fn refresh(&self, jobs: Vec<(CellMove, ChunkKey)>) -> Result<(), DataError> {
        let (mut jobs, mut running) = (jobs.into_iter(), JoinSet::new());
        loop {
            self.check_map()?;
            while running.len() < CONCURRENCY
                && let Some((step, key)) = jobs.next()
            {
                running.spawn_boxed(refresh_copy(self.inner.clone(), step, key));
            }
            let Some(ended) = running.join_next().await else { return Ok(()) };
            ended.map_err(|error| DataError::Unavailable(error.to_string()))??;
        }
    }
}

pub(super) fn stored_bytes(chunk: &ChunkInfo) -> u64 {
    (u64::from(chunk.blocks) + 1) * BLOCK_BYTES as u64
}

/// Makes the new drive's chunk equal to the old drive's, which may have been written or freed, or both.
async fn refresh_copy(inner: Arc<Inner>, step: CellMove, key: ChunkKey) -> Result<(), DataError> {
    let found = inner.drive(step.from)?.list(key, 1).await?.into_iter().find(|chunk| chunk.key == key);
    match found {
        Some(chunk) if copy_chunk(&inner, chunk, step.from, step.to).await? == Outcome::Copied => Ok(()),
        _ => delete_copy(&inner, step, key).await,
    }
}

/// Runs [`Task::Copy`].
pub(super) async fn copy_chunk(
    inner: &Arc<Inner>,
    chunk: ChunkInfo,
    from: DriveId,
    to: DriveId,
) -> Result<Outcome, DataError> {
    let (from, to) = (inner.drive(from)?, inner.drive(to)?);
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
        Err(DriveError::NotFound) => return Ok(Outcome::Gone),
        _ => WriteChunk { replace: true, ..reconstruct(inner, &chunk).await? },
    };
    to.call(DriveRequest::Write(write), DEADLINE).await.map_err(|error| drive_error(&to, error))?;
    Ok(Outcome::Copied)
}

/// Deletes the copy of a chunk that the old drive no longer has. A chunk with that key may belong to another cell,
/// which the new drive has until the switch; that one stays. So does the chunk of a lost stripe, which may be the last.
async fn delete_copy(inner: &Inner, step: CellMove, key: ChunkKey) -> Result<(), DataError> {
    let to = inner.drive(step.to)?;
    let found = to.list(key, 1).await?.into_iter().find(|chunk| chunk.key == key);
    let cell = found.and_then(|chunk| place(&chunk)?.positions().nth(usize::from(key.chunk.index)));
    let is_lost = {
        let lost = inner.lost.lock();
        lost.len() >= super::StripeStore::LOST_MAX || lost.contains(&key.chunk.stripe)
    };
    if cell == Some(step.cell) && !is_lost {
        inner.delete(&to, &[key]).await?;
    }
    Ok(())
}

/// Computes a chunk that its drive cannot read from the others, as far as that is possible.
async fn reconstruct(inner: &Arc<Inner>, chunk: &ChunkInfo) -> Result<WriteChunk, DataError> {
    let place = place(chunk).ok_or_else(|| DataError::BadPlace(format!("{chunk:?}")))?;
    let (cells, index) = (place.cells(&inner.view().map)?, usize::from(chunk.key.chunk.index));
    let wanted = vec![(index, Window { first: 0, end: chunk.blocks })];
    let gathered = match Gather::new(inner, &place, cells, wanted).run().await {
        Err(DataError::Lost(_)) => return Box::pin(super::loss::salvage(inner, &place, index)).await,
        gathered => gathered?,
    };
    let data = gathered.chunks.into_iter().next().map(|(_, data)| data);
    let data = data.ok_or_else(|| DataError::Unavailable("nothing was gathered".into()))?;
    Ok(WriteChunk::new(chunk.key, chunk.shape, inner.writer, data))
}
