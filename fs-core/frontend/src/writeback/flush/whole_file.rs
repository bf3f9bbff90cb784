//! Writes the content of a new file, so that it is durable before the single command that creates the file
//! with that content.

use super::Batch;
use crate::inode::active::State;
use crate::writeback::WriteBack;
use crate::writeback::dirty::Dirty;
use crate::writeback::reservation::CounterGuard;
use bytes::Bytes;
use namespace::{Extent, NewStripe, STRIPES_PER_COMMAND};
use std::collections::VecDeque;
use types::limits::INLINE_WRITE_BYTES_MAX;
use types::{FileId, FsError, Mode};

/// The content for such a command. While this is held, its stripes are not freed as leftovers.
pub(crate) struct Whole {
    batches: VecDeque<Batch>,
    pub(crate) stripes: Vec<NewStripe>,
    pub(crate) extents: Vec<Extent>,
}

impl Whole {
    /// Converts to the form used in the command.
    pub(crate) fn source(&self, mode: Mode) -> namespace::PutSource {
        namespace::PutSource::Laid { stripes: self.stripes.clone(), extents: self.extents.clone(), mode }
    }
}

impl<'a> WriteBack<'a> {
    /// Durably writes the content of a new file in `dir`. Returns `None` if it needs more stripes than one
    /// command can carry.
    pub(crate) async fn write_whole_file(self, dir: FileId, data: Bytes) -> Result<Option<Whole>, FsError> {
        let _room = self.reserve_for_new(data.len() as u64).await?;
        let mut dirty = Dirty::default();
        self.count_relayed(&direct::metrics::OWNER_WRITTEN, data.len());
        dirty.insert(0, data);
        let batches = self.place(dir, &dirty, INLINE_WRITE_BYTES_MAX).await?;
        let stripes: Vec<NewStripe> = batches.iter().flat_map(|batch| batch.stripes.clone()).collect();
        let mut extents: Vec<Extent> = batches.iter().flat_map(|batch| batch.extents.clone()).collect();
        // Stripes are written concurrently.
        extents.sort_by_key(|extent| extent.offset);
        if extents.len() > STRIPES_PER_COMMAND {
            self.give_up(&batches).await;
            return Ok(None);
        }
        Ok(Some(Whole { batches, stripes, extents }))
    }

    /// Call when the command has taken effect.
    pub(crate) fn whole_file_committed(self, whole: &Whole) {
        self.core.note_inline(whole.batches.iter().map(Batch::bytes_kept).sum());
    }

    /// Call after any error. Frees the stripes, unless the command has taken effect all the same.
    pub(crate) async fn free_whole_file(self, whole: &Whole) {
        self.give_up(&whole.batches).await;
    }

    /// Reserves drive space for a new file of `bytes`. Drop the guard once the file is written.
    async fn reserve_for_new(self, bytes: u64) -> Result<CounterGuard<'a>, FsError> {
        let room = || self.try_reserve(&State::default(), bytes, false);
        if let Some(room) = self.reserve_now(bytes).await? {
            return Ok(room);
        }
        self.find_space().await?;
        self.reserve_after_garbage(room).await
    }
}
