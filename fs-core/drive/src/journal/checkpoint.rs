//! A checkpoint under way: everything that lives is copied into the other half, a part of it beside each batch that this
//! half still takes, so that nobody waits for all of it.

use super::page::{PageKind, RECORDS_PER_PAGE};
use super::writer::{HalfWriter, Sync, pages};
use super::{BATCH_RECORDS_MAX, Record};
use crate::chunk::ChunkKey;
use crate::index::Located;
use env::BlockError;
use env::block::IoFuture;

/// Pages copied beside each page of a batch.
const PACE: usize = 8;
/// Records copied at once when somebody waits for it.
const PART: usize = PACE * RECORDS_PER_PAGE;
/// Records copied beside each page of a batch. Tests have few chunks, and want many parts.
const BESIDE_A_PAGE: usize = if cfg!(test) { 1 } else { PART };

/// What a checkpoint has to hold: the state that all durable batches have led to.
pub(crate) trait Living: Send + std::marker::Sync {
    /// Up to `limit` chunks from `from` on, in order.
    fn chunks(&self, from: ChunkKey, limit: usize) -> IoFuture<Vec<Located>>;
    /// The sum of their [`Located::records`].
    fn records(&self) -> usize;
    /// A record of each writer's newest life.
    fn fences(&self) -> Vec<Record>;
    /// Sequence numbers below this have been given to chunks.
    fn sequence(&self) -> u64;
}

/// A new drive.
impl Living for () {
    fn chunks(&self, _: ChunkKey, _: usize) -> IoFuture<Vec<Located>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    fn records(&self) -> usize {
        0
    }

    fn fences(&self) -> Vec<Record> {
        Vec::new()
    }

    fn sequence(&self) -> u64 {
        0
    }
}

/// What is written of it, and what is not.
pub(super) struct Checkpoint {
    into: HalfWriter,
    /// Chunks before this one are copied; all are when there is none.
    next: Option<ChunkKey>,
    /// What has become of those since.
    changed: Vec<Record>,
}

/// Pages of batches that may come while a checkpoint of so many records is made.
pub(super) fn meanwhile(records: usize) -> u64 {
    pages(records) / PACE as u64 + 2 * pages(BATCH_RECORDS_MAX)
}

impl Checkpoint {
    /// One in the half that `journal` does not use.
    pub(super) fn beside(journal: &HalfWriter) -> Checkpoint {
        Checkpoint { into: journal.other_half(), next: Some(ChunkKey::FIRST), changed: Vec::new() }
    }

    /// Whether only [`Checkpoint::complete`] is left to be done.
    pub(super) fn has_all(&self) -> bool {
        self.next.is_none()
    }

    /// Copies the part that goes beside a batch of so many records, which `living` does not have yet.
    pub(super) async fn copy_beside(
        &mut self,
        records: usize,
        living: &dyn Living,
    ) -> Result<(), BlockError> {
        self.copy(pages(records) as usize * BESIDE_A_PAGE, living).await
    }

    /// Copies about so many records; they become durable with the end of the checkpoint.
    async fn copy(&mut self, records: usize, living: &dyn Living) -> Result<(), BlockError> {
        let mut part = std::mem::take(&mut self.changed);
        if let Some(from) = self.next {
            let count = records.saturating_sub(part.len()).max(BESIDE_A_PAGE);
            let chunks = living.chunks(from, count).await?;
            self.next = chunks.last().filter(|_| chunks.len() == count).and_then(|last| last.info.key.next());
            let end = part.len() + count;
            for (n, chunk) in chunks.iter().enumerate() {
                // Split chunks take several records each, so fewer of them fit.
                if n > 0 && part.len() + chunk.records() > end {
                    self.next = Some(chunk.info.key);
                    break;
                }
                part.extend(Record::put(chunk));
            }
        }
        if part.is_empty() {
            return Ok(());
        }
        self.into
            .write(PageKind::Checkpoint, PageKind::Checkpoint, &part, living.sequence(), Sync::Later)
            .await
    }

    /// Hears of a batch that is durable: what it did to chunks that are copied already has to follow them.
    pub(super) fn hear(&mut self, batch: &[Record]) {
        let copied = |key: &ChunkKey| self.next.is_none_or(|next| *key < next);
        for change in batch.split_inclusive(|record| !matches!(record, Record::Runs(_))) {
            let follows = match change.last() {
                Some(Record::Put { info, .. }) => copied(&info.key),
                Some(Record::Free(key)) => copied(key),
                // All fences are written at the end.
                Some(Record::Fence(_) | Record::Runs(_)) | None => false,
            };
            if follows {
                self.changed.extend_from_slice(change);
            }
        }
    }

    /// Writes what is left and makes everything durable: the half in which the journal goes on.
    pub(super) async fn complete(mut self, living: &dyn Living) -> Result<HalfWriter, BlockError> {
        while !self.has_all() {
            self.copy(PART, living).await?;
        }
        self.changed.extend(living.fences());
        let (kind, last) = (PageKind::Checkpoint, PageKind::CheckpointEnd);
        self.into.write(kind, last, &self.changed, living.sequence(), Sync::AtTheEnd).await?;
        Ok(self.into)
    }
}
