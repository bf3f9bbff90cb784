//! Writing and freeing stripes.

use super::capacity::longest_stripe;
use super::sweep::drive_error;
use super::{DEADLINE, Inner, View, WRITE_DEADLINE, count};
use crate::place::{chunk_length, data_chunks};
use crate::{Codec, DataError, Parts, StripePlace};
use bytes::Bytes;
use drive::chunk::block_crcs;
use drive::service::FREE_MAX;
use drive::{ChunkKey, DriveRequest, Purpose, WriteChunk};
use env::SpawnIn;
use placement::{Cell, CellState, Scheme};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;
use types::limits::CHUNK_BYTES_MAX;
use types::{DriveId, GroupId, StripeId};

/// Groups tried for one stripe.
const ATTEMPTS: usize = 4;
/// Groups drawn when one is picked.
const DRAWS: usize = 2;
/// Places of failed writes that are remembered.
const ABANDONED_MAX: usize = 1024;

/// A group of the current table that is none of `tried`, when there is one.
pub(super) fn pick_group(inner: &Inner, stripe: StripeId, tried: &[GroupId]) -> GroupId {
    let view = inner.view();
    let table = view.map.table();
    let groups = u64::from(table.groups);
    let nth = |n: u64| GroupId(table.first_group + (n % groups) as u16);
    let cells = |id: GroupId| cells_of(&view, id, stripe);
    let untried = |id: &GroupId| !tried.contains(id);
    let mut drawn: Vec<GroupId> =
        (0..DRAWS).map(|_| nth(inner.random.below(groups))).filter(untried).collect();
    let slow = inner.slow_drives(&view);
    // The cells that cannot take a chunk, and those on slow drives.
    let flaws = |id: GroupId| {
        let missing = table.scheme.width().saturating_sub(usable(&view, cells(id)).count_ones() as usize);
        (missing, cells(id).iter().filter(|cell| slow.contains(&cell.drive)).count())
    };
    if drawn.iter().all(|&id| flaws(id) != (0, 0)) {
        // Chance found nothing whole and fast: look at all from a random one on, up to the first that is.
        let start = inner.random.below(groups);
        for id in (0..groups).map(|n| nth(start + n)).filter(untried) {
            drawn.push(id);
            if flaws(id) == (0, 0) {
                break;
            }
        }
    }
    let best = drawn.into_iter().min_by_key(|&id| {
        let drives = cells(id).iter().filter_map(|cell| view.drive_of(cell));
        // Orphan chunks in a narrow stripe's widening group cannot be told from those of a widening, and would stay.
        let widens_into_tried = table.group_after(id).is_some_and(|next| tried.contains(&next));
        (flaws(id), widens_into_tried, drives.map(|drive| drive.health.in_flight()).sum::<u32>())
    });
    best.unwrap_or(nth(0))
}

/// The row that a stripe has in a group; no cells if there is no such group.
pub(super) fn cells_of(view: &View, group: GroupId, stripe: StripeId) -> &[Cell] {
    view.map.row(group, stripe).map_or(&[][..], |row| &row.cells)
}

/// The cells of a row that can take a chunk now, one bit each. Drives that hang count only if no stripe fits the others.
fn usable(view: &View, cells: &[Cell]) -> u32 {
    let (mut usable, mut hung) = (0u32, 0u32);
    for (n, cell) in cells.iter().enumerate() {
        if let Some(drive) = view.drive_of(cell).filter(|drive| drive.health.takes_writes()) {
            usable |= 1 << n;
            hung |= u32::from(drive.health.hangs()) << n;
        }
    }
    if (usable & !hung).count_ones() as usize > view.map.scheme.parity() { usable & !hung } else { usable }
}

/// For each row of the current table, the number of its cells that can take a chunk now.
fn usable_counts(view: &View) -> impl Iterator<Item = usize> {
    view.map.groups[view.map.current_rows()].iter().map(|row| usable(view, &row.cells).count_ones() as usize)
}

pub(super) fn can_write(view: &View) -> bool {
    usable_counts(view).any(|cells| cells > view.map.scheme.parity())
}

pub(super) fn has_full_width(view: &View) -> bool {
    let scheme = view.map.scheme;
    usable_counts(view).all(|cells| cells == scheme.width()) && view.map.is_complete(|_| true)
}

/// Counts a stripe that has fewer data chunks than it would have with all drives.
pub(super) fn count_if_narrow(inner: &Inner, view: &View, place: &StripePlace) {
    if place.scheme.data() < data_chunks(place.length, view.map.scheme, view.map.scheme.width()) {
        count(&inner.narrow_stripes);
    }
}

/// The fewest cells of a row that can take a chunk now, of those rows that can take a stripe at all.
pub(super) fn narrowest(view: &View) -> usize {
    let wanted = view.map.scheme;
    usable_counts(view).filter(|cells| *cells > wanted.parity()).min().unwrap_or(wanted.width())
}

/// Whether a cell's chunk is left to a later rebuild. A mirror of two drives has no other way to go on with one,
/// and the map must say that the other is incomplete.
fn is_deferred(view: &View, cell: &Cell) -> bool {
    cell.state != CellState::Serving && view.drive_of(cell).is_none() && view.map.is_two_way_mirror()
}

/// Writes `data`, the content of `old`, into the current table.
pub(super) async fn reencode(
    inner: &Arc<Inner>,
    old: &StripePlace,
    data: &Bytes,
    purpose: Purpose,
) -> Result<StripePlace, DataError> {
    let view = inner.view();
    let table = view.map.table();
    let wider = old.widening_group(&table);
    if table.has(old.group) && wider.is_none() {
        return Err(DataError::Invalid(format!("stripe {} needs no re-encoding", old.stripe.0)));
    }
    let group = wider.unwrap_or(table.group_for(old.stripe));
    // It can wait for a drive.
    if (usable(&view, cells_of(&view, group, old.stripe)).count_ones() as usize) < table.scheme.width() {
        return Err(DataError::Unavailable(format!("too few for {}", table.scheme)));
    }
    attempt(inner, (old.stripe, group), data, purpose, true).await
}

pub(super) async fn write(
    inner: &Arc<Inner>,
    stripe: StripeId,
    group: GroupId,
    data: Bytes,
    purpose: Purpose,
) -> Result<StripePlace, DataError> {
    let view = inner.view();
    let most = view.map.scheme.data() * CHUNK_BYTES_MAX;
    if data.is_empty() || data.len() > most {
        return Err(DataError::Invalid(format!(
            "a stripe of {} bytes; 1 to {most} are possible",
            data.len()
        )));
    }
    if view.map.table_of(group).is_none() {
        return Err(DataError::BadPlace(format!("no group {}", group.0)));
    }
    let (mut tried, mut worst) = (Vec::new(), None);
    let mut next = group;
    while tried.len() < ATTEMPTS.min(usize::from(view.map.table().groups)) {
        tried.push(next);
        match attempt(inner, (stripe, next), &data, purpose, false).await {
            Ok(place) => {
                if tried.len() > 1 {
                    count(&inner.counters.rewritten);
                }
                return Ok(place);
            }
            Err(error @ (DataError::Fenced { .. } | DataError::Invalid(_))) => return Err(error),
            Err(error) => {
                // Shorter stripes are the normal way to write while drives are away.
                if !matches!(error, DataError::Narrow { .. }) {
                    tracing::warn!(stripe = stripe.0, group = next.0, %error, "retrying the stripe write on other drives");
                }
                // A full cluster is the answer that the user can do something about.
                worst = match worst {
                    Some(DataError::NoSpace) => worst,
                    _ => Some(error),
                };
            }
        }
        next = pick_group(inner, stripe, &tried);
    }
    let error = worst.unwrap_or_else(|| DataError::Unavailable("no group could be tried".into()));
    if error == DataError::NoSpace {
        let length_max = longest_stripe(inner, (stripe, group), view.map.scheme.data(), purpose).await;
        if length_max > 0 && (length_max as usize) < data.len() {
            return Err(DataError::Narrow { length_max });
        }
    }
    Err(error)
}

/// Cuts a run into stripes, shorter ones where drives are away or free space is in small pieces.
pub(super) async fn write_run(
    inner: &Arc<Inner>,
    mut next_id: impl FnMut() -> StripeId,
    data: Bytes,
) -> Result<Vec<StripePlace>, DataError> {
    let mut most = inner.view().map.scheme.data() * CHUNK_BYTES_MAX;
    let (mut places, mut rest) = (Vec::new(), data);
    while !rest.is_empty() {
        let part = rest.slice(..rest.len().min(most));
        let stripe = next_id();
        match write(inner, stripe, pick_group(inner, stripe, &[]), part.clone(), Purpose::Ordinary).await {
            Ok(place) => {
                rest = rest.slice(part.len()..);
                places.push(place);
            }
            Err(DataError::Narrow { length_max }) if (length_max as usize) < part.len() => {
                most = length_max as usize;
            }
            Err(error) => {
                // Nobody will hear of these: what cannot be freed now, the search for orphans finds.
                for left in free(inner, &places).await.into_iter().filter_map(Result::err) {
                    tracing::warn!(error = %left, "cannot delete an orphan stripe");
                }
                return Err(error);
            }
        }
    }
    Ok(places)
}

/// Decides how a stripe of this length is cut for the cells that are usable, or for the `whole` row.
pub(super) fn cut(
    view: &View,
    stripe: StripeId,
    group: GroupId,
    length: u32,
    whole: bool,
) -> Result<StripePlace, DataError> {
    // The protection may have changed since the group was picked.
    let wanted = view.map.table_of(group).map_or(view.map.scheme, |table| table.scheme);
    let row = cells_of(view, group, stripe);
    let mut usable = if whole { (1 << row.len()) - 1 } else { usable(view, row) };
    if usable.count_ones() == 1 && row.len() == 2 && row.iter().any(|cell| is_deferred(view, cell)) {
        usable = 0b11;
    }
    let there = usable.count_ones() as usize;
    let data = data_chunks(length, wanted, there);
    if data == 0 {
        return Err(DataError::Unavailable(format!("{there} drives for {wanted}")));
    }
    if chunk_length(length, data) as usize > CHUNK_BYTES_MAX {
        return Err(DataError::Narrow { length_max: (data * CHUNK_BYTES_MAX) as u32 });
    }
    let parity = wanted.parity() as u8;
    let scheme = Scheme::new(data as u8, parity).map_err(|e| DataError::Invalid(e.to_string()))?;
    // Where fewer cells are needed than there are, begin elsewhere for each stripe.
    let bits: Vec<u32> = (0..32).filter(|n| usable >> n & 1 == 1).collect();
    let start = (stripe.0 % bits.len() as u64) as usize;
    let cells: u32 = bits.iter().cycle().skip(start).take(scheme.width()).map(|n| 1u32 << n).sum();
    debug_assert_eq!(cells.count_ones() as usize, scheme.width(), "each chunk has a cell of its own");
    Ok(StripePlace { stripe, group, scheme, cells, length })
}

/// `replace`: chunks of another attempt may be there or on their way, so all attempts must cut the stripe alike.
async fn attempt(
    inner: &Arc<Inner>,
    (stripe, group): (StripeId, GroupId),
    data: &Bytes,
    purpose: Purpose,
    replace: bool,
) -> Result<StripePlace, DataError> {
    let mut change = inner.begin_change().await;
    let view = inner.view();
    let place = cut(&view, stripe, group, data.len() as u32, replace)?;
    change.touches(&[place]);
    count_if_narrow(inner, &view, &place);
    let cells = place.cells(&view.map)?;
    let drives = || cells.iter().filter(|cell| cell.state != CellState::Lost).map(|cell| cell.drive);
    debug_assert!(
        drives().all(|id| drives().filter(|it| *it == id).count() == 1),
        "one chunk for each drive"
    );
    let chunks = encode(&*inner.codec, &place, data.clone().into())?;
    // Where there is no elsewhere, patience is all there is.
    let deadline = if view.map.table().groups == 1 { DEADLINE } else { WRITE_DEADLINE };
    // The next attempt at a re-encoding replaces its chunks.
    let mut unfinished = UnfinishedWrite { inner, place: (!replace).then_some(place) };
    let mut writes = JoinSet::new();
    for (index, ((data, crcs), cell)) in chunks.into_iter().zip(&cells).enumerate() {
        let Some(drive) = view.drive_of(cell).cloned() else {
            if is_deferred(&view, cell) {
                continue;
            }
            return Err(DataError::Unavailable(format!("drive {}", cell.drive.0)));
        };
        let request = WriteChunk {
            key: place.key(index),
            shape: place.shape(),
            writer: inner.writer,
            data,
            crcs,
            replace,
            purpose,
            verified: true,
        };
        writes.spawn_boxed(async move {
            let result = drive.call(DriveRequest::Write(request), deadline).await;
            (index, drive, result)
        });
    }
    let mut failed: Option<DataError> = None;
    let (mut written, mut may_leave_chunks) = (Vec::new(), false);
    while let Some(ended) = writes.join_next().await {
        let (index, drive, result) =
            ended.map_err(|error| DataError::Unavailable(format!("a write was stopped: {error}")))?;
        match result {
            Ok(_) => written.push((index, drive)),
            Err(error) => {
                tracing::warn!(stripe = stripe.0, index, drive = drive.id.0, %error, "chunk not written");
                let error = drive_error(&drive, error);
                may_leave_chunks |= matches!(error, DataError::Unavailable(_));
                failed = match (failed, error) {
                    (Some(first @ DataError::Fenced { .. }), _) => Some(first),
                    (_, error @ DataError::Fenced { .. }) => Some(error),
                    (Some(first @ DataError::NoSpace), _) => Some(first),
                    (_, error) => Some(error),
                };
            }
        }
    }
    let Some(error) = failed else {
        debug_assert!(written.len() == cells.len() || view.map.is_two_way_mirror(), "every chunk is durable");
        unfinished.place.take();
        return Ok(place);
    };
    // Chunks of a stripe that will not be: what cannot be freed now, the search for orphans finds.
    for (index, drive) in written {
        let free = DriveRequest::Free { keys: vec![place.key(index)], writer: inner.writer };
        if let Err(error) = drive.call(free, WRITE_DEADLINE).await {
            tracing::warn!(stripe = stripe.0, index, drive = drive.id.0, %error, "cannot delete an orphan chunk");
            may_leave_chunks = true;
        }
    }
    if !may_leave_chunks {
        unfinished.place.take();
    }
    Err(error)
}

/// Reports the place of a write that fails or is cancelled.
struct UnfinishedWrite<'a> {
    inner: &'a Inner,
    place: Option<StripePlace>,
}

impl Drop for UnfinishedWrite<'_> {
    fn drop(&mut self) {
        if let Some(place) = self.place {
            note_abandoned(self.inner, place);
        }
    }
}

pub(super) fn note_abandoned(inner: &Inner, place: StripePlace) {
    let mut abandoned = inner.abandoned.lock();
    if abandoned.len() < ABANDONED_MAX {
        abandoned.push(place);
    }
}

/// All chunks with their checksums, those of the data computed before the parity.
pub(super) fn encode(
    codec: &dyn Codec,
    place: &StripePlace,
    mut data: Parts,
) -> Result<Vec<(Bytes, Vec<u32>)>, DataError> {
    let length = place.chunk_length() as usize;
    let mut chunks: Vec<(Bytes, Vec<u32>)> = Vec::with_capacity(place.scheme.width());
    for index in 0..place.scheme.data() {
        let chunk = data.take_front(length).padded(length);
        let crcs = block_crcs(place.key(index).chunk, 0, &chunk);
        chunks.push((chunk, crcs));
    }
    let slices: Vec<&[u8]> = chunks.iter().map(|(chunk, _)| chunk.as_ref()).collect();
    let parity = codec.encode(place.scheme, &slices).map_err(|e| DataError::Invalid(e.to_string()))?;
    for parity in parity {
        let crcs = block_crcs(place.key(chunks.len()).chunk, 0, &parity);
        chunks.push((parity, crcs));
    }
    Ok(chunks)
}

/// What came of each place, in their order. What can be freed is, also of a stripe that has chunks elsewhere.
pub(super) async fn free(inner: &Arc<Inner>, places: &[StripePlace]) -> Vec<Result<(), DataError>> {
    let mut change = inner.begin_change().await;
    change.touches(places);
    let view = inner.view();
    let mut results: Vec<Result<(), DataError>> = vec![Ok(()); places.len()];
    let mut keys_of: BTreeMap<DriveId, Vec<(usize, ChunkKey)>> = BTreeMap::new();
    for (n, place) in places.iter().enumerate() {
        match place.cells(&view.map) {
            Ok(cells) => {
                for (index, cell) in cells.iter().enumerate().filter(|(_, c)| c.state != CellState::Lost) {
                    keys_of.entry(cell.drive).or_default().push((n, place.key(index)));
                }
            }
            // A table is dropped when no chunk of it is left, which may be before its garbage is forgotten.
            Err(_) if !view.map.tables.is_empty() && view.map.table_of(place.group).is_none() => {}
            Err(error) => results[n] = Err(error),
        }
    }
    let mut frees = JoinSet::new();
    for (id, keys) in keys_of {
        let Some(drive) = view.drives.get(&id).cloned() else {
            for (n, _) in keys {
                results[n] = Err(DataError::Unavailable(format!("drive {}", id.0)));
            }
            continue;
        };
        let writer = inner.writer;
        frees.spawn_boxed(async move {
            let mut failed = Vec::new();
            for part in keys.chunks(FREE_MAX) {
                let keys = part.iter().map(|(_, key)| *key).collect();
                if let Err(error) = drive.call(DriveRequest::Free { keys, writer }, DEADLINE).await {
                    let error = drive_error(&drive, error);
                    failed.extend(part.iter().map(|(n, _)| (*n, error.clone())));
                }
            }
            failed
        });
    }
    while let Some(ended) = frees.join_next().await {
        match ended {
            Ok(failed) => failed.into_iter().for_each(|(n, error)| results[n] = Err(error)),
            // Nobody knows which were freed.
            Err(error) => results.fill(Err(DataError::Unavailable(error.to_string()))),
        }
    }
    results
}
