//! The log of a voter on its homes: one drive, or 2P + 1 of which P + 1 make an entry durable.
//!
//! What was acknowledged is on P + 1 homes. Recovery reads P + 1 homes that count, so at least
//! one of them has it, takes the longest log by (term, index), and brings all others to the same
//! before Raft runs. Because every run begins with a vote in a new term on P + 1 homes, the tail
//! of a home that was away can never be longer by that measure than what was acknowledged since.
//!
//! Only P + 1 homes are written to at once. The others have the same some milliseconds later, many writes together: that takes
//! them one flush in the place of many. When one of the first is slow they have it sooner, and it is not waited for again.

mod later;
mod plan;
mod quorum;
mod recover;
#[cfg(test)]
mod tests;

pub(crate) use recover::{complete_mark, first_index, recover};

use crate::LogReplica;
use crate::replica_status::{LogStatus, StatusTable};
use bytes::Bytes;
use drive::log::{Done, LogError, LogRecord, LogWrite, Mark, ShardLog};
use later::Later;
use quorum::Quorum;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

/// How long homes that nobody waits for are behind, at most.
const LAG_MAX: Duration = Duration::from_millis(50);
/// How long a write waits for the first homes alone.
const HEDGE_DELAY: Duration = Duration::from_millis(5);

/// The reachable homes of one voter, all with the same log.
pub(crate) struct LogReplicas(Arc<Inner>);

struct Inner {
    logs: Vec<ShardLog>,
    ledger: Arc<Mutex<Ledger>>,
}

struct Ledger {
    quorum: Quorum,
    /// Writes that are not durable yet, and since when.
    waiting: BTreeMap<u64, (Instant, Done)>,
    /// What each home has not been given yet.
    later: Vec<Later>,
    /// Whether somebody will give it to them.
    promised: bool,
    incarnations: Vec<u128>,
    replica_status: Arc<StatusTable>,
    /// Why a home fell out, the last time one did.
    reason: Option<LogError>,
}

fn locked(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    // Nothing that is done under the lock panics half way.
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LogReplicas {
    fn new(log_replicas: &[&LogReplica], needed: usize, replica_status: Arc<StatusTable>) -> LogReplicas {
        let logs: Vec<ShardLog> = log_replicas.iter().map(|home| home.log.clone()).collect();
        let incarnations: Vec<u128> = log_replicas.iter().map(|home| home.incarnation).collect();
        let status = |&incarnation| LogStatus { incarnation, takes_part: true };
        replica_status.set_homes(incarnations.iter().map(status).collect());
        // Shards have their homes on the same drives, and each begins with another one.
        let first = logs.first().map_or(0, |log| usize::from(log.shard().0));
        let ledger = Ledger {
            quorum: Quorum::new(logs.len(), needed, first),
            waiting: BTreeMap::new(),
            later: logs.iter().map(|_| Later::default()).collect(),
            promised: false,
            incarnations,
            replica_status,
            reason: None,
        };
        LogReplicas(Arc::new(Inner { logs, ledger: Arc::new(Mutex::new(ledger)) }))
    }

    /// Makes every write wait for all replicas that take part. Call it before the first write.
    fn mirror(&self) {
        locked(&self.0.ledger).quorum = Quorum::mirror(self.0.logs.len());
    }

    /// Writes to all homes that take part; `done` hears when enough have it, or never will.
    /// Writes become durable in their order. Only for the thread of the shard.
    pub(crate) fn write(&self, write: LogWrite, done: Done) {
        let log_replicas = {
            let mut ledger = locked(&self.0.ledger);
            let sequence = ledger.quorum.begin();
            ledger.waiting.insert(sequence, (Instant::now(), done));
            let mut log_replicas = ledger.quorum.current();
            for (home, now) in &mut log_replicas {
                let later = &mut ledger.later[*home];
                later.add(sequence, &write);
                *now |= later.is_full();
            }
            log_replicas
        };
        if log_replicas.is_empty() {
            settle(&self.0.ledger, None);
        }
        for (home, now) in &log_replicas {
            if *now {
                self.0.catch_up(*home);
            }
        }
        if log_replicas.iter().any(|(_, now)| !now) {
            self.promise();
        }
    }

    /// Sees to it that the homes that have something to write later do so.
    fn promise(&self) {
        if std::mem::replace(&mut locked(&self.0.ledger).promised, true) {
            return;
        }
        let log_replicas = Arc::downgrade(&self.0);
        let (mut next, latest) = (Instant::now() + HEDGE_DELAY, Instant::now() + LAG_MAX);
        env::spawn(async move {
            loop {
                sleep_until(next).await;
                let Some(log_replicas) = log_replicas.upgrade() else { return };
                let now = Instant::now();
                next = latest.min(log_replicas.waited_for_since().unwrap_or(now) + HEDGE_DELAY);
                if next <= now {
                    locked(&log_replicas.ledger).promised = false;
                    return log_replicas.catch_all_up();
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

    /// Gives every home all there is, so that the next opening finds them equal.
    pub(crate) fn even_out(&self) {
        self.0.catch_all_up();
    }

    /// Entries `from..to`, which are durable, from a home that has them. Blocks on a disk.
    pub(crate) fn read(&self, from: u64, to: u64, bytes: usize) -> Result<Vec<LogRecord>, LogError> {
        let log_replicas = locked(&self.0.ledger).quorum.complete();
        let mut error = LogError::Closed;
        for home in log_replicas {
            match self.0.logs[home].read(from, to, bytes) {
                Ok(records) => return Ok(records),
                Err(e) => {
                    tracing::warn!(home, error = %e, "cannot read a log replica");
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

    /// First and last index that the homes hold.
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
        locked(&self.ledger).waiting.first_key_value().map(|(_, (since, _))| *since)
    }

    /// Gives a home what it has not been given yet, up to what it does not take: nothing may come behind a gap.
    fn catch_up(&self, home: usize) {
        let later = {
            let mut ledger = locked(&self.ledger);
            let later = std::mem::take(&mut ledger.later[home]);
            if !ledger.quorum.takes_part(home) {
                return;
            }
            later
        };
        for (sequence, write) in later.into_writes() {
            let ledger = self.ledger.clone();
            let heard: Done = Box::new(move |result| settle(&ledger, Some((home, sequence, result))));
            if let Err((_, heard)) = self.logs[home].try_write(write, heard) {
                return heard(Err(LogError::Poisoned(
                    "the log replica's queue is full or closed".to_owned(),
                )));
            }
        }
    }

    fn catch_all_up(&self) {
        (0..self.logs.len()).for_each(|home| self.catch_up(home));
    }
}

/// Takes a home's word into the ledger, and calls those whose write is decided, outside the lock.
fn settle(ledger: &Mutex<Ledger>, word: Option<(usize, u64, Result<(), LogError>)>) {
    let (decided, result) = {
        let mut ledger = locked(ledger);
        match word {
            Some((home, sequence, Ok(()))) => ledger.quorum.acknowledged(home, sequence),
            Some((home, _, Err(e))) => {
                if ledger.quorum.failed(home) {
                    ledger.replica_status.home_out(ledger.incarnations[home], &e);
                }
                ledger.reason = Some(e);
            }
            None => {}
        }
        if ledger.quorum.is_lost() {
            let error = ledger.reason.clone().unwrap_or(LogError::Closed);
            // What is durable was decided before; the others hear the end.
            (std::mem::take(&mut ledger.waiting), Err(error))
        } else {
            let first_open = ledger.quorum.durable() + 1;
            let later = ledger.waiting.split_off(&first_open);
            (std::mem::replace(&mut ledger.waiting, later), Ok(()))
        }
    };
    for (_, done) in decided.into_values() {
        done(result.clone());
    }
}
