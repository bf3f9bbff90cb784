//! The executor's state machine for one attempt at a transaction: derives the next step from the shards'
//! answers. Does no I/O.

use super::plan::Plan;
use super::{Age, Answer, Holder, Record, TxId};
use crate::Refused;
use bytes::Bytes;
use std::collections::BTreeMap;
use types::ShardId;

/// A try.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) tx: TxId,
    age: Age,
    coordinator: ShardId,
    command: Bytes,
    plan: Plan,
    round: u32,
    /// Shards that were asked, and whether they hold what the plan says now.
    asked: BTreeMap<ShardId, bool>,
}

/// What to do when all that were asked to prepare have answered, or will not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AfterPrepare {
    /// Everything is held.
    Commit,
    /// A read is stale: repeat the dry run, and keep the locks.
    Replan,
    /// A younger one is in the way: wait for it and ask again, keeping what is held.
    Hold(ShardId, TxId),
    /// Release all locks, wait for the conflicting transaction, and start again.
    GiveWay(Option<(ShardId, TxId)>),
    /// It cannot be done.
    Fail(Refused),
    /// A later epoch of this executor has begun.
    Stop,
}

/// What to do when the coordinator has answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AfterCommit {
    /// It took effect.
    Done(Bytes),
    /// As [`AfterPrepare::Hold`].
    Hold(ShardId, TxId),
    /// As [`AfterPrepare::GiveWay`], but the coordinator must record the abort first.
    GiveWay(Option<(ShardId, TxId)>),
    /// The coordinator has aborted it: start again.
    Again,
    /// As [`AfterPrepare::Fail`].
    Fail(Refused),
    /// A later epoch of this executor has begun, so the outcome is unknown.
    InDoubt,
}

impl Attempt {
    pub(crate) fn new((tx, age): (TxId, Age), coordinator: ShardId, command: Bytes, plan: Plan) -> Attempt {
        let asked = plan.parts.keys().map(|shard| (*shard, false)).collect();
        Attempt { tx, age, coordinator, command, plan, round: 0, asked }
    }

    pub(crate) fn coordinator(&self) -> ShardId {
        self.coordinator
    }

    #[cfg(test)]
    pub(crate) fn round(&self) -> u32 {
        self.round
    }

    /// The shards that may hold locks of this attempt.
    pub(crate) fn participants(&self) -> Vec<ShardId> {
        self.asked.keys().copied().collect()
    }

    /// What to ask of those that do not hold it yet.
    pub(crate) fn prepares(&self) -> Vec<(ShardId, Record)> {
        let missing = self.asked.iter().filter(|(_, holds)| !**holds);
        let key = (self.tx, self.age, self.round);
        missing
            .map(|(shard, _)| (*shard, Record::Prepare(self.plan.prepare(*shard, self.coordinator, key))))
            .collect()
    }

    /// What those that were asked have answered; `None` for no answer.
    pub(crate) fn prepared(&mut self, answers: Vec<(ShardId, Option<Answer>)>) -> AfterPrepare {
        let (mut stale, mut younger) = (false, None);
        let mut give_way = None;
        for (shard, answer) in answers {
            match answer {
                Some(Answer::Prepared) => drop(self.asked.insert(shard, true)),
                Some(Answer::Stale) => stale = true,
                Some(Answer::Blocked(Some(holder))) if self.is_older(&holder) => {
                    younger = Some((shard, holder.tx));
                }
                Some(Answer::Blocked(Some(holder))) => give_way = Some(Some((shard, holder.tx))),
                Some(Answer::Refused(refused)) => return AfterPrepare::Fail(refused),
                Some(Answer::Fenced) => return AfterPrepare::Stop,
                _ => give_way = give_way.or(Some(None)),
            }
        }
        match (give_way, younger) {
            (Some(wait), _) => AfterPrepare::GiveWay(wait),
            (None, Some((shard, tx))) => AfterPrepare::Hold(shard, tx),
            (None, None) if stale => AfterPrepare::Replan,
            (None, None) => AfterPrepare::Commit,
        }
    }

    /// Adopts the plan of a new dry run. Shards whose part has changed must be prepared again.
    pub(crate) fn replan(&mut self, plan: Plan) {
        self.round += 1;
        for (shard, holds) in &mut self.asked {
            *holds = *holds && self.plan.parts.get(shard) == plan.parts.get(shard);
        }
        for shard in plan.parts.keys() {
            self.asked.entry(*shard).or_insert(false);
        }
        self.plan = plan;
    }

    /// What to ask of the coordinator when all is held. Nothing but this is ever asked in this try.
    pub(crate) fn commit(&self) -> Record {
        let key = (self.tx, self.age);
        Record::Commit(self.plan.commit(key, self.participants(), self.command.clone()))
    }

    /// What the coordinator has answered.
    pub(crate) fn committed(&self, answer: Answer) -> AfterCommit {
        match answer {
            Answer::Committed(reply) => AfterCommit::Done(reply),
            Answer::Blocked(Some(holder)) if self.is_older(&holder) => {
                AfterCommit::Hold(self.coordinator, holder.tx)
            }
            Answer::Blocked(holder) => {
                AfterCommit::GiveWay(holder.map(|holder| (self.coordinator, holder.tx)))
            }
            Answer::Refused(refused) => AfterCommit::Fail(refused),
            // Only this executor sends a `Commit`, and all earlier ones were blocked. So the transaction was
            // aborted.
            Answer::Stale | Answer::Over => AfterCommit::Again,
            Answer::Fenced => AfterCommit::InDoubt,
            _ => AfterCommit::GiveWay(None),
        }
    }

    fn is_older(&self, holder: &Holder) -> bool {
        self.age < holder.age
    }
}
