//! Places the stripes that clients write themselves, and finds the drives of those that they read.

use super::{StripeStore, write};
use crate::{Codec, DataError, Parts, StripePlace};
use bytes::Bytes;
use drive::Writer;
use placement::CellState;
use std::time::Duration;
use types::{DriveId, StripeId};

/// A stripe that has yet to be written.
pub struct PlannedStripe {
    /// Its place.
    pub place: StripePlace,
    /// The drive of each chunk.
    pub drives: Vec<DriveId>,
    /// In whose name the chunks are to be written.
    pub writer: Writer,
    /// The epoch of the map, for [`StripeStore::admit`].
    pub epoch: u64,
}

impl StripePlace {
    /// All chunks of this stripe for `data`, each with the checksums of its blocks.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn encode(&self, codec: &dyn Codec, data: Parts) -> Result<Vec<(Bytes, Vec<u32>)>, DataError> {
        write::encode(codec, self, data)
    }
}

impl StripeStore {
    /// Places a stripe for the first of `bytes`, as many as the drives allow now. Asks no drive.
    ///
    /// # Errors
    /// `Unavailable`.
    pub fn plan(&self, stripe: StripeId, bytes: u32) -> Result<PlannedStripe, DataError> {
        let (group, view) = (self.pick_group(stripe), self.inner.view());
        let place = match write::cut(&view, stripe, group, bytes, false) {
            Err(DataError::Narrow { length_max }) => write::cut(&view, stripe, group, length_max, false),
            cut => cut,
        }?;
        let drives = place.cells(&view.map)?.iter().map(|cell| cell.drive).collect();
        Ok(PlannedStripe { place, drives, writer: self.inner.writer, epoch: view.map.epoch })
    }

    /// Records how long a drive took for a client's chunk, as for a chunk of this store.
    pub fn note_write(&self, drive: DriveId, took: Duration) {
        if let Some(drive) = self.inner.view().drives.get(&drive) {
            drive.health.wrote(took);
        }
    }

    /// The drive of each chunk of a stripe; `None` where it may lack the chunk, or is not expected to answer.
    ///
    /// # Errors
    /// `BadPlace`.
    pub fn readable_drives(&self, place: &StripePlace) -> Result<Vec<Option<DriveId>>, DataError> {
        let view = self.inner.view();
        let readable = |cell: &placement::Cell| {
            let drive = view.drive_of(cell).filter(|_| cell.state == CellState::Serving)?;
            (!drive.health.is_suspect()).then_some(drive.id)
        };
        Ok(place.cells(&view.map)?.iter().map(readable).collect())
    }
}
