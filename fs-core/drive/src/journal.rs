//! The durable index: a journal of what was put and freed, in two halves that take turns.
//!
//! A half begins with a checkpoint (all that lives), then come batches, each made durable before
//! the next begins. Pages are written once per generation and chained by checksum, so that what
//! an earlier life left behind cannot be taken for a continuation. The synced mark in the superblock says how far
//! the journal has been durable. The argument for power cuts and rot is in docs/formats/chunks.md.

mod checkpoint;
mod page;
mod recover;
mod writer;

use crate::chunk::{ChunkInfo, ChunkKey, RUN_BYTES};
use crate::index::{Located, RUNS_PER_RECORD};
use crate::service::Writer;
use crate::superblock::{MARKED_COPY_AT, Position, Superblock};
use checkpoint::Checkpoint;
use env::block::{IoFuture, SharedBlockFile};
use env::{AlignedBuf, BlockError};
use page::{PageKind, RECORDS_PER_PAGE};
use writer::{HalfWriter, Sync, pages};

pub(crate) use checkpoint::Living;
pub(crate) use recover::{RecoverError, recover};

/// Records of one batch, at most; a half always has room for it after a checkpoint.
pub(crate) const BATCH_RECORDS_MAX: usize = 1536;
/// What an open may have to replay, as [`work`] counts it, at least; as much as it has to read of the checkpoint, too.
const REPLAYED_MIN: u64 = 16 << 10;

/// The content of a [`Record::Runs`]. The last record of a chunk is padded with zeros.
type StoredRuns = [[u8; RUN_BYTES]; RUNS_PER_RECORD];

/// One change of the index, or a part of one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    /// A chunk. The records directly before it hold its later runs.
    Put {
        info: ChunkInfo,
        unit: u64,
        later_runs: u16,
    },
    /// It has no effect without its put, which a power loss may have cut off.
    Runs(StoredRuns),
    Free(ChunkKey),
    Fence(Writer),
}

impl Record {
    /// The [`Located::records`] records that put a chunk.
    pub(crate) fn put(chunk: &Located) -> impl Iterator<Item = Record> {
        let runs = chunk.later_runs.chunks(RUNS_PER_RECORD).map(|runs| {
            Record::Runs(std::array::from_fn(|n| runs.get(n).map_or([0; RUN_BYTES], |run| run.encode())))
        });
        let later_runs = chunk.later_runs.len() as u16;
        runs.chain([Record::Put { info: chunk.info, unit: chunk.unit, later_runs }])
    }
}

/// The end of the journal, where the next batch goes.
pub(crate) struct Journal {
    end: HalfWriter,
    /// What an open has to replay after the checkpoint.
    replayed: u64,
    /// The next one, while it is made.
    checkpoint: Option<Checkpoint>,
    /// The end at this run's last sync. After a killed process, the pages that were replayed may not be durable yet.
    durable: Option<Position>,
    /// The synced mark that was found at the opening, or was last stored.
    marked: Position,
}

impl Journal {
    /// Records that may live: a checkpoint of them leaves a third of the half for the changes during the
    /// checkpoint, and for batches.
    pub(crate) fn capacity(layout: &Superblock) -> usize {
        usize::try_from(layout.journal_units * 2 / 3).unwrap_or(usize::MAX) * RECORDS_PER_PAGE
    }

    /// A journal that has nothing yet; [`Journal::turn`] gives it its first generation.
    /// `generation` is above all that the file may hold.
    pub(crate) fn start(file: SharedBlockFile, layout: Superblock, session: u64, generation: u64) -> Journal {
        let end = HalfWriter {
            file,
            layout,
            session,
            half: 1,
            generation,
            next_page: 0,
            previous_crc: 0,
            batch: 0,
        };
        Journal { end, replayed: 0, checkpoint: None, durable: None, marked: Position::default() }
    }

    /// Writes a batch and makes it durable, with everything written before; a part of the next checkpoint is written
    /// beside it when it is time. `living` does not have the batch yet, and all those before it, which are durable.
    pub(crate) async fn append(&mut self, records: &[Record], living: &dyn Living) -> Result<(), BlockError> {
        if self.checkpoint.as_ref().is_some_and(Checkpoint::has_all) || !self.has_room(records.len()) {
            self.turn(living).await?;
        }
        self.end.batch += 1;
        self.replayed += work(pages(records.len()), records.len());
        let batch =
            self.end.write(PageKind::Batch, PageKind::Batch, records, living.sequence(), Sync::AtTheEnd);
        match &mut self.checkpoint {
            Some(checkpoint) => {
                let (batch, copied) = tokio::join!(batch, checkpoint.copy_beside(records.len(), living));
                batch.and(copied)?;
                checkpoint.hear(records);
            }
            None => {
                batch.await?;
                if self.wants_checkpoint(living.records()) {
                    self.checkpoint = Some(Checkpoint::beside(&self.end));
                }
            }
        }
        self.durable = Some(self.end.position());
        Ok(())
    }

    pub(crate) fn generation(&self) -> u64 {
        self.end.generation
    }

    /// Whether the synced mark covers all pages.
    pub(crate) fn is_marked(&self) -> bool {
        self.marked == self.end.position()
    }

    /// A write that moves the synced mark to the durable end, if that is known. The next sync makes it durable.
    pub(crate) fn write_mark(&self) -> Option<IoFuture<()>> {
        let block = AlignedBuf::padded_copy(&self.end.layout.encode_marked(self.durable?));
        Some(self.end.file.write_at(MARKED_COPY_AT, block))
    }

    /// Moves the synced mark to the end, and makes it durable. No earlier write or sync may have failed.
    pub(crate) async fn store_mark(&mut self) -> Result<(), BlockError> {
        let end = self.end.position();
        if self.durable != Some(end) {
            self.end.file.sync().await?;
            self.durable = Some(end);
        }
        if let Some(write) = self.write_mark() {
            write.await?;
        }
        self.end.file.sync().await?;
        self.marked = end;
        Ok(())
    }

    /// Appends the page that a close leaves, and makes it durable.
    pub(crate) async fn append_clean(&mut self, living: &dyn Living) -> Result<(), BlockError> {
        if !self.has_room(0) {
            self.turn(living).await?;
        }
        self.end.batch += 1;
        self.end.write(PageKind::Clean, PageKind::Clean, &[], living.sequence(), Sync::AtTheEnd).await?;
        self.durable = Some(self.end.position());
        Ok(())
    }

    /// Completes the checkpoint that is under way, or a new one, and goes on in its half. All batches so far must be durable.
    pub(crate) async fn turn(&mut self, living: &dyn Living) -> Result<(), BlockError> {
        let checkpoint = self.checkpoint.take().unwrap_or_else(|| Checkpoint::beside(&self.end));
        let next = checkpoint.complete(living).await?;
        if self.end.next_page > 0 {
            // Durable with the first batch of the new half at the latest: from then on a new half
            // that cannot be read is damage, not a checkpoint that was cut off.
            self.end.batch += 1;
            let kind = PageKind::Superseded;
            self.end.write(kind, kind, &[], living.sequence(), Sync::Later).await?;
        }
        (self.end, self.replayed) = (next, 0);
        self.durable = Some(self.end.position());
        Ok(())
    }

    /// Whether a batch of `records` fits; one page is kept for the note that a half is superseded.
    fn has_room(&self, records: usize) -> bool {
        self.end.next_page + pages(records) < self.end.layout.journal_units
    }

    /// Whether an open would have much to replay, or the half has just enough room for the time that a checkpoint takes.
    fn wants_checkpoint(&self, records: usize) -> bool {
        self.replayed > REPLAYED_MIN.max(pages(records))
            || self.end.next_page + checkpoint::meanwhile(records) > self.end.layout.journal_units
    }
}

/// What it takes to replay batches, in pages that are read: as many records take as long as one.
fn work(pages: u64, records: usize) -> u64 {
    pages + records as u64 / 16
}

/// Reads `block` as a page, with its checksum put right.
#[cfg(feature = "fuzz")]
pub(crate) fn decode_page(incarnation: &crate::Incarnation, block: &mut [u8]) {
    page::put_crc(incarnation, block);
    let _ = page::Page::decode(incarnation, block);
}

/// A page with a record of each kind.
#[cfg(feature = "fuzz")]
pub(crate) fn page_of(incarnation: &crate::Incarnation, chunk: ChunkInfo) -> Vec<u8> {
    let put = |later_runs| Record::Put { info: chunk, unit: 77, later_runs };
    let runs = Record::Runs([[0, 99, 0, 0, 0, 0]; RUNS_PER_RECORD]);
    let records = [put(0), runs, put(1), Record::Free(chunk.key), Record::Fence(Writer { id: 8, epoch: 9 })];
    let page = page::Page {
        kind: PageKind::Batch,
        ends_batch: true,
        generation: 1,
        number: 2,
        session: 3,
        batch: 4,
        sequence: 5,
        previous_crc: 6,
    };
    let mut block = vec![0; types::limits::BLOCK_BYTES];
    page.encode(incarnation, &records, &mut block);
    block
}

#[cfg(test)]
mod tests;
