//! Makes a voter the only one of its shards without a quorum, when the majority is lost for good.

use super::lost::close_gaps;
use super::types::{Entry, Membership, Vote, log_id};
use super::{encode, prepare};
use crate::replica_status::StatusTable;
use crate::{MetadataError, ShardConfig, log_quorum, log_replicas};
use drive::log::{LogWrite, Mark};
use openraft::EntryPayload;
use std::sync::Arc;

/// Appends a membership of this voter alone to each closed shard, in `term`, which must be above all that the
/// voter has seen. Everything in its logs then gets committed, and what they have lost is given up. Repeating it
/// changes nothing.
///
/// # Errors
/// [`MetadataError::Damaged`] if a log is not this voter's; those of the log.
pub async fn force_sole_voter(shards: &[ShardConfig], term: u64) -> Result<(), MetadataError> {
    for config in shards {
        prepare(config, false, &[]).await?;
        let log = log_replicas::recover(
            config,
            log_quorum(config.log_count),
            Arc::new(StatusTable::new(config.id)),
        )
        .await?;
        let vote = log.mark(Mark::Vote)?.map(encode::read_vote).transpose()?;
        if vote.is_some_and(|vote| vote.leader_id().term >= term) {
            continue;
        }
        let purged = log.mark(Mark::Purged)?.map(encode::read_id).transpose()?;
        let last = log.bounds().map(|bounds| bounds.last).max(purged.map(|id| id.index));
        let entry = Entry {
            log_id: log_id(term, last.map_or(0, |last| last + 1)),
            payload: EntryPayload::Membership(Membership::new_with_defaults(vec![[config.voter].into()], [])),
        };
        let marks = vec![(Mark::Vote, encode::vote(&Vote::new(term, config.voter)))];
        log.write_durably(LogWrite { entries: vec![encode::record(&entry)?], marks, ..LogWrite::default() })
            .await?;
    }
    close_gaps(shards).await
}
