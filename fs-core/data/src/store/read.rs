//! Reading bytes of a stripe: which blocks of which chunks, and putting them together.

use super::gather::{Gather, Window};
use super::{Inner, count};
use crate::{DataError, NearRead, StripePlace};
use bytes::Bytes;
use env::aligned::joined;
use placement::{Cell, CellState};
use std::ops::Range;
use std::sync::Arc;
use types::limits::BLOCK_BYTES;

pub(super) async fn read(
    inner: &Arc<Inner>,
    place: &StripePlace,
    range: Range<u32>,
) -> Result<Bytes, DataError> {
    if range.start > range.end || range.end > place.length {
        return Err(DataError::Invalid(format!("bytes {range:?} of {}", place.length)));
    }
    let cells = place.cells(&inner.view().map)?;
    if range.is_empty() {
        return Ok(Bytes::new());
    }
    let length = place.chunk_length();
    let mut wanted = Vec::new();
    for index in range.start / length..=(range.end - 1) / length {
        let begin = range.start.max(index * length) - index * length;
        let end = range.end.min((index + 1) * length) - index * length;
        wanted.push(Part { index: index as usize, begin, end });
    }
    let near = NearRead::plan(place, range, |index| is_near(inner, &cells[index]));
    let windows = match &near {
        Some(NearRead { chunks, blocks, .. }) => {
            chunks.iter().map(|index| (*index, Window { first: blocks.start, end: blocks.end })).collect()
        }
        None => wanted.iter().map(|part| (part.index, part.window())).collect(),
    };
    let gathered = Gather::new(inner, place, cells, windows).run().await?;
    if gathered.reconstructed {
        count(&inner.counters.reconstructed);
    }
    if !gathered.faulty.is_empty() {
        super::repair::later(inner, place, &gathered.faulty);
    }
    if let Some(near) = near {
        let fetched = gathered.chunks.into_iter().map(|(_, bytes)| bytes).collect();
        return near.decode(&*inner.codec, fetched).map(joined);
    }
    let parts = wanted.iter().zip(gathered.chunks).map(|(part, (window, bytes))| {
        let origin = u32::from(window.first) * BLOCK_BYTES as u32;
        bytes.slice((part.begin - origin) as usize..(part.end - origin) as usize)
    });
    Ok(joined(parts.collect()))
}

fn is_near(inner: &Inner, cell: &Cell) -> bool {
    let view = inner.view();
    let drive = view.drive_of(cell).filter(|_| cell.state == CellState::Serving);
    drive.is_some_and(|drive| drive.peer.is_near() && !drive.health.is_suspect() && !drive.health.lags())
}

/// Bytes of one chunk.
struct Part {
    index: usize,
    begin: u32,
    end: u32,
}

impl Part {
    fn window(&self) -> Window {
        let block = BLOCK_BYTES as u32;
        Window { first: (self.begin / block) as u16, end: self.end.div_ceil(block) as u16 }
    }
}
