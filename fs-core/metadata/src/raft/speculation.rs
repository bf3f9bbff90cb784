//! Runs a batch while its entry is being written to the log, so that execution overlaps the sync.
//!
//! Host and machine are deterministic, so the result equals that of applying the entry, unless another entry
//! is applied first. It stays invisible until the entry is committed.

use super::execute;
use super::types::LogId;
use crate::batch::{Batch, Replies};
use crate::host::Host;
use map::{MapError, OrderedMap, WriteSet};
use std::sync::Arc;

/// What a batch does to a shard.
pub(super) struct Speculation {
    /// The last entry that was applied then.
    after: Option<LogId>,
    batch: Batch,
    pub(super) host: Host,
    pub(super) changes: WriteSet,
    pub(super) replies: Replies,
}

impl Speculation {
    /// Runs `batch` with `host` over `map`, which are as the entry `after` has left them.
    ///
    /// # Errors
    /// [`MapError`]: the store cannot be read.
    pub(super) fn run(
        mut host: Host,
        map: &dyn OrderedMap,
        after: Option<LogId>,
        batch: Batch,
    ) -> Result<Speculation, MapError> {
        let mut changes = WriteSet::default();
        let replies = batch.0.iter().map(|command| execute::command(&mut host, map, &mut changes, command));
        let replies = Replies(replies.collect::<Result<_, _>>()?);
        Ok(Speculation { after, batch, host, changes, replies })
    }

    /// Whether it is what this very batch does behind the entry `after`.
    pub(super) fn is_of(&self, after: Option<LogId>, batch: &Batch) -> bool {
        self.after == after && Arc::ptr_eq(&self.batch.0, &batch.0)
    }
}
