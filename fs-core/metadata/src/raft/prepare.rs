//! Prepares the log and the store of a replicated shard for opening: sets them up for a new voter, checks that
//! they are this voter's, and finishes or undoes an interrupted snapshot transfer.

use super::encode;
use super::mark::{Mark as Marker, Progress};
use super::types::{Entry, Membership, Vote, log_id};
use crate::error::stopped;
use crate::log_replicas::{self, complete_mark};
use crate::replica_status::StatusTable;
use crate::stores::Copy;
use crate::{LogReplica, MetadataError, ShardConfig, StoreReplica};
use bytes::Bytes;
use drive::log::{LogWrite, Mark, ShardLog};
use map::WriteSet;
use openraft::EntryPayload;
use std::sync::Arc;
use types::ShardId;

/// Prepares one shard. Returns whether the voter is new. Blocks on the disk.
pub(crate) async fn prepare(
    config: &ShardConfig,
    fresh: bool,
    founders: &[u64],
) -> Result<bool, MetadataError> {
    if config.log_count > 1 {
        // Opening compares the replicas, but would take blank ones for a new shard.
        if config.log_replicas.iter().any(|replica| matches!(replica.log.mark(Mark::Vote), Ok(Some(_)))) {
            return Ok(false);
        }
        return Err(MetadataError::Damaged(format!("no drive has the log of shard {}", config.id.0)));
    }
    let (shard, voter, log) = (config.id.0, config.voter, &config.log_replicas[0].log);
    let id = Bytes::copy_from_slice(&voter.to_be_bytes());
    let is_own = match log.mark(Mark::Voter)? {
        Some(owner) => owner == id,
        // The log of a voter that had no peers so far.
        None if !fresh => {
            let vote = log.mark(Mark::Vote)?.map(encode::read_vote).transpose()?;
            vote.is_some_and(|vote| vote.leader_id().voted_for == voter)
        }
        None => false,
    };
    if !is_own && !fresh {
        return Err(MetadataError::Damaged(format!(
            "the log of shard {shard} is missing or is not that of voter {voter}; the voter must be replaced"
        )));
    }
    // A voter that has run is never erased, even if the caller crashed before it could record the run.
    if is_own {
        recover_transfer(config).await?;
        if log.mark(Mark::Incomplete)?.as_deref() == Some(Mark::REVERTED) {
            // With a store that is ahead of its log the voter could not open, and there may be none to replace it.
            super::skip_lost_entries(std::slice::from_ref(config)).await?;
        }
        if log.mark(Mark::Voter)?.is_none() {
            log.write_durably(LogWrite { marks: vec![(Mark::Voter, id)], ..LogWrite::default() }).await?;
        }
        return Ok(false);
    }
    // From here on the earlier voter cannot open what is left.
    erase_log(log).await?;
    erase_store(config.id, &config.stores[0])?;
    let mut write = LogWrite::default();
    if founders.contains(&voter) {
        // What `Raft::initialize` writes, without the election that it starts.
        let membership = Membership::new_with_defaults(vec![founders.iter().copied().collect()], []);
        let first = Entry { log_id: log_id(0, 0), payload: EntryPayload::Membership(membership) };
        write.entries.push(encode::record(&first)?);
    }
    write.marks = vec![
        (Mark::Vote, encode::vote(&Vote::new(0, voter))),
        (Mark::Purged, Bytes::new()),
        (Mark::Snapshot, Bytes::new()),
        (Mark::Incomplete, Bytes::new()),
        complete_mark(&config.log_replicas[0]),
        (Mark::Voter, id),
    ];
    log.write_durably(write).await?;
    Ok(true)
}

/// Makes `kept`, one of the log replicas of a closed shard, the voter's only one: it gets every entry, and then the new
/// `incarnation`. Repeating it changes nothing. The shard must never again be opened from the others.
///
/// # Errors
/// Those of the logs, if `kept` or a quorum is unusable.
#[env::boxed]
pub async fn keep_one_log(
    config: &ShardConfig,
    kept: &LogReplica,
    incarnation: u128,
) -> Result<(), MetadataError> {
    let complete = complete_mark(&LogReplica { log: kept.log.clone(), incarnation });
    if kept.log.mark(Mark::Home)?.as_ref() == Some(&complete.1) {
        return Ok(());
    }
    prepare(config, false, &[]).await?;
    let status_table = Arc::new(StatusTable::new(config.id));
    log_replicas::recover(config, 1, status_table.clone()).await?;
    let is_filled =
        status_table.watch().borrow().log_replicas.iter().any(|log| log.incarnation == kept.incarnation);
    if !is_filled {
        return Err(MetadataError::Damaged(format!("the log of shard {} cannot be completed", config.id.0)));
    }
    let marks = vec![complete, (Mark::Voter, Bytes::copy_from_slice(&config.voter.to_be_bytes()))];
    Ok(kept.log.write_durably(LogWrite { marks, ..LogWrite::default() }).await?)
}

/// Frees the space of a closed replica that is never to be opened again. Repeating it costs nothing. Blocks on the disk.
///
/// # Errors
/// Those of the log and the store.
#[env::boxed]
pub async fn erase_replica(log: &LogReplica, store: &StoreReplica) -> Result<(), MetadataError> {
    if log.log.mark(Mark::Voter)?.is_some_and(|voter| !voter.is_empty()) {
        // The mark goes last, so that an interrupted call is repeated.
        erase_store(log.log.shard(), store)?;
        erase_log(&log.log).await?;
    }
    Ok(())
}

async fn erase_log(log: &ShardLog) -> Result<(), MetadataError> {
    let erase = LogWrite {
        marks: vec![(Mark::Voter, Bytes::new())],
        purge_to: log.bounds().map(|_| u64::MAX - 1),
        ..LogWrite::default()
    };
    Ok(log.write_durably(erase).await?)
}

/// Replaces the store, if there is one, with an empty one. That is marked complete, so it wins if a deleted
/// generation is back after a power loss.
fn erase_store(shard: ShardId, replica: &StoreReplica) -> Result<(), MetadataError> {
    let Some(newest) = replica.map.generations(shard).into_iter().max() else { return Ok(()) };
    let map = replica.map.create(shard, newest + 1).map_err(stopped)?;
    let copy = Copy { map, incarnation: replica.incarnation };
    copy.commit(&WriteSet::default(), &Progress::default())?;
    copy.map.persist()?;
    replica.map.keep_only(shard, Some(&copy.map)).map_err(stopped)
}

async fn recover_transfer(config: &ShardConfig) -> Result<(), MetadataError> {
    let (drive, log) = (&config.stores[0].map, &config.log_replicas[0].log);
    let applied = loop {
        let Some(newest) = drive.newest(config.id).map_err(stopped)? else { return Ok(()) };
        match newest.mark()?.map(|marker| Marker::decode(&marker)).transpose()? {
            Some(marker) if marker.is_whole => break marker.progress.at(),
            _ if drive.generations(config.id).len() == 1 => return Ok(()),
            _ => drive.delete(config.id, newest.generation()).map_err(stopped)?,
        }
    };
    let read = |mark| log.mark(mark)?.filter(|id| !id.is_empty()).map(encode::read_id).transpose();
    let (installed, purged) = (read(Mark::Snapshot)?, read(Mark::Purged)?);
    if let Some(id) = installed.filter(|_| installed == applied && purged < installed) {
        let marks = vec![(Mark::Purged, encode::id(&id))];
        log.write_durably(LogWrite { marks, purge_to: Some(id.index), ..LogWrite::default() }).await?;
    }
    Ok(())
}
