//! Keeps commands that meet an undecodable record out of the log.
//!
//! The leader runs each batch before it logs it, with all earlier entries applied. So every logged command has run on
//! one store, and a store on which it meets an undecodable record is at fault. No store goes on after a command that it has not applied,
//! so the voters cannot diverge.
//!
//! Before the leader refuses a command, it tries a second copy. That only decides whether its own store is given
//! up: both outcomes are safe. A repair needs more, since it would not apply on a voter that has another value. So the
//! machine may ask that all voters confirm a refusal.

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
    /// The replies that replace some of these unless all voters confirm them.
    unconfirmed: Refusals,
    /// If commands were refused and the other voters can be asked about them: the last applied entry.
    pub(crate) compare_at: Option<u64>,
    /// Why the batch has not been run, if no store can be read.
    pub(crate) unreadable: Option<MetadataError>,
}

fn positions(refusals: &Refusals) -> Vec<usize> {
    refusals.iter().map(|(at, _)| *at).collect()
}

impl Screened {
    fn not_run(batch: Batch, unreadable: Option<MetadataError>) -> Screened {
        let (refusals, unconfirmed) = (Refusals::new(), Refusals::new());
        Screened { batch, refusals, unconfirmed, compare_at: None, unreadable }
    }

    /// The positions of the refused commands.
    pub(crate) fn refused(&self) -> Vec<usize> {
        positions(&self.refusals)
    }

    pub(crate) fn needs_confirmation(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Notes that the refusals are not known to be those of all voters.
    pub(crate) fn mark_unconfirmed(&mut self) {
        for (at, reply) in &mut self.refusals {
            if let Some((_, other)) = self.unconfirmed.iter().find(|it| it.0 == *at) {
                reply.clone_from(other);
            }
        }
    }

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
                // The store is not at fault, and no copy of it is given up.
                Err(_) if batch.0.iter().any(|command| self.host.incompatibility(command).is_some()) => {
                    return Screened::not_run(batch, None);
                }
                Err(error) => match self.stores.promote(error.into()).await {
                    Ok(()) => continue,
                    Err(why) => return Screened::not_run(batch, Some(why)),
                },
            };
            if !refusals.is_empty() && self.promote_intact_follower(&batch).await {
                continue;
            }
            let compares =
                !refusals.is_empty() && Feature::StoreComparison.is_in(self.host.cluster_version());
            let compare_at = after.filter(|_| compares).map(|id| id.index);
            let unconfirmed: Refusals = refusals
                .iter()
                .filter_map(|(at, _)| Some((*at, self.host.unconfirmed_refusal(batch.0.get(*at)?)?)))
                .collect();
            let kept = speculation.batch.clone();
            self.speculation = Some(speculation);
            return Screened { batch: kept, refusals, unconfirmed, compare_at, unreadable: None };
        }
    }

    /// The positions of the commands that this voter would refuse after the entry `index`. `None` unless that entry is
    /// the last that it has applied, and its store can be read.
    pub(crate) fn refused_after(&self, index: u64, batch: &Batch) -> Option<Vec<usize>> {
        let is_there = self.progress.applied.is_some_and(|id| id.index == index);
        is_there.then(|| self.refused_by(&self.stores.primary().map, batch))?
    }

    fn refused_by(&self, store: &dyn OrderedMap, batch: &Batch) -> Option<Vec<usize>> {
        let run = Speculation::run(self.host.clone(), store, self.progress.applied, batch);
        run.ok().map(|(_, refusals)| positions(&refusals))
    }

    /// Replaces the primary store if the next follower store can apply all of `batch`. Returns whether it has.
    async fn promote_intact_follower(&mut self, batch: &Batch) -> bool {
        let Some(follower) = self.stores.follower_snapshot().await else { return false };
        let why = MetadataError::Damaged("a record cannot be decoded, unlike its copy".to_owned());
        let is_intact = self.refused_by(&follower, batch).is_some_and(|refused| refused.is_empty());
        is_intact && self.stores.promote(why).await.is_ok()
    }
}
