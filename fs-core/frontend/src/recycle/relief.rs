//! Estimates what the purge of an entry frees on the drives. Snapshots, clones and reflinks may hold its data,
//! and the object tier may have taken them.

use super::{BinEntry, RecycleBins};
use map::{MapError, OrderedMap};
use namespace::clones::CloneView;
use namespace::clones::queries::bases;
use namespace::keys;
use namespace::queries::inode::inode;
use namespace::queries::{Answer, stream};
use namespace::records::{Extent, Inode, Piece, Record, Source, Stripe};
use namespace::snapshots::queries::value_in;
use namespace::snapshots::{Origin, SnapshotView};
use std::collections::HashMap;
use types::{FileId, FileKind, FsError, FsId, Time};

/// Writers wait for the purge, so a file is sampled at this many places, whatever its size.
const SAMPLES: u64 = 8;
/// The consecutive extents in one sample.
const SAMPLE_EXTENTS: usize = 8;
/// The extents that are searched for the parts into which writes have split a piece.
const SPLIT_EXTENTS_MAX: usize = 256;
/// The size of a [`ReflinkTally`]. Further shared pieces count as held by live files.
const TALLY_USES_MAX: usize = 100_000;

/// The references of one range of a file to a piece that has other references too.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PieceUse {
    piece_key: Vec<u8>,
    file: FileId,
    /// Where the piece would begin in the file. It wraps below 0.
    start: u64,
}

/// An extent whose piece has references from elsewhere.
struct SharedExtent {
    place: PieceUse,
    length: u64,
    own_references: u32,
    references: u32,
}

/// Finds the reflinked pieces that only entries of bins refer to. A piece does not name its files, so one walk
/// counts the entries' references, and a second walk with the same tally sees the result.
#[derive(Default)]
pub struct ReflinkTally {
    /// By piece, the references that no entry has accounted for.
    unseen: HashMap<Vec<u8>, u32>,
    /// Whether each use was the last of its piece to be counted.
    uses: HashMap<PieceUse, bool>,
}

impl ReflinkTally {
    /// Counts an extent, and returns its gain. The last copy of a piece gains the bytes. The other copies must go
    /// too, so each gains one byte.
    fn gain(&mut self, extent: SharedExtent) -> u64 {
        let SharedExtent { place, length, own_references, references } = extent;
        if self.uses.len() >= TALLY_USES_MAX && !self.uses.contains_key(&place) {
            return 0;
        }
        let unseen = self.unseen.entry(place.piece_key.clone()).or_insert(references);
        let is_last = *self.uses.entry(place).or_insert_with(|| {
            *unseen = unseen.saturating_sub(own_references);
            *unseen == 0
        });
        if is_last { length } else { u64::from(*unseen == 0) }
    }
}

/// `None` if all references to the extent's data are from this range of the file.
fn shared(map: &dyn OrderedMap, file: FileId, offset: u64, extent: &Extent) -> Answer<Option<SharedExtent>> {
    let Source::Piece { stripe, piece, within, .. } = extent.source else { return Ok(None) };
    let piece_key = keys::piece(file.fs, stripe, piece);
    let Some(record) = map.get(&piece_key)? else { return Ok(None) };
    let Piece { length, references } = Piece::decode(&record)?;
    if references == 1 {
        return Ok(None);
    }
    let start = offset.wrapping_sub(u64::from(within));
    let end = offset.saturating_add(u64::from(length.saturating_sub(within)));
    let (from, to) = keys::extents(file, offset.saturating_sub(u64::from(within)), end);
    let (mut own_references, mut searched) = (0_u32, 0_usize);
    map.scan(&from, &to, &mut |key, value| {
        if let Ok(other) = Extent::decode(value)
            && let Source::Piece { stripe: other_stripe, piece: other_piece, within, .. } = other.source
            && (other_stripe, other_piece) == (stripe, piece)
            && keys::extent_offset(key) == Some(start.wrapping_add(u64::from(within)))
        {
            own_references += 1;
        }
        searched += 1;
        own_references < references && searched < SPLIT_EXTENTS_MAX
    })?;
    let place = PieceUse { piece_key, file, start };
    let found = SharedExtent { place, length: extent.length, own_references, references };
    Ok((own_references < references).then_some(found))
}

/// The inode, unless the snapshot numbered `holder` or the base of a clone has it with the same content.
fn unshared(map: &dyn OrderedMap, file: FileId, holder: Option<u32>) -> Answer<Option<Inode>> {
    let live = inode(map, file)?;
    let base = bases(map, file.fs, file.ino.slot())?.first().map(|base| (base.fs, base.number));
    for (fs, number) in holder.map(|number| (file.fs, number)).into_iter().chain(base) {
        if let Some(kept) = value_in(map, &keys::inode(FileId { fs, ..file }), number)?
            && (live.kind != FileKind::File || Inode::decode(&kept)?.content == live.content)
        {
            return Ok(None);
        }
    }
    Ok(Some(live))
}

/// Whether the snapshot `number` has the data of the live extent at `offset`. A write may have split the extent since.
fn is_held(map: &dyn OrderedMap, file: FileId, offset: u64, live: &Source, number: u32) -> Answer<bool> {
    let origin = |_: FsId| Some(Origin { fs: file.fs, changed: Time::default() });
    let (from, to) =
        keys::extents(FileId { fs: FsId::snapshot(number), ..file }, 0, offset.saturating_add(1));
    let mut found = None;
    SnapshotView::new(map, &origin).scan_back(&from, &to, &mut |_, value| {
        found = Some(Extent::decode(value));
        false
    })?;
    let Some(kept) = found.transpose()? else { return Ok(false) };
    Ok(match (&kept.source, live) {
        (
            Source::Piece { stripe, piece, .. },
            Source::Piece { stripe: live_stripe, piece: live_piece, .. },
        ) => stripe == live_stripe && piece == live_piece,
        (source, _) => source == live,
    })
}

/// Whether the filesystem itself spends space on the drives for an extent. A clone's `stored` keys have none of
/// these records for an inherited extent.
fn is_on_drives(stored: &dyn OrderedMap, file: FileId, offset: u64, source: &Source) -> Answer<bool> {
    Ok(match source {
        Source::Piece { stripe, .. } => match stored.get(&keys::stripe(file.fs, *stripe))? {
            Some(record) => !Stripe::decode(&record)?.is_tiered(),
            None => false,
        },
        Source::Inline(_) => stored.get(&keys::unfolded(file, offset))?.is_some(),
        Source::Unwritten => stored.get(&keys::reserved(file, offset))?.is_some(),
        Source::Archived { .. } | Source::Missing => false,
    })
}

/// Some consecutive extents of a file.
#[derive(Default)]
struct Sample {
    bytes: u64,
    freed_bytes: u64,
    /// The extents that are freed only together with other files.
    shared: Vec<SharedExtent>,
    /// The offset after them, unless they are the last.
    next: Option<u64>,
}

fn sample(stored: &dyn OrderedMap, file: FileId, start: u64, holder: Option<u32>) -> Answer<Sample> {
    let (map, mut extents) = (CloneView::new(stored), Vec::new());
    let (from, to) = keys::extents(file, start, u64::MAX);
    map.scan(&from, &to, &mut |key, value| {
        extents.push((keys::extent_offset(key), Extent::decode(value)));
        extents.len() < SAMPLE_EXTENTS
    })?;
    let (is_full, mut found) = (extents.len() == SAMPLE_EXTENTS, Sample::default());
    for (offset, extent) in extents {
        let offset = offset.ok_or_else(|| MapError::Inconsistent("an extent's key has no offset".into()))?;
        let extent = extent?;
        let (length, source) = (extent.length, &extent.source);
        found.bytes = found.bytes.saturating_add(length);
        found.next = is_full.then_some(offset.saturating_add(length));
        if is_on_drives(stored, file, offset, source)?
            && !holder.map_or(Ok(false), |number| is_held(&map, file, offset, source, number))?
        {
            match shared(&map, file, offset, &extent)? {
                Some(extent) => found.shared.push(extent),
                None => found.freed_bytes = found.freed_bytes.saturating_add(length),
            }
        }
    }
    Ok(found)
}

// The queries read the stored keys, because a clone outlives the deletion of its snapshot and of its origin.
impl RecycleBins<'_> {
    /// The number of `snapshot`, or of a newer snapshot that has a clone.
    fn holder(self, fs: FsId, snapshot: Option<FsId>) -> Option<u32> {
        let cloned = self.core.snapshots().catalog(fs).clones.last().map(|(number, _)| *number);
        cloned.max(snapshot.and_then(FsId::snapshot_number))
    }

    async fn unshared(self, file: FileId, holder: Option<u32>) -> Result<Option<Inode>, FsError> {
        let look = |stored: &dyn OrderedMap| unshared(&CloneView::new(stored), file, holder);
        self.core.unlocked(|| self.core.query_with_removed(look)).await
    }

    /// Whether the purge of an entry frees metadata: neither `snapshot`, a clone nor a clone's origin shares it.
    ///
    /// # Errors
    /// [`FsError::Stale`] if it is gone, and any error from reading the metadata.
    #[env::boxed]
    pub async fn frees_metadata(&self, entry: &BinEntry, snapshot: Option<FsId>) -> Result<bool, FsError> {
        let file = entry.attr.file;
        Ok(self.unshared(file, self.holder(file.fs, snapshot)).await?.is_some())
    }

    /// Estimates the bytes on the drives that an entry and its streams share with neither `snapshot`, a clone, a
    /// clone's origin nor a file that `tally` has not seen. The result is 0 unless some such bytes were seen.
    ///
    /// # Errors
    /// [`FsError::Stale`] if it is gone, and any error from reading the metadata.
    #[env::boxed]
    pub async fn freed_bytes(
        &self,
        entry: &BinEntry,
        snapshot: Option<FsId>,
        tally: &mut ReflinkTally,
    ) -> Result<u64, FsError> {
        let file = entry.attr.file;
        let holder = self.holder(file.fs, snapshot);
        let mut bytes = self.freed_by_inode(file, holder, tally).await?;
        let streams = self.core.unlocked(|| self.core.query(|map| stream::list(map, file, None))).await?;
        for (_, hidden, _) in streams {
            bytes = bytes.saturating_add(self.freed_by_inode(hidden, holder, tally).await?);
        }
        Ok(bytes)
    }

    async fn freed_by_inode(
        self,
        file: FileId,
        holder: Option<u32>,
        tally: &mut ReflinkTally,
    ) -> Result<u64, FsError> {
        let Some(Inode { size, used, .. }) = self.unshared(file, holder).await? else { return Ok(0) };
        let (mut bytes, mut freed, mut next) = (0_u128, 0_u128, Some(0_u64));
        for index in 0..SAMPLES {
            let Some(after) = next else { break };
            let start = after.max(size / SAMPLES * index);
            let look = |stored: &dyn OrderedMap| sample(stored, file, start, holder);
            let found = self.core.unlocked(|| self.core.query_with_removed(look)).await?;
            bytes += u128::from(found.bytes);
            freed += u128::from(found.freed_bytes);
            next = found.next;
            for extent in found.shared {
                freed += u128::from(tally.gain(extent));
            }
        }
        // Without extents, the content is in the inode.
        let share = freed.saturating_mul(u128::from(used)).checked_div(bytes);
        Ok(share.and_then(|share| u64::try_from(share).ok()).unwrap_or(used))
    }
}
