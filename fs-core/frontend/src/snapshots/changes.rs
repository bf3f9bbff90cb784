//! Reads what differs between two snapshots, page by page, for archives and replication.
//!
//! The owner of a slot does the reading, so all owners share the work and no record crosses the network twice.

use super::Snapshots;
use super::receive::ReplicaCall;
use crate::owners::holds::files::FileCall;
use crate::writeback::flush::data_error;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use metadata::Locking;
use namespace::queries::content::{Located, Place, locate_extents};
use namespace::replica::diff::{self, Changes, Cursor, Span};
use namespace::replica::{FileRange, LANES};
use types::{ByteRange, Feature, FileId, FsError, FsId, InodeId, Slot};
use vfs::OwnerId;

const READS_AT_ONCE: usize = 16;
/// Attempts to read a range whose stripe may have been moved.
const READ_TRIES: usize = 4;

impl Snapshots<'_> {
    /// The slots in which the snapshots may differ. Call this before [`Self::changes`].
    ///
    /// # Errors
    /// [`FsError::NotSupported`] without [`Feature::SnapshotDiff`]; any error from reading the metadata.
    #[env::boxed]
    pub async fn changed_slots(&self, span: Span) -> Result<Vec<Slot>, FsError> {
        self.core.require(Feature::SnapshotDiff)?;
        if !self.core.shards.settled().await {
            return Err(FsError::Delay);
        }
        let mut slots = Vec::new();
        for first in (0..=u16::MAX).step_by((1_usize << u16::BITS) / LANES).map(Slot) {
            slots.extend(self.changed_slots_of_lane(span, first).await?);
        }
        self.require_both(span).await.map(|()| slots)
    }

    pub(super) async fn changed_slots_of_lane(self, span: Span, first: Slot) -> Result<Vec<Slot>, FsError> {
        match self.other_owner(span.fs, first) {
            Some(owner) => {
                self.core
                    .holds
                    .call_repeatedly(owner, || FileCall::Replica(ReplicaCall::Slots(span, first)))
                    .await
            }
            None => self.core.query_stale(|map| diff::changed_slots(map, span, first)).await,
        }
    }

    /// The records of a snapshot or filesystem that is deleted read as missing.
    async fn require_both(self, span: Span) -> Result<(), FsError> {
        for number in [span.old.unwrap_or(span.new), span.new] {
            self.state.live_of(FsId::snapshot(number))?;
        }
        self.core.removals().present(span.fs).await
    }

    /// The other owner that works on a slot.
    pub(super) fn other_owner(self, fs: FsId, slot: Slot) -> Option<OwnerId> {
        self.core.holds.foreign(FileId { fs, ino: InodeId::new(slot, 0) })
    }

    /// The page of changes at a position.
    ///
    /// # Errors
    /// [`FsError::Stale`] if either snapshot has been deleted; any error from reading the metadata.
    #[env::boxed]
    pub async fn changes(&self, span: Span, cursor: &Cursor) -> Result<Changes, FsError> {
        if let Some(owner) = self.other_owner(span.fs, cursor.slot) {
            let call = || FileCall::Replica(ReplicaCall::Changes(span, cursor.clone()));
            return self.core.holds.call_repeatedly(owner, call).await;
        }
        self.require_both(span).await?;
        // No transaction that is still pending changes a snapshot.
        let read = || self.core.query_each_shard(Locking::Nobody, |map| diff::changes(map, span, cursor));
        let page = self.core.unlocked(read).await?;
        tokio::task::yield_now().await;
        self.require_both(span).await.map(|()| page)
    }

    /// The data of some ranges that [`Self::changes`] has named in one slot, one after another.
    ///
    /// # Errors
    /// Those of [`Self::changes`], and of the drives or the tier.
    #[env::boxed]
    pub async fn changed_data(&self, span: Span, ranges: &[FileRange]) -> Result<Bytes, FsError> {
        if let Some(owner) = ranges.first().and_then(|(ino, _)| self.other_owner(span.fs, ino.slot())) {
            let call = || FileCall::Replica(ReplicaCall::Data(span, ranges.to_vec()));
            return self.core.holds.call_repeatedly(owner, call).await;
        }
        let fs = FsId::snapshot(span.new);
        let reads: Vec<_> =
            ranges.iter().map(|&(ino, range)| self.read_extents(FileId { fs, ino }, range)).collect();
        let (mut reads, mut data) =
            (futures_util::stream::iter(reads).buffered(READS_AT_ONCE), BytesMut::new());
        while let Some(parts) = reads.next().await {
            parts?.iter().for_each(|part| data.extend_from_slice(part));
        }
        self.require_both(span).await?;
        let expected: u64 = ranges.iter().map(|(_, range)| range.len()).sum();
        if data.len() as u64 == expected { Ok(data.freeze()) } else { Err(FsError::Io) }
    }

    /// Passes by the read cache, and does not count as a use of tiered data.
    async fn read_extents(self, file: FileId, range: ByteRange) -> Result<Vec<Bytes>, FsError> {
        let mut tries = 0;
        'locate: loop {
            tries += 1;
            let located =
                self.core.unlocked(|| self.core.query(|map| locate_extents(map, file, range))).await?;
            let mut parts = Vec::new();
            for Located { range, place } in located {
                parts.push(match place {
                    Place::Inline(data) => data,
                    Place::Stripe { stripe, record, at } => {
                        let end = u32::try_from(u64::from(at) + range.len()).ok();
                        let end = end.filter(|end| *end <= record.length).ok_or(FsError::Io)?;
                        match self.core.encodings().read_plain(stripe, &record, at..end).await {
                            Err(_) if tries < READ_TRIES => continue 'locate,
                            read => read.map_err(data_error)?,
                        }
                    }
                    Place::Unwritten | Place::Archived(_) | Place::Missing => return Err(FsError::Io),
                });
            }
            return Ok(parts);
        }
    }
}
