//! Keeps commands that meet an undecodable record out of the log.
//!
//! The leader runs each batch before it logs it, with all earlier entries applied. So every logged command has run on
//! one store, and a store on which it meets an undecodable record is at fault. No store ever skips a logged command,
//! and the voters cannot diverge.
//!
//! Before the leader refuses a command, it tries a second copy. That only decides whether its own store is given
//! up: both outcomes are safe.

use super::Applier;
use crate::MetadataError;
use crate::batch::{Batch, Replies};
use crate::raft::speculation::{Refusals, Speculation};
use map::OrderedMap;
use types::Feature;

/// A batch that is ready for the log.
pub(crate) struct Screened {
    /// Without the refused commands. Even an empty one is logged, which shows that this voter still leads.
    pub(crate) batch: Batch,
    refusals: Refusals,
    /// If commands were refused and the other voters can be asked about them: the last applied entry.
    pub(crate) compare_at: Option<u64>,
}

impl Screened {
    /// The replies to all commands, given those to the logged ones.
    pub(crate) fn replies(self, mut logged: Replies) -> Replies {
        for (at, reply) in self.refusals {
            logged.0.insert(at, Ok(reply));
        }
        logged
    }
}

impl Applier {
    /// Runs the batch that is to be the next entry. If no store can be read, applying it finds that out again.
    pub(crate) async fn screen(&mut self, batch: Batch) -> Screened {
        self.speculation = None;
        loop {
            let after = self.progress.applied;
            let run = Speculation::run(self.host.clone(), &self.stores.primary().map, after, &batch);
            let (speculation, refusals) = match run {
                Ok(run) => run,
                Err(error) => {
                    if self.stores.promote(error.into()).await.is_ok() {
                        continue;
                    }
                    return Screened { batch, refusals: Refusals::new(), compare_at: None };
                }
            };
            if !refusals.is_empty() && self.promote_intact_follower(&batch).await {
                continue;
            }
            let compares =
                !refusals.is_empty() && Feature::StoreComparison.is_in(self.host.cluster_version());
            let compare_at = after.filter(|_| compares).map(|id| id.index);
            let screened = Screened { batch: speculation.batch.clone(), refusals, compare_at };
            self.speculation = Some(speculation);
            return screened;
        }
    }

    /// Whether this voter could apply all of `batch` after the entry `index`. `None` unless that entry is the last
    /// that it has applied.
    pub(crate) fn can_apply_after(&self, index: u64, batch: &Batch) -> Option<bool> {
        let is_there = self.progress.applied.is_some_and(|id| id.index == index);
        is_there.then(|| self.can_apply(&self.stores.primary().map, batch))
    }

    fn can_apply(&self, store: &dyn OrderedMap, batch: &Batch) -> bool {
        let run = Speculation::run(self.host.clone(), store, self.progress.applied, batch);
        run.is_ok_and(|(_, refusals)| refusals.is_empty())
    }

    /// Replaces the primary store if the next follower store can apply all of `batch`. Returns whether it has.
    async fn promote_intact_follower(&mut self, batch: &Batch) -> bool {
        let Some(follower) = self.stores.follower_snapshot().await else { return false };
        let why = MetadataError::Damaged("a record cannot be decoded, unlike its copy".to_owned());
        self.can_apply(&follower, batch) && self.stores.promote(why).await.is_ok()
    }
}
