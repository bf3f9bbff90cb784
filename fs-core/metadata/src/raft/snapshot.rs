//! Snapshot transfer: the leader streams a view of its store in bounded steps, and the follower writes them
//! to a new store generation alongside its current one.
//!
//! Installing has three durable steps: the log's `snapshot` mark, the new generation's progress marker, and
//! the purge of the log. After a crash before the second, [`super::prepare`] deletes the new generation;
//! after a crash before the third, it repeats the purge.

use super::mark::{Mark, Progress};
use super::peers::{Peers, unexpected_reply};
use super::types::{Snapshot, Vote};
use super::wire::{Position, Reply, Request, SnapshotStep, malformed};
use super::{Raft, RaftLog};
use crate::error::stopped;
use crate::host::{Host, Hosting};
use crate::stores::{Copy, Stores, read_part};
use crate::{MetadataError, ShardConfig};
use bytes::Bytes;
use drive::map::DriveMap;
use env::Workers;
use map::WriteSet;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use types::ShardId;

/// The largest step, but for its last key and value.
const STEP_BYTES_MAX: usize = 1 << 20;

/// How long after a step of a transfer the leader does not purge its log, so that the follower can go on
/// from the snapshot's end.
const LOG_PINNED: Duration = Duration::from_secs(5);

/// A follower deletes a transfer that makes no progress for this long.
const ABANDONED: Duration = Duration::from_secs(60);

/// Runs disk work off the shard's thread.
async fn blocking<T: Send + 'static>(
    workers: &Workers,
    work: impl FnOnce() -> Result<T, MetadataError> + Send + 'static,
) -> Result<T, MetadataError> {
    workers.blocking(work).await.map_err(stopped)?
}

/// The leader's side.
pub(super) struct Sender {
    stores: Arc<Stores>,
    workers: Workers,
    step_bytes: usize,
    transfers: AtomicU64,
    pinned_until: Mutex<Instant>,
}

impl Sender {
    pub(super) fn new(config: &ShardConfig, stores: Arc<Stores>) -> Sender {
        Sender {
            stores,
            workers: config.workers.clone(),
            step_bytes: config.options.fill_bytes.clamp(1, STEP_BYTES_MAX),
            transfers: AtomicU64::new(0),
            pinned_until: Mutex::new(Instant::now()),
        }
    }

    /// Whether a transfer needs the log to stay as it is.
    pub(super) fn pins_log(&self) -> bool {
        Instant::now() < *self.pinned_until.lock()
    }

    /// Sends the store as it is now, which includes every snapshot that openraft knows of. Returns the
    /// follower's vote.
    pub(super) async fn send(&self, peers: &Peers, shard: ShardId, to: u64, vote: Vote) -> io::Result<Vote> {
        let (term, transfer) = (vote.leader_id().term, self.transfers.fetch_add(1, Ordering::Relaxed));
        let mut store = None;
        let mut from = Vec::new();
        // The first step is empty: no view is held for a follower that does not answer.
        let mut step = SnapshotStep { term, transfer, sequence: 0, pairs: Vec::new(), marker: None };
        loop {
            let (sequence, is_last) = (step.sequence, step.marker.is_some());
            match peers.deliver(to, Request::Snapshot { shard, step }).await? {
                Reply::Done => *self.pinned_until.lock() = Instant::now() + LOG_PINNED,
                Reply::Outvoted(ballot) if ballot.vote() > vote => return Ok(ballot.vote()),
                Reply::Conflict => {
                    return Err(io::Error::other("the follower has lost the snapshot transfer"));
                }
                _ => return Err(unexpected_reply()),
            }
            if is_last {
                return Ok(vote);
            }
            let view =
                Arc::clone(store.get_or_insert_with(|| Arc::new(self.stores.primary().map.snapshot())));
            let bytes = self.step_bytes;
            let read = move || Ok((read_part(&*view, &from, bytes)?, view.mark()?));
            let ((part, next), marker) = blocking(&self.workers, read).await.map_err(io::Error::other)?;
            let pairs =
                part.iter().filter_map(|(key, value)| Some((Bytes::copy_from_slice(key), value.clone()?)));
            let marker = next.is_none().then(|| marker.unwrap_or_default());
            step = SnapshotStep { term, transfer, sequence: sequence + 1, pairs: pairs.collect(), marker };
            from = next.unwrap_or_default();
        }
    }
}

/// The follower's side.
pub(super) struct Receiver {
    hosting: Hosting,
    drive: DriveMap,
    /// A snapshot would replace only one of them.
    has_drive_replicas: bool,
    stores: Arc<Stores>,
    log: RaftLog,
    workers: Workers,
    /// The highest store generation that was used.
    generation: u64,
    transfer: Option<Transfer>,
}

/// The latest transfer.
struct Transfer {
    /// The leader's term and its number for the transfer.
    id: (u64, u64),
    next_sequence: u64,
    /// The new store generation, until it is installed or deleted.
    staged: Option<Copy>,
    last_step: Instant,
}

impl Receiver {
    pub(super) fn new(config: &ShardConfig, stores: Arc<Stores>, log: RaftLog) -> Receiver {
        Receiver {
            hosting: config.hosting(),
            drive: config.stores[0].map.clone(),
            has_drive_replicas: config.log_count > 1,
            // `prepare` may have deleted the next one just now.
            generation: stores.primary().map.generation() + 1,
            stores,
            log,
            workers: config.workers.clone(),
            transfer: None,
        }
    }

    /// Takes a step from `leader`; a repeated one changes nothing. Must not be cancelled.
    pub(super) async fn step(
        &mut self,
        raft: &Raft,
        leader: u64,
        step: SnapshotStep,
    ) -> Result<Reply, MetadataError> {
        let vote = Vote::new_committed(step.term, leader);
        if let Some(own) = self.log.vote().filter(|own| *own > vote) {
            return Ok(Reply::Outvoted(own.into()));
        }
        if self.has_drive_replicas {
            return Ok(Reply::Conflict);
        }
        let id = (step.term, step.transfer);
        if step.sequence == 0 && self.transfer.as_ref().is_none_or(|transfer| transfer.id < id) {
            let staged = Some(self.stage().await?);
            self.transfer = Some(Transfer { id, next_sequence: 0, staged, last_step: Instant::now() });
        }
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.id == id) else {
            return Ok(Reply::Conflict);
        };
        if step.sequence < transfer.next_sequence {
            return Ok(Reply::Done);
        }
        let Some(copy) = transfer.staged.clone().filter(|_| step.sequence == transfer.next_sequence) else {
            return Ok(Reply::Conflict);
        };
        let progress = step.marker.map(|marker| Mark::decode(&marker)).transpose()?.map(|mark| mark.progress);
        // A leader that was deposed during the transfer may have sent a later leader's entries.
        if progress.as_ref().is_some_and(|p| p.at().is_none_or(|at| !Position::from(at).fits(step.term))) {
            return Err(malformed("a snapshot beyond the leader's term"));
        }
        let mut part = WriteSet::default();
        step.pairs.into_iter().for_each(|(key, value)| part.record(&key, Some(value)));
        let (target, is_last) = (copy.clone(), progress.is_some());
        let write = move || {
            target.commit_part(&part)?;
            // The content must be durable before the marker says that it is complete.
            if is_last { Ok(target.map.persist()?) } else { Ok(()) }
        };
        blocking(&self.workers, write).await?;
        transfer.last_step = Instant::now();
        let Some(progress) = progress else {
            transfer.next_sequence += 1;
            return Ok(Reply::Done);
        };
        transfer.staged = None;
        let meta = progress.meta();
        let (hosting, log, workers) = (self.hosting.clone(), self.log.clone(), self.workers.clone());
        let snapshot = Snapshot { meta, snapshot: Some(Received { copy, progress, hosting, log, workers }) };
        let installed = raft.install_full_snapshot(vote, snapshot).await;
        let own = installed.map_err(stopped)?.vote;
        if own == vote {
            transfer.next_sequence += 1;
        }
        self.delete_others().await?;
        Ok(if own == vote { Reply::Done } else { Reply::Outvoted(own.into()) })
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.transfer.as_ref().is_some_and(|it| it.staged.is_some() && it.last_step.elapsed() > ABANDONED)
    }

    /// Deletes every store generation but the one in use.
    pub(super) async fn delete_others(&mut self) -> Result<(), MetadataError> {
        if let Some(transfer) = &mut self.transfer {
            transfer.staged = None;
        }
        let (drive, shard, current) = (self.drive.clone(), self.hosting.shard, self.stores.primary());
        blocking(&self.workers, move || drive.keep_only(shard, Some(&current.map)).map_err(stopped)).await
    }

    async fn stage(&mut self) -> Result<Copy, MetadataError> {
        self.delete_others().await?;
        self.generation += 1;
        let (drive, shard, generation) = (self.drive.clone(), self.hosting.shard, self.generation);
        let current = self.stores.primary();
        let create = move || {
            let map = drive.create_alongside(shard, generation, &current.map).map_err(stopped)?;
            Ok(Copy { map, incarnation: current.incarnation })
        };
        blocking(&self.workers, create).await
    }
}

/// A store that has arrived in full and is durable, but is not marked complete yet.
pub(crate) struct Received {
    copy: Copy,
    progress: Progress,
    hosting: Hosting,
    log: RaftLog,
    workers: Workers,
}

impl Received {
    /// Makes it the store that the voter opens from now on.
    pub(super) async fn complete(self) -> Result<(Copy, Host, Progress), MetadataError> {
        let Received { copy, progress, hosting, log, workers } = self;
        let host = hosting.over(&copy.map)?;
        log.announce_snapshot(&progress.at().ok_or_else(|| malformed("an empty snapshot"))?).await?;
        let (target, marked) = (copy.clone(), progress.clone());
        let mark = move || {
            target.commit(&WriteSet::default(), &marked)?;
            Ok(target.map.persist()?)
        };
        blocking(&workers, mark).await?;
        tracing::info!(shard = hosting.shard.0, "installed a snapshot of the metadata store");
        Ok((copy, host, progress))
    }
}
