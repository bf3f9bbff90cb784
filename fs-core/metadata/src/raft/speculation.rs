//! Runs a batch before it is logged. A command that meets an undecodable record is taken out and refused.
//!
//! Host and machine are deterministic, so the result equals that of applying the entry, unless another entry
//! is applied first. It stays invisible until the entry is committed.

use super::execute;
use super::types::LogId;
use crate::batch::{Batch, Replies};
use crate::host::Host;
use bytes::Bytes;
use map::{MapError, OrderedMap, WriteSet};
use std::sync::Arc;

/// The position of each refused command in its batch, in order, and its reply.
pub(super) type Refusals = Vec<(usize, Bytes)>;

/// What a batch does to a shard.
pub(super) struct Speculation {
    /// The last entry that was applied then.
    after: Option<LogId>,
    /// Without the refused commands.
    pub(super) batch: Batch,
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
        batch: &Batch,
    ) -> Result<(Speculation, Refusals), MapError> {
        let (mut changes, mut replies, mut refusals) = (WriteSet::default(), Vec::new(), Refusals::new());
        for (at, command) in batch.0.iter().enumerate() {
            match execute::command(&mut host, map, &mut changes, command) {
                Ok(reply) => replies.push(reply),
                Err(error) => refusals.push((at, host.refusal(command, &error).ok_or(error)?)),
            }
        }
        let mut batch = batch.clone();
        if !refusals.is_empty() {
            let kept = batch.0.iter().enumerate().filter(|(at, _)| refusals.iter().all(|it| it.0 != *at));
            batch = Batch(kept.map(|(_, command)| command.clone()).collect());
        }
        Ok((Speculation { after, batch, host, changes, replies: Replies(replies) }, refusals))
    }

    /// Whether it is what this very batch does behind the entry `after`.
    pub(super) fn is_of(&self, after: Option<LogId>, batch: &Batch) -> bool {
        self.after == after && Arc::ptr_eq(&self.batch.0, &batch.0)
    }
}
