//! Recovers a voter's log: reads and verifies each replica, copies the chosen log to the others, and marks
//! them complete.
//!
//! A replica *counts* towards the quorum only if it is marked complete under its expected incarnation. A
//! replica that is being refilled from nothing does not count, so recovery may be interrupted anywhere.

use super::LogReplicas;
use super::plan::{Ballot, Common, Found, Place, Plan, plan};
use crate::replica_status::StatusTable;
use crate::{LogReplica, MetadataError, ShardConfig};
use bytes::{Buf, BufMut, Bytes};
use drive::log::{LogError, LogRecord, LogWrite, Mark, ShardLog};
use std::sync::Arc;
use types::ShardId;

/// Bytes of entries copied to a replica at once.
const COPY_BYTES: usize = 4 << 20;

/// Entries compared at once when two logs are matched.
const MATCH_ENTRIES: u64 = 256;

/// State of a replica in its own mark.
const FILLING: u8 = 0;
const WHOLE: u8 = 1;

fn replica_mark(incarnation: u128, state: u8) -> (Mark, Bytes) {
    let mut value = Vec::with_capacity(17);
    value.put_u128(incarnation);
    value.put_u8(state);
    (Mark::Home, value.into())
}

/// The mark of a complete log replica.
pub(crate) fn complete_mark(replica: &LogReplica) -> (Mark, Bytes) {
    replica_mark(replica.incarnation, WHOLE)
}

fn place(mut id: Bytes) -> Result<Place, MetadataError> {
    if id.len() != 16 {
        return Err(MetadataError::Damaged("a log id of a wrong length".to_owned()));
    }
    Ok(Place { term: id.get_u64(), index: id.get_u64() })
}

fn ballot(mut vote: Bytes) -> Result<Ballot, MetadataError> {
    if vote.len() != 17 {
        return Err(MetadataError::Damaged("a vote of a wrong length".to_owned()));
    }
    let (term, voter) = (vote.get_u64(), vote.get_u64());
    Ok(Ballot { term, voter, committed: vote.get_u8() != 0 })
}

fn vote(ballot: Ballot) -> (Mark, Bytes) {
    let mut value = Vec::with_capacity(17);
    value.put_u64(ballot.term);
    value.put_u64(ballot.voter);
    value.put_u8(u8::from(ballot.committed));
    (Mark::Vote, value.into())
}

fn forgotten(purged: Place) -> (Mark, Bytes) {
    let mut value = Vec::with_capacity(16);
    value.put_u64(purged.term);
    value.put_u64(purged.index);
    (Mark::Purged, value.into())
}

/// Reads a replica's state. Every entry is verified, so that a replica with unreadable entries does not
/// count.
fn find(replica: &LogReplica) -> Result<Found, MetadataError> {
    let counts = replica.log.mark(Mark::Home)? == Some(replica_mark(replica.incarnation, WHOLE).1);
    let ballot = replica.log.mark(Mark::Vote)?.map(ballot).transpose()?;
    let purged = replica.log.mark(Mark::Purged)?.filter(|id| !id.is_empty()).map(place).transpose()?;
    let mut last = purged;
    if let Some(bounds) = replica.log.bounds() {
        let follows = purged.map_or(0, |p| p.index + 1);
        if bounds.first > follows {
            return Err(MetadataError::Damaged(format!(
                "the log begins at {} where {follows} should be",
                bounds.first
            )));
        }
        let mut next = bounds.first;
        while next <= bounds.last {
            let records = replica.log.read(next, bounds.last + 1, COPY_BYTES)?;
            if records.is_empty() {
                // A write that the shard had queued before it closed has purged them, and changed the marks.
                return find(replica);
            }
            for record in records {
                if last.is_some_and(|l| record.term < l.term && record.index > l.index) {
                    return Err(MetadataError::Damaged(format!(
                        "the term decreases at entry {}",
                        record.index
                    )));
                }
                next = record.index + 1;
                last = last.max(Some(Place { term: record.term, index: record.index }));
            }
        }
    }
    Ok(Found { counts, ballot, last, purged })
}

/// The index at which the log would begin after recovery from `replicas`; `None` if too few of them count.
pub(crate) fn first_index(log_count: usize, replicas: &[LogReplica]) -> Option<u64> {
    let found: Vec<Found> = replicas.iter().filter_map(|replica| find(replica).ok()).collect();
    let Plan::Recover(common) = plan(log_count, &found).ok()? else { return None };
    Some(common.purged.map_or(0, |purged| purged.index + 1))
}

/// The first error of a replica, which explains a missing quorum.
struct Failed {
    shard: ShardId,
    first: Option<MetadataError>,
}

impl Failed {
    fn note(&mut self, error: impl Into<MetadataError>) {
        let error = error.into();
        tracing::error!(shard = self.shard.0, %error, "ignoring an unusable log replica");
        self.first.get_or_insert(error);
    }

    fn or(self, too_few: MetadataError) -> MetadataError {
        self.first.unwrap_or(too_few)
    }
}

/// Opens the log of the voter: afterwards all replicas that can be read and written are equal and whole. From
/// then on `needed` of them make a write durable.
pub(crate) async fn recover(
    config: &ShardConfig,
    needed: usize,
    status_table: Arc<StatusTable>,
) -> Result<LogReplicas, MetadataError> {
    let mut replicas: Vec<&LogReplica> = config.log_replicas.iter().collect();
    let mut failed = Failed { shard: config.id, first: None };
    loop {
        let mut found = Vec::new();
        replicas.retain(|replica| {
            let state = find(replica).map_err(|e| failed.note(e));
            found.extend(state.as_ref().ok());
            state.is_ok()
        });
        let decided = match plan(config.log_count, &found) {
            Ok(decided) => decided,
            Err(too_few) => return Err(failed.or(too_few)),
        };
        let equal = match decided {
            Plan::Create => begun(&replicas, &mut failed).await,
            Plan::Recover(common) => {
                debug_assert!(
                    found.iter().filter(|it| it.counts).count() >= crate::log_quorum(config.log_count),
                    "recovery without a read quorum"
                );
                debug_assert!(found[common.source].counts, "recovery from an incomplete log replica");
                let Some(equal) = equalized(&replicas, &found, common, &mut failed).await else {
                    replicas.remove(common.source);
                    continue;
                };
                equal
            }
        };
        if equal.len() < needed {
            return Err(failed.or(MetadataError::TooFewHomes { found: equal.len(), needed }));
        }
        let replicas = LogReplicas::new(&equal, needed, status_table);
        if config.log_count == crate::MIRRORED_LOGS && needed == 1 {
            replicas.mirror();
        }
        return Ok(replicas);
    }
}

/// Marks empty replicas as complete. Returns those that succeeded.
async fn begun<'a>(replicas: &[&'a LogReplica], failed: &mut Failed) -> Vec<&'a LogReplica> {
    let mut begun = Vec::new();
    for replica in replicas {
        let marks = vec![replica_mark(replica.incarnation, WHOLE)];
        match replica.log.write_durably(LogWrite { marks, ..LogWrite::default() }).await {
            Ok(()) => begun.push(*replica),
            Err(e) => failed.note(e),
        }
    }
    begun
}

/// Makes all replicas equal to the source. Returns those that succeeded, or `None` if the source cannot be
/// read.
async fn equalized<'a>(
    replicas: &[&'a LogReplica],
    found: &[Found],
    Common { source, ballot, purged }: Common,
    failed: &mut Failed,
) -> Option<Vec<&'a LogReplica>> {
    let mut equal = Vec::new();
    for (replica, state) in replicas.iter().zip(found) {
        let same = state.counts && state.last == found[source].last;
        let filled = if same { Ok(()) } else { fill(&replicas[source].log, replica, *state).await };
        let written = match filled {
            Ok(()) if same && state.ballot == ballot && state.purged == purged => Ok(()),
            Ok(()) => {
                let whole = replica_mark(replica.incarnation, WHOLE);
                let marks =
                    ballot.map(vote).into_iter().chain(purged.map(forgotten)).chain([whole]).collect();
                let purge_to = purged.map(|purged| purged.index);
                let write = LogWrite { marks, purge_to, ..LogWrite::default() };
                replica.log.write_durably(write).await.map_err(Broken::target)
            }
            Err(e) => Err(e),
        };
        match written {
            Ok(()) => equal.push(*replica),
            Err(Broken::Target(e)) => failed.note(e),
            Err(Broken::Source(e)) => {
                failed.note(e);
                return None;
            }
        }
    }
    Some(equal)
}

/// Which end of a copy failed.
enum Broken {
    Source(MetadataError),
    Target(MetadataError),
}

impl Broken {
    fn source(e: impl Into<MetadataError>) -> Broken {
        Broken::Source(e.into())
    }

    fn target(e: impl Into<MetadataError>) -> Broken {
        Broken::Target(e.into())
    }
}

/// Makes the entries of `target` those of `source`. A replica that counts loses only entries that `source`
/// lacks, so it still counts if this is interrupted.
async fn fill(source: &ShardLog, target: &LogReplica, found: Found) -> Result<(), Broken> {
    let purged = source.mark(Mark::Purged).map_err(Broken::source)?;
    let purged_to = purged.clone().map(place).transpose().map_err(Broken::source)?;
    let Some(bounds) = source.bounds() else {
        return replace(target, found, purged).await;
    };
    let log = &target.log;
    let common = match log.bounds() {
        _ if !found.counts => None,
        Some(_) => matched(source, log)?,
        // It has purged all its entries, and purged entries are the same in all replicas.
        None => found.last.map(|last| last.index).filter(|last| last + 1 >= bounds.first),
    };
    let mut next = match common {
        Some(common) => {
            if log.bounds().is_some_and(|b| b.last > common) {
                let cut = LogWrite { cut_from: Some(common + 1), ..LogWrite::default() };
                log.write_durably(cut).await.map_err(Broken::target)?;
            }
            common + 1
        }
        None => {
            replace(target, found, purged).await?;
            purged_to.map_or(bounds.first, |p| p.index + 1)
        }
    };
    while next <= bounds.last {
        let entries = source.read(next, bounds.last + 1, COPY_BYTES).map_err(Broken::source)?;
        next = entries.last().map_or(bounds.last, |e| e.index) + 1;
        log.write_durably(LogWrite { entries, ..LogWrite::default() }).await.map_err(Broken::target)?;
    }
    Ok(())
}

/// Empties `target` up to where the source's log begins.
async fn replace(target: &LogReplica, found: Found, purged: Option<Bytes>) -> Result<(), Broken> {
    let mut marks: Vec<(Mark, Bytes)> = purged.map(|p| (Mark::Purged, p)).into_iter().collect();
    if !found.counts {
        marks.push(replica_mark(target.incarnation, FILLING));
    }
    let purge_to = target.log.bounds().map(|b| b.last);
    let write = LogWrite { marks, purge_to, ..LogWrite::default() };
    target.log.write_durably(write).await.map_err(Broken::target)
}

/// The last entry that both logs have: where index and term are equal, all before is equal.
fn matched(source: &ShardLog, target: &ShardLog) -> Result<Option<u64>, Broken> {
    let (Some(in_a), Some(in_b)) = (source.bounds(), target.bounds()) else { return Ok(None) };
    let first = in_a.first.max(in_b.first);
    let mut end = in_a.last.min(in_b.last) + 1;
    while first < end {
        let from = first.max(end.saturating_sub(MATCH_ENTRIES));
        let left = span(source, from, end).map_err(Broken::source)?;
        let right = span(target, from, end).map_err(Broken::target)?;
        let same = left.iter().zip(&right).rev().find(|(l, r)| l.index == r.index && l.term == r.term);
        if let Some((l, _)) = same {
            return Ok(Some(l.index));
        }
        end = from;
    }
    Ok(None)
}

/// All entries `from..to`, which must be there.
fn span(log: &ShardLog, from: u64, to: u64) -> Result<Vec<LogRecord>, LogError> {
    let mut all = Vec::new();
    let mut next = from;
    while next < to {
        let read = log.read(next, to, COPY_BYTES)?;
        next = read.last().map_or(to, |e| e.index) + 1;
        all.extend(read);
    }
    Ok(all)
}
