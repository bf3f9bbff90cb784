//! Replicates one voter's log over drives, with quorum writes and quorum recovery.
//!
//! Of 2P + 1 replicas, P + 1 must have synced a write before it is acknowledged (`quorum`). A mirror has two
//! replicas, and waits for each that is in service. A replica that fails stays out until the shard is
//! reopened.
//!
//! Recovery reads at least P + 1 complete replicas, so one of them has every acknowledged entry. It takes the
//! longest log by (term, index), and makes the others equal to it before Raft starts (`plan`, `recover`).
//! Every run begins with a vote in a new term on P + 1 replicas. So the stale tail of an absent replica never
//! outranks entries acknowledged since.
//!
//! A write goes at once to only P + 1 *preferred* replicas. The others get their `backlog` within
//! [`LAG_MAX`], which costs one sync for many writes. A write that is not durable after [`HEDGE_DELAY`] goes
//! to all replicas, and a preferred replica that is overtaken loses its place.

mod backlog;
mod plan;
mod quorum;
mod recover;
#[cfg(test)]
mod tests;

pub(crate) use recover::{complete_mark, first_index, recover};

use crate::LogReplica;
use crate::replica_status::{LogStatus, StatusTable, WITHDRAWN};
use backlog::Backlog;
use bytes::Bytes;
use drive::log::{Done, LogError, LogRecord, LogWrite, Mark, ShardLog};
use parking_lot::Mutex;
use quorum::Quorum;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

/// How far the replicas that are not preferred may lag.
const LAG_MAX: Duration = Duration::from_millis(50);
/// How long a write waits for the preferred replicas alone.
const HEDGE_DELAY: Duration = Duration::from_millis(5);

/// The reachable replicas of one voter, all with the same log.
pub(crate) struct LogReplicas(Arc<Inner>);

struct Inner {
    logs: Vec<ShardLog>,
    ledger: Arc<Mutex<Ledger>>,
}

struct Ledger {
    quorum: Quorum,
    /// Writes that are not durable yet, and since when.
    waiting: BTreeMap<u64, (Instant, Done)>,
    /// The writes not yet sent to each replica.
    backlog: Vec<Backlog>,
    /// Whether a task will flush the backlogs.
    flush_scheduled: bool,
    incarnations: Vec<u128>,
    status_table: Arc<StatusTable>,
    /// The latest error of a replica.
    reason: Option<LogError>,
}

/// Lets any thread take log replicas out of service.
#[derive(Clone, Default)]
pub(crate) struct LogControl(Weak<Mutex<Ledger>>);

impl LogControl {
    /// Drops the replicas with these incarnations, as far as a write quorum is left. Writes stop waiting for them.
    pub(crate) fn withdraw(&self, incarnations: &BTreeSet<u128>) {
        let Some(shared) = self.0.upgrade() else { return };
        let (mut ledger, mut has_changed) = (shared.lock(), false);
        for (replica, incarnation) in ledger.incarnations.clone().into_iter().enumerate() {
            if incarnations.contains(&incarnation) && ledger.quorum.can_spare(replica) {
                has_changed |= ledger.quorum.failed(replica);
                ledger.status_table.log_out(incarnation, &WITHDRAWN);
            }
        }
        drop(ledger);
        if has_changed {
            settle(&shared, None);
        }
    }
}

impl LogReplicas {
    fn new(replicas: &[&LogReplica], needed: usize, status_table: Arc<StatusTable>) -> LogReplicas {
        let logs: Vec<ShardLog> = replicas.iter().map(|replica| replica.log.clone()).collect();
        let incarnations: Vec<u128> = replicas.iter().map(|replica| replica.incarnation).collect();
        let status = |&incarnation| LogStatus { incarnation, takes_part: true };
        status_table.set_logs(incarnations.iter().map(status).collect());
        // Shards share the drives, so each prefers different ones.
        let first = logs.first().map_or(0, |log| usize::from(log.shard().0));
        let ledger = Ledger {
            quorum: Quorum::new(logs.len(), needed, first),
            waiting: BTreeMap::new(),
            backlog: logs.iter().map(|_| Backlog::default()).collect(),
            flush_scheduled: false,
            incarnations,
            status_table: status_table.clone(),
            reason: None,
        };
        let ledger = Arc::new(Mutex::new(ledger));
        *status_table.log_control.lock() = LogControl(Arc::downgrade(&ledger));
        LogReplicas(Arc::new(Inner { logs, ledger }))
    }

    /// Makes every write wait for all replicas that take part. Call it before the first write.
    fn mirror(&self) {
        self.0.ledger.lock().quorum = Quorum::mirror(self.0.logs.len());
    }

    /// Writes to all replicas in service. Calls `done` when a quorum has the write, or is lost. Writes become
    /// durable in order. Only for the shard's thread.
    pub(crate) fn write(&self, write: LogWrite, done: Done) {
        let replicas = {
            let mut ledger = self.0.ledger.lock();
            let sequence = ledger.quorum.begin();
            ledger.waiting.insert(sequence, (Instant::now(), done));
            let mut replicas = ledger.quorum.current();
            for (replica, now) in &mut replicas {
                let backlog = &mut ledger.backlog[*replica];
                backlog.add(sequence, &write);
                *now |= backlog.is_full();
            }
            replicas
        };
        if replicas.is_empty() {
            settle(&self.0.ledger, None);
        }
        for (replica, now) in &replicas {
            if *now {
                self.0.catch_up(*replica);
            }
        }
        if replicas.iter().any(|(_, now)| !now) {
            self.schedule_flush();
        }
    }

    /// Starts the task that flushes the backlogs, unless it runs already.
    fn schedule_flush(&self) {
        if std::mem::replace(&mut self.0.ledger.lock().flush_scheduled, true) {
            return;
        }
        let replicas = Arc::downgrade(&self.0);
        let (mut next, latest) = (Instant::now() + HEDGE_DELAY, Instant::now() + LAG_MAX);
        env::spawn(async move {
            loop {
                sleep_until(next).await;
                let Some(replicas) = replicas.upgrade() else { return };
                let now = Instant::now();
                next = latest.min(replicas.waited_for_since().unwrap_or(now) + HEDGE_DELAY);
                if next <= now {
                    replicas.ledger.lock().flush_scheduled = false;
                    return replicas.catch_all_up();
                }
            }
        });
    }

    /// [`LogReplicas::write`], waiting for it.
    pub(crate) async fn write_durably(&self, write: LogWrite) -> Result<(), LogError> {
        let (sender, receiver) = oneshot::channel();
        self.write(write, Box::new(move |result| drop(sender.send(result))));
        receiver.await.unwrap_or(Err(LogError::Closed))
    }

    /// Flushes all backlogs, so that the next recovery finds the replicas equal.
    pub(crate) fn even_out(&self) {
        self.0.catch_all_up();
    }

    /// Entries `from..to`, which are durable, from a replica that has them. Blocks on a disk.
    pub(crate) fn read(&self, from: u64, to: u64, bytes: usize) -> Result<Vec<LogRecord>, LogError> {
        let replicas = self.0.ledger.lock().quorum.complete();
        let mut error = LogError::Closed;
        for replica in replicas {
            match self.0.logs[replica].read(from, to, bytes) {
                Ok(records) => return Ok(records),
                Err(e) => {
                    tracing::warn!(replica, error = %e, "cannot read a log replica");
                    error = e;
                }
            }
        }
        Err(error)
    }

    /// A mark, from the first log replica. An empty one was erased.
    pub(crate) fn mark(&self, mark: Mark) -> Result<Option<Bytes>, LogError> {
        Ok(self.0.logs.first().map_or(Ok(None), |log| log.mark(mark))?.filter(|value| !value.is_empty()))
    }

    /// First and last index that the replicas hold.
    pub(crate) fn bounds(&self) -> Option<drive::log::LogBounds> {
        self.0.logs.first().and_then(ShardLog::bounds)
    }

    /// Waits until one of the drives cannot free files because of old entries of this voter.
    pub(crate) async fn pressed(&self) {
        let waits: Vec<_> = self.0.logs.iter().map(|log| Box::pin(log.pressed())).collect();
        if waits.is_empty() {
            std::future::pending::<()>().await;
        } else {
            futures_util::future::select_all(waits).await;
        }
    }
}

impl Inner {
    /// When the oldest write came that is not durable yet.
    fn waited_for_since(&self) -> Option<Instant> {
        self.ledger.lock().waiting.first_key_value().map(|(_, (since, _))| *since)
    }

    /// Sends a replica its backlog. Stops at the first refusal, since no write may follow a gap.
    fn catch_up(&self, replica: usize) {
        let backlog = {
            let mut ledger = self.ledger.lock();
            let backlog = std::mem::take(&mut ledger.backlog[replica]);
            if !ledger.quorum.takes_part(replica) {
                return;
            }
            backlog
        };
        for (sequence, write) in backlog.into_writes() {
            let ledger = self.ledger.clone();
            let on_done: Done = Box::new(move |result| settle(&ledger, Some((replica, sequence, result))));
            if let Err((_, on_done)) = self.logs[replica].try_write(write, on_done) {
                return on_done(Err(LogError::Poisoned(
                    "the log replica's queue is full or closed".to_owned(),
                )));
            }
        }
    }

    fn catch_all_up(&self) {
        (0..self.logs.len()).for_each(|replica| self.catch_up(replica));
    }
}

/// Records a replica's completion, and calls the callbacks of the decided writes outside the lock.
fn settle(ledger: &Mutex<Ledger>, completion: Option<(usize, u64, Result<(), LogError>)>) {
    let (decided, result) = {
        let mut ledger = ledger.lock();
        match completion {
            Some((replica, sequence, Ok(()))) => ledger.quorum.acknowledged(replica, sequence),
            Some((replica, _, Err(e))) => {
                if ledger.quorum.failed(replica) {
                    ledger.status_table.log_out(ledger.incarnations[replica], &e);
                }
                ledger.reason = Some(e);
            }
            None => {}
        }
        if ledger.quorum.is_lost() {
            let error = ledger.reason.clone().unwrap_or(LogError::Closed);
            // Durable writes were acknowledged earlier. All others fail.
            (std::mem::take(&mut ledger.waiting), Err(error))
        } else {
            let first_open = ledger.quorum.durable() + 1;
            let undecided = ledger.waiting.split_off(&first_open);
            debug_assert!(ledger.waiting.is_empty() || ledger.quorum.is_reached(), "no write quorum");
            (std::mem::replace(&mut ledger.waiting, undecided), Ok(()))
        }
    };
    for (_, done) in decided.into_values() {
        done(result.clone());
    }
}
