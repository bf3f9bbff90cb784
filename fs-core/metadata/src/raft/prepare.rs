//! Prepares the log and the store of a replicated shard for opening: sets them up for a new voter, checks that
//! they are this voter's, and finishes or undoes an interrupted snapshot transfer.

use super::encode;
use super::mark::{Mark as Marker, Progress};
use super::snapshot::store_error;
use super::types::{Entry, Membership, Vote, log_id};
use crate::homes::complete_mark;
use crate::maps::Copy;
use crate::{MetadataError, ShardConfig};
use bytes::Bytes;
use drive::log::{LogWrite, Mark};
use map::WriteSet;
use openraft::EntryPayload;

/// Prepares one shard, which has one log replica and one store replica. Returns whether the voter is new.
/// Blocks on the disk.
pub(crate) async fn prepare(
    config: &ShardConfig,
    fresh: bool,
    founders: &[u64],
) -> Result<bool, MetadataError> {
    let (shard, voter, log) = (config.id.0, config.voter, &config.homes[0].log);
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
        if log.mark(Mark::Voter)?.is_none() {
            log.write_durably(LogWrite { marks: vec![(Mark::Voter, id)], ..LogWrite::default() }).await?;
        }
        return Ok(false);
    }
    // From here on the earlier voter cannot open what is left.
    let erase = LogWrite {
        marks: vec![(Mark::Voter, Bytes::new())],
        purge_to: log.bounds().map(|_| u64::MAX - 1),
        ..LogWrite::default()
    };
    log.write_durably(erase).await?;
    erase_store(config)?;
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
        complete_mark(&config.homes[0]),
        (Mark::Voter, id),
    ];
    log.write_durably(write).await?;
    Ok(true)
}

/// Replaces the store, if there is one, with an empty one. That is marked complete, so it wins if a deleted
/// generation is back after a power loss.
fn erase_store(config: &ShardConfig) -> Result<(), MetadataError> {
    let seat = &config.maps[0];
    let Some(newest) = seat.map.generations(config.id).into_iter().max() else { return Ok(()) };
    let map = seat.map.create(config.id, newest + 1).map_err(store_error)?;
    let copy = Copy { map, incarnation: seat.incarnation };
    copy.commit(&WriteSet::default(), &Progress::default())?;
    copy.map.persist()?;
    seat.map.keep_only(config.id, Some(&copy.map)).map_err(store_error)
}

async fn recover_transfer(config: &ShardConfig) -> Result<(), MetadataError> {
    let (drive, log) = (&config.maps[0].map, &config.homes[0].log);
    let applied = loop {
        let Some(newest) = drive.newest(config.id).map_err(store_error)? else { return Ok(()) };
        match newest.mark()?.map(|marker| Marker::decode(&marker)).transpose()? {
            Some(marker) if marker.is_whole => break marker.progress.at(),
            _ if drive.generations(config.id).len() == 1 => return Ok(()),
            _ => drive.delete(config.id, newest.generation()).map_err(store_error)?,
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
