//! Makes a log that has lost records fit its stores again, and records that an administrator has accepted the loss.

use super::encode;
use super::mark::{Mark as Marker, Progress};
use super::types::{LogId, Membership, StoredMembership, Vote, log_id};
use crate::error::stopped;
use crate::host::replay::Replay;
use crate::host::salvage::undecodable_keys;
use crate::log_replicas::complete_mark;
use crate::{LogReplica, MetadataError, ShardConfig, StoreReplica};
use bytes::Bytes;
use drive::log::{LogWrite, Mark};
use drive::map::{DOUBT_KEY, DriveMap, SALVAGED_MARK, ShardMap, keys_in_doubt};
use map::{Overlay, WriteSet};
use openraft::EntryPayload;
use std::sync::Arc;
use types::ShardId;

/// The size of one read of the log.
const READ_BYTES: usize = 1 << 20;

/// Makes the salvaged stores of a single node's closed `shards` usable. A complete log rebuilds its store. Any other log
/// is replayed as far as the lost records allow. Skipped commands may have given out ids, so the caller must skip the ids
/// before it serves. Repeating it changes nothing. Blocks on the disk.
///
/// # Errors
/// Those of the logs and the stores.
pub fn adopt_salvaged_stores(shards: &[ShardConfig]) -> Result<(), MetadataError> {
    for config in shards.iter().filter(|config| !config.log_replicas.is_empty()) {
        for store in &config.stores {
            let Ok(Some(map)) = store.map.newest(config.id) else { continue };
            let Ok(Some(mark)) = map.mark() else { continue };
            let Some(readable) = mark.strip_prefix(SALVAGED_MARK) else { continue };
            let known = Marker::decode(readable).ok().and_then(|marker| marker.progress.at());
            let (purged, last) = log_ends(&config.log_replicas)?;
            if purged.is_none() && last.is_some() && last >= known {
                tracing::warn!(shard = config.id.0, "rebuilding a salvaged metadata store from its log");
                store.map.create(config.id, map.generation() + 1).map_err(stopped)?;
                continue;
            }
            tracing::error!(shard = config.id.0, "using a salvaged metadata store; run `plexus fsck`");
            map.rebuild_pages(&mark)?;
            let mut changes = replay_tail(config, &map, known)?;
            changes.record(DOUBT_KEY, None);
            let applied = Some(purged.max(last).max(known).unwrap_or(log_id(1, 0)));
            let voters = Membership::new_with_defaults(vec![[config.voter].into()], []);
            let progress = Progress { applied, membership: Arc::new(StoredMembership::new(applied, voters)) };
            let marker = Marker { incarnation: store.incarnation, is_whole: true, progress };
            map.commit(&changes, &marker.encode()?)?;
            map.persist()?;
        }
    }
    Ok(())
}

/// The changes of the entries after `known`, the mark of the salvaged store `map`. They are committed at once, so a crash
/// repeats the whole replay. The shard's replay budget bounds them.
fn replay_tail(
    config: &ShardConfig,
    map: &ShardMap,
    known: Option<LogId>,
) -> Result<WriteSet, MetadataError> {
    let shard = config.id.0;
    let (Some(known), Some(mut doubt), [replica]) = (known, keys_in_doubt(map)?, &config.log_replicas[..])
    else {
        tracing::error!(
            shard,
            "a salvaged store has lost its place in the log; changes only in the log are lost"
        );
        return Ok(WriteSet::default());
    };
    let mut undecodable = WriteSet::default();
    for key in undecodable_keys(map)? {
        doubt.insert(&key, &map::key_after(&key));
        undecodable.record(&key, None);
    }
    let host = config.hosting().over(&Overlay::new(map, &mut undecodable))?;
    let (mut replay, mut next) = (Replay::new(host, map, doubt), known.index + 1);
    let end = replica.log.bounds().filter(|bounds| bounds.first <= next).map_or(0, |bounds| bounds.last + 1);
    while next < end {
        let records = replica.log.read(next, end, READ_BYTES)?;
        if records.first().is_none_or(|record| record.index != next) {
            break;
        }
        for record in records {
            next = record.index + 1;
            if let EntryPayload::Normal(batch) = encode::entry(record)?.payload {
                batch.0.iter().try_for_each(|command| replay.apply(command))?;
            }
        }
    }
    let (entries, commands_in_doubt) = (next - known.index - 1, replay.affected);
    tracing::warn!(shard, entries, commands_in_doubt, "replayed the log on a salvaged metadata store");
    Ok(replay.changes)
}

/// The last entry that any of `replicas` has purged, and the last entry that any has.
fn log_ends(replicas: &[LogReplica]) -> Result<(Option<LogId>, Option<LogId>), MetadataError> {
    let (mut purged, mut last) = (None::<LogId>, None::<LogId>);
    for LogReplica { log, .. } in replicas {
        let mark = log.mark(Mark::Purged)?.filter(|value| !value.is_empty());
        purged = purged.max(mark.map(encode::read_id).transpose()?);
        if let Some(bounds) = log.bounds() {
            let records = log.read(bounds.last, bounds.last + 1, 1)?;
            last = last.max(records.first().map(|record| log_id(record.term, record.index)));
        }
    }
    Ok((purged, last))
}

/// Purges the log replicas of each closed shard up to its most advanced store. A store may have applied entries that
/// the log has lost, and the lost records may have purged entries whose files are gone. Repeating it changes nothing.
/// Blocks on the disk.
///
/// # Errors
/// Those of the logs.
#[env::boxed]
pub async fn skip_lost_entries(shards: &[ShardConfig]) -> Result<(), MetadataError> {
    for config in shards {
        let applied = config.stores.iter().filter_map(|store| last_applied(config.id, store)).max();
        let Some(applied) = applied else { continue };
        let complete = config.log_replicas.iter().filter(|replica| is_complete(replica)).count();
        let has_quorum = complete >= crate::log_quorum(config.log_count);
        for replica in &config.log_replicas {
            let write = catching_up(config, replica, applied, has_quorum)?;
            replica.log.write_durably(write).await?;
        }
    }
    Ok(())
}

/// Lets the only voter of the closed `shards` lead without the entries that it has lost. The caller must skip the ids that
/// those may have given out, and no learner that may have applied them must remain. Also discards the transaction records that
/// keep every current store from opening. Repeating it changes nothing.
///
/// # Errors
/// Those of the logs and the stores.
#[env::boxed]
pub async fn accept_lost_entries(shards: &[ShardConfig]) -> Result<(), MetadataError> {
    for config in shards {
        discard_undecodable_transactions(config)?;
    }
    close_gaps(shards).await
}

/// Removes the marks that say that the logs have lost entries.
pub(super) async fn close_gaps(shards: &[ShardConfig]) -> Result<(), MetadataError> {
    for config in shards {
        for replica in &config.log_replicas {
            if replica.log.mark(Mark::Incomplete).is_ok_and(|why| why.as_deref() == Some(Mark::REVERTED)) {
                let marks = vec![(Mark::Incomplete, Bytes::new())];
                replica.log.write_durably(LogWrite { marks, ..LogWrite::default() }).await?;
            }
        }
    }
    Ok(())
}

/// The shards whose stores on a drive have a transaction record that cannot be decoded. Blocks on the disk.
#[must_use]
pub fn undecodable_transactions(stores: &DriveMap) -> Vec<ShardId> {
    let mut shards = stores.shards();
    shards.retain(|shard| match stores.newest(*shard) {
        Ok(Some(map)) => undecodable_keys(&map).is_ok_and(|keys| !keys.is_empty()),
        _ => false,
    });
    shards
}

/// Deletes such records from one of the most advanced stores, unless one of these is intact. The others are refilled.
fn discard_undecodable_transactions(config: &ShardConfig) -> Result<(), MetadataError> {
    let applied: Vec<_> = config.stores.iter().map(|store| last_applied(config.id, store)).collect();
    let Some(newest) = applied.iter().flatten().max().copied() else { return Ok(()) };
    let mut damaged = None;
    for (store, _) in config.stores.iter().zip(applied).filter(|(_, at)| *at == Some(newest)) {
        let Ok(Some(map)) = store.map.newest(config.id) else { continue };
        let Ok(keys) = undecodable_keys(&map) else { continue };
        if keys.is_empty() {
            return Ok(());
        }
        damaged = Some((map, keys));
    }
    let Some((map, keys)) = damaged else { return Ok(()) };
    let Some(mark) = map.mark()? else { return Ok(()) };
    let mut changes = WriteSet::default();
    for key in keys {
        let shard = config.id.0;
        tracing::error!(shard, key = %key.escape_ascii(), "discarding a transaction record; run `plexus fsck --repair`");
        changes.record(&key, None);
    }
    map.commit(&changes, &mark)?;
    Ok(map.persist()?)
}

fn is_complete(replica: &LogReplica) -> bool {
    replica.log.mark(Mark::Home).is_ok_and(|mark| mark == Some(complete_mark(replica).1))
}

/// The last entry that is durable in a complete store.
fn last_applied(shard: ShardId, store: &StoreReplica) -> Option<LogId> {
    let map = store.map.newest(shard).ok()??;
    map.persist().ok()?;
    let marker = Marker::decode(&map.mark().ok()??).ok()?;
    marker.progress.at().filter(|_| marker.is_whole && marker.incarnation == store.incarnation)
}

/// The write after which `replica` continues from the entry `applied`. Entries beyond a hole cannot be applied, and go.
fn catching_up(
    config: &ShardConfig,
    replica: &LogReplica,
    applied: LogId,
    has_quorum: bool,
) -> Result<LogWrite, MetadataError> {
    let (log, term, mut write) = (&replica.log, applied.leader_id.term, LogWrite::default());
    let read = |mark| log.mark(mark).map(|value| value.filter(|value| !value.is_empty()));
    if read(Mark::Purged)?.map(encode::read_id).transpose()? < Some(applied) {
        let continues = log.bounds().is_some_and(|bounds| bounds.first == applied.index + 1)
            || log.read(applied.index, applied.index + 1, 1)?.iter().any(|record| record.term == term);
        write.purge_to = Some(if continues { applied.index } else { u64::MAX - 1 });
        write.marks.push((Mark::Purged, encode::id(&applied)));
    }
    if read(Mark::Vote)?.map(encode::read_vote).transpose()?.is_none_or(|vote| vote.leader_id().term < term) {
        write.marks.push((Mark::Vote, encode::vote(&Vote::new(term, config.voter))));
    }
    // A replica that lacks this mark is refilled from the others, if those are a quorum.
    if !has_quorum && read(Mark::Home)?.is_none() {
        // A log that had lost all records of the shard could not mark it when it opened.
        write.marks.push((Mark::Incomplete, Mark::REVERTED.into()));
        write.marks.push(complete_mark(replica));
    }
    Ok(write)
}
