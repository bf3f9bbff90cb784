//! Writing anew what is damaged or missing.

use super::capacity::space_of;
use super::gather::{Gather, Window};
use super::{DEADLINE, Inner, View, WRITE_DEADLINE, count};
use crate::{DataError, StripePlace};
use drive::{DriveError, DriveReply, DriveRequest, Purpose, WriteChunk};
use env::SpawnIn;
use placement::{Cell, CellState};
use std::sync::Arc;
use tokio::task::JoinSet;
use types::limits::BLOCK_BYTES;

/// What a repair did.
#[derive(Clone, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct RepairReport {
    /// Indexes of chunks that were written anew.
    pub repaired: Vec<u8>,
    /// Indexes of chunks whose cells are lost or whose drives do not answer, or do not take them.
    pub away: Vec<u8>,
    /// Of these, those whose cells are not lost: they have to be looked at again.
    pub unread: u8,
    /// Chunks that were found whole.
    pub whole: u8,
}

/// Repairs chunks that a read found bad, in the background, when not too many do already.
pub(super) fn later(inner: &Arc<Inner>, place: &StripePlace, faulty: &[usize]) {
    if place.scheme.parity() == 0 {
        return;
    }
    let Ok(permit) = inner.repairs.clone().try_acquire_owned() else { return };
    let (inner, place, faulty) = (inner.clone(), *place, faulty.to_vec());
    env::spawn(async move {
        for &index in &faulty {
            // Many readers may find the same chunk bad: one of them is enough.
            let key = place.key(index);
            if !inner.repairing.lock().insert(key) {
                continue;
            }
            match rewrite(&inner, &place, index, &faulty).await {
                // The chunk may have been missing because its stripe was being freed.
                Ok(_) => super::write::note_abandoned(&inner, place),
                // The read has just succeeded, so the stripe is most likely being freed. Only the metadata can
                // tell; the next read or scrub reports a real loss.
                Err(DataError::Lost(_)) => tracing::debug!(stripe = place.stripe.0, "gone before its repair"),
                Err(error) => tracing::warn!(stripe = place.stripe.0, index, %error, "chunk not repaired"),
            }
            inner.repairing.lock().remove(&key);
        }
        drop(permit);
    });
}

pub(super) async fn repair(inner: &Arc<Inner>, place: &StripePlace) -> Result<RepairReport, DataError> {
    let view = inner.view();
    let cells = place.cells(&view.map)?;
    let mut report = RepairReport::default();
    let (mut bad, mut has_damaged) = (Vec::new(), false);
    let mut checks = JoinSet::new();
    for (index, cell) in cells.iter().enumerate() {
        let Some(drive) = view.drive_of(cell).cloned() else {
            report.away.push(index as u8);
            report.unread += u8::from(cell.state != CellState::Lost);
            continue;
        };
        let request = DriveRequest::Verify { key: place.key(index) };
        checks.spawn_boxed(async move { (index, drive.call(request, DEADLINE).await) });
    }
    while let Some(ended) = checks.join_next().await {
        let (index, found) = ended.map_err(|error| DataError::Unavailable(error.to_string()))?;
        match found {
            Ok(DriveReply::Whole(info)) if info.shape == place.shape() => report.whole += 1,
            Err(DriveError::Failed(_) | DriveError::Closed | DriveError::Busy) => {
                report.away.push(index as u8);
                report.unread += 1;
            }
            other => {
                has_damaged |= !matches!(other, Err(DriveError::NotFound));
                bad.push(index);
            }
        }
    }
    // A stripe without any chunk has most likely been freed. If it has not, the caller reports it as lost.
    if has_damaged || report.whole > 0 {
        let expected = bad.iter().filter(|index| cells[**index].state == CellState::Serving);
        expected.for_each(|_| count(&inner.counters.found));
    }
    bad.sort_unstable();
    for &index in &bad {
        if rewrite(inner, place, index, &bad).await? {
            report.repaired.push(index as u8);
        } else {
            report.away.push(index as u8);
            report.unread += 1;
        }
    }
    report.away.sort_unstable();
    Ok(report)
}

/// Whether a chunk of `bytes` in a filling cell would take the reserve for clients. A rebuild plans to stay out of
/// the reserve, but clients write meanwhile, and reads and scrubs repair the cells that it has left out.
async fn takes_reserve(view: &View, cell: &Cell, bytes: u64) -> bool {
    let Some(drive) = view.drive_of(cell).filter(|_| cell.state == CellState::Filling) else { return false };
    let Ok(DriveReply::Stat(stat)) = drive.call(DriveRequest::Stat, WRITE_DEADLINE).await else {
        return false;
    };
    bytes > view.limits.room(cell.drive, space_of(&stat), 0)
}

/// Computes one chunk from those that are not bad and puts it in its place. Says whether its drive has taken it.
async fn rewrite(
    inner: &Arc<Inner>,
    place: &StripePlace,
    index: usize,
    bad: &[usize],
) -> Result<bool, DataError> {
    let mut change = inner.begin_change().await;
    change.touches(&[*place]);
    let view = inner.view();
    let cells = place.cells(&view.map)?;
    let bytes = place.stored_bytes() / place.scheme.width() as u64;
    // With more bad chunks than parity, the caller must learn whether the stripe is lost.
    if bad.len() <= place.scheme.parity() && takes_reserve(&view, &cells[index], bytes).await {
        return Ok(false);
    }
    let window = Window { first: 0, end: (place.chunk_length() as usize / BLOCK_BYTES) as u16 };
    let others = Gather::new(inner, place, cells.clone(), vec![(index, window)]).without(bad).run().await?;
    let (_, data) = others
        .chunks
        .into_iter()
        .next()
        .ok_or_else(|| DataError::Unavailable("nothing was gathered".into()))?;
    let cell = cells[index];
    let away = || DataError::Unavailable(format!("drive {}", cell.drive.0));
    let drive = view.drive_of(&cell).ok_or_else(away)?;
    let key = place.key(index);
    let write = WriteChunk {
        replace: true,
        purpose: Purpose::Essential,
        verified: true,
        ..WriteChunk::new(key, place.shape(), inner.writer, data)
    };
    match drive.call(DriveRequest::Write(write), WRITE_DEADLINE).await {
        Ok(_) => {
            count(&inner.counters.repaired);
            tracing::info!(stripe = place.stripe.0, index, drive = cell.drive.0, "chunk repaired");
            Ok(true)
        }
        Err(DriveError::Fenced { newest }) => Err(DataError::Fenced { newest }),
        Err(error) => {
            tracing::warn!(stripe = place.stripe.0, index, drive = cell.drive.0, %error, "chunk not repaired");
            Ok(false)
        }
    }
}
