//! Answering a read with the places of its bytes, which the client then reads from the drives.

use super::may_use::may_use;
use super::read::{Looked, look, read};
use super::use_handle::check_locks;
use crate::{DataPlane, Frontend, PlacedStripe};
use direct::{READ_BYTES_MIN, metrics};
use namespace::queries::content::{Located, Place};
use std::sync::atomic::Ordering;
use types::limits::IO_BYTES_MAX;
use types::{ByteRange, FileId, FsError};
use vfs::{Ctx, Layout, LayoutRun, OpenAccess, Read, ReadLayout, ReadLayoutReply};

/// A range in more pieces is read by the owner, whose cache may have them.
const RUNS_MAX: usize = 8;
/// How far from a run the other parts of its stripe are sought. Parallel writes arrive out of order, so write-back
/// packs ranges that are not adjacent.
const SCATTER_BYTES_MAX: u64 = 32 << 20;

pub(crate) async fn read_layout(
    fe: &Frontend,
    ctx: &Ctx,
    request: ReadLayout,
) -> Result<ReadLayoutReply, FsError> {
    let ReadLayout { file, open, offset, length, unshared_only } = request;
    if let Some(plane) = fe.write_back().granting() {
        may_use(fe, ctx, file, open, OpenAccess { read: true, write: false }).await?;
        let range = ByteRange::new(offset, u64::from(length).min(IO_BYTES_MAX as u64));
        check_locks(fe, file, open, range, false)?;
        if let Some(layout) = layout(fe, plane, file, range, unshared_only).await? {
            fe.maintenance().activity.reads.fetch_add(1, Ordering::Relaxed);
            metrics::READ.add(layout.length.into());
            return Ok(ReadLayoutReply::Layout(layout));
        }
    }
    Box::pin(read(fe, ctx, Read { file, open, offset, length })).await.map(ReadLayoutReply::Data)
}

/// `None` unless all data of the range are in plain stripes on the drives.
async fn layout(
    fe: &Frontend,
    plane: &DataPlane,
    file: FileId,
    asked: ByteRange,
    unshared_only: bool,
) -> Result<Option<Layout>, FsError> {
    let Looked { size, range, located, over } = fe.unlocked(|| look(fe, file, asked)).await?;
    let is_large = range.len() >= u64::from(READ_BYTES_MIN) && range.end == asked.end.min(size);
    if !is_large || !over.is_empty() || located.len() > RUNS_MAX {
        return Ok(None);
    }
    let mut runs = Vec::new();
    for run in &located {
        let (stripe, record, at) = match &run.place {
            Place::Unwritten => continue,
            Place::Stripe { stripe, record, at } if record.encoding.is_none() && !record.is_tiered() => {
                (*stripe, record, *at)
            }
            Place::Stripe { .. } | Place::Inline(_) | Place::Archived(_) | Place::Missing => return Ok(None),
        };
        if unshared_only && !has_whole_stripe(fe, file, run).await? {
            return Ok(None);
        }
        let Some(grant) = plane.grant_read(PlacedStripe::of(stripe, record)) else { return Ok(None) };
        fe.tier().note_read(stripe);
        // The range is at most 1 MiB long.
        let (position, length) = ((run.range.offset - range.offset) as u32, run.range.len() as u32);
        runs.push(LayoutRun { position, at, length, grant });
    }
    Ok(Some(Layout { length: range.len() as u32, end: range.end >= size, runs }))
}

/// Whether the file has every byte of the stripe that `run` is in. A grant opens a whole stripe, because
/// reconstruction needs the same blocks of all chunks.
async fn has_whole_stripe(fe: &Frontend, file: FileId, run: &Located) -> Result<bool, FsError> {
    let Place::Stripe { stripe, record, at } = &run.place else { return Ok(false) };
    let length = u64::from(record.length);
    if run.range.len() == length {
        return Ok(true);
    }
    let origin = run.range.offset.saturating_sub(u64::from(*at));
    for margin in [0, SCATTER_BYTES_MAX] {
        let near =
            ByteRange { offset: origin.saturating_sub(margin), end: origin.saturating_add(length + margin) };
        let mut parts: Vec<(u64, u64)> = Vec::new();
        for other in fe.unlocked(|| look(fe, file, near)).await?.located {
            if let Place::Stripe { stripe: id, at, .. } = &other.place
                && id == stripe
            {
                parts.push((u64::from(*at), u64::from(*at) + other.range.len()));
            }
        }
        // Through reflinks, a file can have the same part several times.
        parts.sort_unstable();
        let covered = parts
            .iter()
            .fold(0_u64, |covered, &(start, end)| if start <= covered { covered.max(end) } else { covered });
        if covered == length {
            return Ok(true);
        }
    }
    Ok(false)
}
