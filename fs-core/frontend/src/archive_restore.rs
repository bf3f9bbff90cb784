//! Serves files whose data are still in an archive, and moves these data to the drives.
//!
//! A read of an archived extent goes to the archive and stores nothing. The restore's job, and a reflink, fill such
//! extents as compaction moves others: they write a stripe, and a command repoints what is still archived. So neither
//! needs a lock, and any owner can do both. The reasons are in `docs/internals/archive.md`.

use crate::maintenance::Pace;
use crate::owners::holds::files::FileCall;
use crate::propose::TRIES;
use crate::writeback::flush::data_error;
use crate::{Purpose, StripeError};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use namespace::arrival::{self, Archived, ArrivalAction, Position, RANGES_MAX, Stage};
use namespace::{Action, Failure, Move, Seen};
use objects::Stores;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::{ByteRange, Cred, Feature, FileId, FsError, FsId, InodeId, Slot};
use vfs::Ctx;

crate::core::service! {
    /// Files whose data a restore has left in their archive.
    pub ArchiveRestore(Readers)
}

/// Extents are fetched in aligned parts of this size, which is that of an archive's blocks.
const PART_BYTES: u64 = 256 << 10;
/// Limits of one step of a fill, and the parts that a reflink fetches at a time.
const STEP_BYTES: u64 = 32 << 20;
const STEP_PARTS: usize = 4096;
const PARTS_AT_ONCE: usize = 32;
/// Moves in one command. Clients' commands wait for it.
const MOVES_MAX: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A reader that is unused for this long is dropped, with its caches.
const READER_IDLE: Duration = Duration::from_secs(60);

/// Why archived data were not read or stored.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArrivalError {
    /// The object store has failed, or is unknown. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// An object is missing or has been changed.
    #[error("{0}")]
    Damaged(String),
    /// An error of the filesystem.
    #[error(transparent)]
    Fs(#[from] FsError),
}

/// Offsets in a file with the bytes there, in ascending order.
pub type ArchivedRuns = Vec<(u64, Bytes)>;

/// Reads the files of one archived snapshot. The `archive` crate implements it.
pub trait ArchiveReader: Send + Sync {
    /// The data in a range of the archived inode `origin`. The rest of the range is a hole.
    fn read<'a>(
        &'a self,
        stores: &'a Stores,
        origin: u64,
        range: ByteRange,
    ) -> BoxFuture<'a, Result<ArchivedRuns, ArrivalError>>;

    /// The data of many parts, each within one block, with few requests. Damage fails only the parts that it affects.
    fn read_parts<'a>(
        &'a self,
        stores: &'a Stores,
        parts: &'a [Archived],
    ) -> BoxFuture<'a, Result<Vec<Result<ArchivedRuns, ArrivalError>>, ArrivalError>>;
}

/// Makes the reader for the restore in a filesystem's archive record; `None` if the record has no restore.
pub type OpenArchive = fn(&[u8]) -> Option<Arc<dyn ArchiveReader>>;

/// What one step of a fill has done.
#[derive(Debug, Default)]
pub struct Filled {
    /// The archived bytes that it has fetched, holes included.
    pub bytes: u64,
    /// The files of the parts that are damaged in the archive, and how.
    pub damaged: Vec<(InodeId, String)>,
}

/// The readers in use.
#[derive(Default)]
pub struct Readers(Mutex<HashMap<FsId, Weak<OpenReader>>>);

struct OpenReader {
    /// Of the archive record that it was made from.
    revision: u64,
    reader: Arc<dyn ArchiveReader>,
    is_used: AtomicBool,
}

/// Bytes of a file on their way into a stripe.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct Piece {
    ino: InodeId,
    offset: u64,
    data: Bytes,
    /// A move must lie within one extent.
    begins_extent: bool,
}

impl ArchiveRestore<'_> {
    /// Whether a restore may leave data in the archive and serve them from there.
    #[must_use]
    pub fn serves_archives(self) -> bool {
        self.core.options.open_archive.is_some() && self.core.supports(Feature::ServedRestore)
    }

    /// How far such a restore is.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn restore_stage(&self, fs: FsId) -> Result<Option<Stage>, FsError> {
        self.core.unlocked(|| self.core.query_with_removed(|map| arrival::stage(map, fs))).await
    }

    /// Like [`crate::Snapshots::set_archive_record`], and sets the stage in the same command.
    ///
    /// # Errors
    /// [`FsError::Busy`] if the record has changed or the stage is further, and those of the shard.
    #[env::boxed]
    pub async fn set_restore_stage(
        &self,
        fs: FsId,
        (seen, value): (u64, Bytes),
        stage: Option<Stage>,
    ) -> Result<(), FsError> {
        let action = ArrivalAction::SetStage { revision: seen.saturating_add(1), value, stage };
        self.core.propose_as(Cred::root(), fs, Action::Arrival(action)).await.map(drop)
    }

    /// Records that ascending ranges of a file are those of the archived inode `origin`. No client may use the file
    /// yet.
    ///
    /// # Errors
    /// [`FsError::Delay`] if the file has changed meanwhile, and those of quotas and the shard.
    #[env::boxed]
    pub async fn declare_archived(
        &self,
        file: FileId,
        origin: u64,
        all: &[ByteRange],
    ) -> Result<(), FsError> {
        let (mut left, mut failures) = (ByteRange::ALL, 0);
        while failures < TRIES {
            let clipped = all.iter().map(|range| within(*range, left)).filter(|range| !range.is_empty());
            let ranges: Vec<_> = clipped.take(RANGES_MAX).collect();
            let Some((&first, &last)) = ranges.first().zip(ranges.last()) else { return Ok(()) };
            let if_change = self.core.inode(file).await?.change;
            let action = Action::Arrival(ArrivalAction::Declare { ino: file.ino, if_change, origin, ranges });
            failures += 1;
            match self.core.outcome(&Ctx::new(Cred::root()), file.fs, action).await? {
                Ok(_) => (left, failures) = (ByteRange { offset: last.end, end: u64::MAX }, 0),
                Err(Failure::Split { at }) if at > first.offset => left.end = at,
                Err(Failure::DrainFirst) => self.core.drain(file).await?,
                Err(Failure::Fs(FsError::Busy)) => {}
                Err(Failure::Fs(error)) => return Err(error),
                Err(Failure::Moved | Failure::Split { .. }) => return Err(FsError::Io),
            }
        }
        Err(FsError::Delay)
    }

    async fn archive_reader(self, fs: FsId) -> Result<Arc<dyn ArchiveReader>, ArrivalError> {
        let (revision, record) = self.core.snapshots().archive_record(fs).await?;
        let mut readers = self.state.0.lock();
        if let Some(open) = readers.get(&fs).and_then(Weak::upgrade).filter(|open| open.revision == revision)
        {
            open.is_used.store(true, Ordering::Relaxed);
            return Ok(open.reader.clone());
        }
        let reader = self.core.options.open_archive.and_then(|open| open(&record));
        let reader =
            reader.ok_or_else(|| ArrivalError::Unavailable("no restore is in progress".to_owned()))?;
        let open = Arc::new(OpenReader { revision, reader: reader.clone(), is_used: AtomicBool::new(true) });
        readers.retain(|_, other| other.strong_count() > 0);
        readers.insert(fs, Arc::downgrade(&open));
        env::spawn(async move {
            while open.is_used.swap(false, Ordering::Relaxed) {
                tokio::time::sleep(READER_IDLE).await;
            }
        });
        Ok(reader)
    }

    /// Waits out an outage of the store for `tier.wait`.
    async fn fetch_archived(
        self,
        reader: &dyn ArchiveReader,
        (origin, range): (u64, ByteRange),
    ) -> Result<ArchivedRuns, ArrivalError> {
        let read = || reader.read(self.core.tier().object_stores(), origin, range);
        let deadline = self.core.clock.monotonic() + self.core.options.tier_wait;
        loop {
            let left = deadline.saturating_sub(self.core.clock.monotonic()).max(RETRY_PAUSE);
            let late = |_| Err(ArrivalError::Unavailable("the object store does not answer".to_owned()));
            match tokio::time::timeout(left, read()).await.unwrap_or_else(late) {
                Err(ArrivalError::Unavailable(_)) if self.core.clock.monotonic() + RETRY_PAUSE < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// The bytes of an archived extent's range, for a client.
    pub(crate) async fn read_archived(
        self,
        fs: FsId,
        origin: u64,
        range: ByteRange,
    ) -> Result<Bytes, StripeError> {
        self.core.encodings().require_unlocked(fs).await.map_err(|_| StripeError::Locked)?;
        let fetched = async {
            let reader = self.archive_reader(fs).await?;
            self.fetch_archived(&*reader, (origin, range)).await
        };
        let runs = fetched.await.map_err(|error| match error {
            // The client retries.
            ArrivalError::Fs(FsError::Delay) => StripeError::Locked,
            error => StripeError::Failed(format!("the archive of filesystem {}: {error}", fs.0)),
        })?;
        // A read is at most 1 MiB long.
        let mut data = BytesMut::zeroed(range.len() as usize);
        for (offset, bytes) in runs {
            data[(offset - range.offset) as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
        Ok(data.freeze())
    }

    /// Some archived extents of one slot from a position on, and the position to go on with.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn archived_from(
        &self,
        fs: FsId,
        from: Position,
    ) -> Result<(Vec<Archived>, Option<Position>), FsError> {
        let found =
            self.core.unlocked(|| self.core.query(|map| arrival::archived_from(map, fs, from))).await?;
        // The records of a filesystem that is removed meanwhile read as missing.
        self.core.removals().present(fs).await?;
        tokio::task::consume_budget().await;
        Ok(found)
    }

    /// The bytes in a filesystem's archived extents, and the first such position in each slot that has any.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn count_archived(&self, fs: FsId) -> Result<(u64, Vec<Position>), FsError> {
        let (mut bytes, mut firsts) = (0u64, Vec::new());
        for slot in self.core.snapshots().snapshot_slots().await? {
            let (mut position, mut first) = (Some((InodeId::new(slot, 0), 0)), None);
            while let Some(from) = position {
                let found;
                (found, position) = self.archived_from(fs, from).await?;
                first = first.or(found.first().map(|it| (it.ino, it.range.offset)));
                bytes = found.iter().fold(bytes, |sum, it| sum.saturating_add(it.range.len()));
            }
            firsts.extend(first);
        }
        Ok((bytes, firsts))
    }

    /// Takes one step's data from the front of `extents`, and moves them to the drives. A part that is damaged, or
    /// that a client has changed since the extents were read, stays archived.
    ///
    /// # Errors
    /// Those of the object store, the drives and the shard.
    #[env::boxed]
    pub async fn fill_archived(
        &self,
        fs: FsId,
        extents: &mut VecDeque<Archived>,
    ) -> Result<Filled, ArrivalError> {
        let ((parts, beginnings), reader) = (take_parts(extents), self.archive_reader(fs).await?);
        let fetched = reader.read_parts(self.core.tier().object_stores(), &parts).await?;
        self.store_parts(fs, (&parts, &beginnings), fetched).await
    }

    /// Moves the archived data in a range of a file to the drives, for a client.
    pub(crate) async fn fill_range(self, file: FileId, range: ByteRange) -> Result<(), FsError> {
        let mut position = Some((file.ino, range.offset));
        while let Some(from) = position.filter(|(ino, offset)| *ino == file.ino && *offset < range.end) {
            let (mut extents, after) = self.archived_from(file.fs, from).await?;
            extents.iter_mut().for_each(|it| it.range = within(it.range, range));
            extents.retain(|it| it.ino == file.ino && !it.range.is_empty());
            let mut extents = VecDeque::from(extents);
            match self.fill_for_client(file.fs, &mut extents).await {
                Ok(_) => position = extents.front().map(|next| (next.ino, next.range.offset)).or(after),
                Err(ArrivalError::Fs(error)) => return Err(error),
                // The restore may have ended meanwhile.
                Err(_) if self.restore_stage(file.fs).await?.is_none() => return Ok(()),
                Err(error) => {
                    tracing::error!(%file, %error, "cannot fetch data from the archive");
                    return Err(FsError::Io);
                }
            }
        }
        Ok(())
    }

    /// Like [`Self::fill_archived`], but reads as a client does: part by part, each within `tier.wait`.
    async fn fill_for_client(
        self,
        fs: FsId,
        extents: &mut VecDeque<Archived>,
    ) -> Result<Filled, ArrivalError> {
        let (parts, beginnings) = take_parts(extents);
        if parts.is_empty() {
            return Ok(Filled::default());
        }
        let reader = self.archive_reader(fs).await?;
        let fetches: Vec<_> =
            parts.iter().map(|part| self.fetch_archived(&*reader, (part.origin, part.range))).collect();
        let (mut fetches, mut fetched) =
            (futures_util::stream::iter(fetches).buffered(PARTS_AT_ONCE), Vec::new());
        while let Some(runs) = fetches.next().await {
            fetched.push(Ok(runs?));
        }
        self.store_parts(fs, (&parts, &beginnings), fetched).await
    }

    async fn store_parts(
        self,
        fs: FsId,
        (parts, beginnings): (&[Archived], &BTreeSet<Position>),
        fetched: Vec<Result<ArchivedRuns, ArrivalError>>,
    ) -> Result<Filled, ArrivalError> {
        assert_eq!(parts.len(), fetched.len());
        // A stripe belongs to one slot.
        let mut slots: BTreeMap<Slot, VecDeque<Piece>> = BTreeMap::new();
        let (mut filled, mut holes) = (Filled::default(), Vec::new());
        for (&Archived { ino, range, .. }, runs) in parts.iter().zip(fetched) {
            let runs = match runs {
                Err(ArrivalError::Damaged(why)) => {
                    filled.damaged.push((ino, why));
                    continue;
                }
                runs => runs?,
            };
            let mut at = range.offset;
            for (offset, data) in runs {
                add_hole(&mut holes, ino, ByteRange { offset: at, end: offset });
                at = offset + data.len() as u64;
                let begins_extent = beginnings.contains(&(ino, offset));
                slots.entry(ino.slot()).or_default().push_back(Piece { ino, offset, data, begins_extent });
            }
            add_hole(&mut holes, ino, ByteRange { offset: at, end: range.end });
            filled.bytes += range.len();
        }
        for (ino, ranges) in holes {
            self.core
                .propose_as(Cred::root(), fs, Action::Arrival(ArrivalAction::Holes { ino, ranges }))
                .await?;
        }
        for (slot, pieces) in slots {
            match self.core.holds.foreign(FileId { fs, ino: InodeId::new(slot, 0) }) {
                Some(owner) => {
                    let call = || FileCall::StoreArchived(fs, pieces.clone());
                    self.core.holds.call_repeatedly::<()>(owner, call).await?;
                }
                None => self.store_pieces(fs, pieces).await?,
            }
        }
        Ok(filled)
    }

    /// Writes pieces of one of this owner's slots.
    pub(crate) async fn store_pieces(self, fs: FsId, mut pieces: VecDeque<Piece>) -> Result<(), FsError> {
        let (mut bytes_max, mut interruptions) = (self.core.stripes.stripe_bytes_max(), 0);
        while let Some(&Piece { ino, .. }) = pieces.front() {
            let mut rest = pieces.clone();
            let (data, moves) = pack(&mut rest, bytes_max);
            let length = data.len();
            // As for a client's write, this waits for garbage collection and for the tier.
            let reserve = || self.core.write_back().try_reserve(&Default::default(), length as u64, false);
            let reserved = self.core.write_back().reserve_after_garbage(reserve).await?;
            let laid = self.core.write_back().stripe_id(FileId { fs, ino }).await?;
            let written = self.core.encodings().write_stripe(Purpose::Ordinary, fs, laid.stripe, data).await;
            drop(reserved);
            match written {
                Ok(new) => {
                    let commands = moves.chunks(MOVES_MAX).map(<[Move]>::to_vec).collect();
                    self.core
                        .maintenance()
                        .relocate(fs, new, commands, &AtomicU64::new(0), &mut Pace::awaited())
                        .await?;
                    pieces = rest;
                }
                Err(StripeError::Narrow { bytes_max: narrow }) if (1..length).contains(&narrow) => {
                    bytes_max = narrow;
                }
                Err(StripeError::Interrupted(_)) if interruptions < TRIES => interruptions += 1,
                Err(error) => return Err(data_error(error)),
            }
        }
        Ok(())
    }
}

fn within(range: ByteRange, bounds: ByteRange) -> ByteRange {
    ByteRange { offset: range.offset.max(bounds.offset), end: range.end.min(bounds.end) }
}

/// Takes the parts for one step from the front of `extents`. Also returns where each of their extents begins.
fn take_parts(extents: &mut VecDeque<Archived>) -> (Vec<Archived>, BTreeSet<Position>) {
    let (mut parts, mut beginnings, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    while let Some(extent) = extents.front_mut() {
        beginnings.insert((extent.ino, extent.range.offset));
        while !extent.range.is_empty() {
            if bytes >= STEP_BYTES || parts.len() == STEP_PARTS {
                return (parts, beginnings);
            }
            let offset = extent.range.offset;
            let end = (offset / PART_BYTES + 1).saturating_mul(PART_BYTES).min(extent.range.end);
            parts.push(Archived { range: ByteRange { offset, end }, ..*extent });
            (bytes, extent.range.offset) = (bytes + end - offset, end);
        }
        extents.pop_front();
    }
    (parts, beginnings)
}

/// Adds a hole to the lists for commands, each of one file.
fn add_hole(holes: &mut Vec<(InodeId, Vec<ByteRange>)>, ino: InodeId, hole: ByteRange) {
    if hole.is_empty() {
        return;
    }
    match holes.last_mut().filter(|(last, ranges)| *last == ino && ranges.len() < RANGES_MAX) {
        Some((_, ranges)) => ranges.push(hole),
        None => holes.push((ino, vec![hole])),
    }
}

/// Takes the data of one stripe from the front of `pieces`.
fn pack(pieces: &mut VecDeque<Piece>, bytes_max: usize) -> (Bytes, Vec<Move>) {
    let (mut data, mut moves) = (BytesMut::new(), Vec::<Move>::new());
    while let Some(Piece { ino, offset, data: bytes, begins_extent }) =
        pieces.front_mut().filter(|_| data.len() < bytes_max)
    {
        let taken = bytes.len().min(bytes_max - data.len());
        // A stripe is at most 16 MiB long.
        let (at, length) = (data.len() as u32, taken as u32);
        match moves.last_mut().filter(|_| !*begins_extent) {
            Some(last) if last.ino == *ino && last.offset + u64::from(last.length) == *offset => {
                last.length += length;
            }
            _ => moves.push(Move { ino: *ino, offset: *offset, length, seen: Seen::Archived, at }),
        }
        data.extend_from_slice(&bytes[..taken]);
        bytes.advance(taken);
        *offset += taken as u64;
        if bytes.is_empty() {
            pieces.pop_front();
        }
    }
    (data.freeze(), moves)
}
