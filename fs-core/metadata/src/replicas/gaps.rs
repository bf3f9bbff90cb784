//! Compares logs with the other voters while this one may lack entries that it has acknowledged.
//!
//! Voters answer a survey also while they abstain. So a cluster whose voters have all dropped a torn tail in a
//! power loss goes on as soon as they reach each other.

use super::{ReplicaSet, Voter, gather};
use crate::MetadataError;
use crate::raft::Replica;
use env::SpawnOn;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

const SURVEY_PAUSE: Duration = Duration::from_millis(200);

/// How far a voter is in one shard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ShardProgress {
    /// The term of its last vote.
    pub term: u64,
    /// The index of the last entry in its log.
    pub last: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The last entry that it has applied. That is committed and durable, so its log never ends before it.
    pub applied: u64,
    /// False while a new voter is being filled.
    pub is_voter: bool,
    /// It is an older copy, and does not vote without the voters that may have what it lacks.
    pub is_reverted: bool,
}

impl ReplicaSet {
    /// This voter's id.
    #[must_use]
    pub fn voter(&self) -> u64 {
        self.0.0.id
    }

    /// This voter's progress in each shard.
    #[must_use]
    pub fn progress(&self) -> Vec<ShardProgress> {
        let progress = |replica: &Arc<Replica>| {
            let applied = replica.applied();
            let (last_term, last) = replica.last().map_or((0, 0), |last| (last.term, last.index));
            ShardProgress {
                term: replica.term(),
                last,
                last_term,
                applied: applied.min(last),
                is_voter: replica.members().is_voter(self.voter()),
                is_reverted: replica.is_reverted(),
            }
        };
        self.0.0.replicas().map(progress).collect()
    }

    /// Records durably that this voter's logs are older than they have been, and makes it abstain.
    ///
    /// # Errors
    /// Those of the log.
    #[env::boxed]
    pub async fn mark_reverted(&self) -> Result<(), MetadataError> {
        let voter = self.0.0.clone();
        // A task of its own, so that the caller cannot cancel it halfway.
        let marking = self.0.0.runtime.spawn_boxed(async move {
            let _only_one = voter.marking.lock().await;
            let opened = try_join_all(voter.replicas().map(|replica| replica.open_gap())).await;
            voter.gap_opened.notify_one();
            opened.map(drop)
        });
        marking.await.unwrap_or(Err(MetadataError::Closed))
    }
}

/// Closes gaps whenever there are any. Returns only if the log fails.
pub(super) async fn run(voter: Arc<Voter>) {
    let has_gap = || voter.replicas().any(|replica| replica.has_gap());
    loop {
        while !has_gap() {
            voter.gap_opened.notified().await;
        }
        tracing::warn!(
            "this voter may have lost log entries; it abstains until it has compared its log with the other voters'"
        );
        while has_gap() {
            if let Err(error) = compare(&voter).await {
                return voter.stop(error);
            }
            tokio::time::sleep(SURVEY_PAUSE).await;
        }
        tracing::info!("this voter's log is complete again");
    }
}

async fn compare(voter: &Voter) -> Result<(), MetadataError> {
    let voters = voter.replicas().flat_map(|replica| replica.members().voters());
    let peers = voters.filter(|id| *id != voter.id).collect();
    let survey = gather::survey(voter, peers).await;
    let _only_one = voter.marking.lock().await;
    let mut narrowing = Vec::new();
    for replica in voter.replicas() {
        let states = survey.iter().filter(|(_, state)| state.shard == replica.shard);
        narrowing.push(replica.narrow_gap(states.copied().collect(), voter.now()));
    }
    try_join_all(narrowing).await.map(drop)
}
