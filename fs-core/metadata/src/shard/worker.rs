//! A shard's worker thread. It recovers the log and the stores, starts Raft, and then batches queued commands
//! into log entries, with one entry in flight. It also triggers the syncs of the stores, after which the log
//! is purged.

use super::background::BackgroundQueue;
use super::upkeep;
use crate::batch::{Batch, COMMANDS_MAX, Replies};
use crate::command::Command;
use crate::error::stopped;
use crate::fence::{Fence, tenure_ended};
use crate::gate::Gate;
use crate::pending_transactions::PendingTransactions;
use crate::raft::{Applier, NoPeers, Node, Peers, Raft, RaftLog, Replica, Since};
use crate::replica_status::StatusTable;
use crate::stores::{self, Shared, Stores};
use crate::{MetadataError, PersistBudget, ShardConfig, ShardOptions, log_replicas, raft};
use bytes::Bytes;
use drive::log::ShardLog;
use env::{SpawnIn, answer_and_go_on};
use openraft::{ReadPolicy, ServerState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::JoinSet;

/// Bytes of commands beyond which an entry takes no further one.
const ENTRY_BYTES: usize = 1 << 20;

/// How long the voter may take to win an election in which nobody else votes.
const ELECTION: Duration = Duration::from_secs(60);

/// A start that replays more than this fraction of the sync limits syncs the stores. Otherwise each of many
/// short runs would replay more than the one before.
const REPLAY_SHARE: u64 = 64;

/// For so few callers, the shard's thread runs their continuations, which mostly send a reply: waking another
/// thread takes longer. More callers are worth the other processors.
const INLINE_CALLERS: usize = 2;
/// A continuation consists of nested tasks.
const INLINE_STEPS: usize = 4 * INLINE_CALLERS;

/// Whether the voter has peers.
pub(super) enum Mode {
    /// It has none; so many log replicas make an entry durable.
    Lone {
        needed: usize,
    },
    Replicated(Arc<Peers>),
}

/// What the shard's handle gets from a worker that has started.
type Started = (Arc<Shared>, Option<Arc<Replica>>);

type Reply = oneshot::Sender<Result<Bytes, MetadataError>>;

pub(super) enum Request {
    Command {
        queued: QueuedCommand,
        /// See [`crate::Shard::submit_aside`].
        background: bool,
    },
    Barrier {
        fence: Fence,
        done: oneshot::Sender<Result<(), MetadataError>>,
    },
    Close {
        done: oneshot::Sender<Result<(), MetadataError>>,
    },
    /// See [`crate::Shard::settle`].
    Settle {
        done: oneshot::Sender<()>,
    },
}

/// A command and its reply channel.
pub(super) struct QueuedCommand {
    pub(super) command: Command,
    pub(super) reply: Reply,
    pub(super) budget: OwnedSemaphorePermit,
    pub(super) fence: Option<Fence>,
}

/// The commands of the next entry, and their reply channels.
#[derive(Default)]
pub(super) struct EntryBuilder {
    commands: Vec<Command>,
    replies: Vec<Reply>,
    budgets: Vec<OwnedSemaphorePermit>,
    bytes: usize,
    /// The tenure that all the commands belong to, in a replicated shard.
    fence: Option<Fence>,
}

impl EntryBuilder {
    pub(super) fn add(&mut self, queued: QueuedCommand) {
        let QueuedCommand { command, reply, budget, fence } = queued;
        if let Some(fence) = fence {
            if fence.has_ended() {
                return drop(reply.send(Err(tenure_ended())));
            }
            // A tenure begins only after the one before has ended.
            if self.fence.as_ref().is_some_and(|earlier| !earlier.is_same(&fence)) {
                std::mem::take(self).refuse(&tenure_ended());
            }
            self.fence = Some(fence);
        }
        self.bytes += command.len();
        self.commands.push(command);
        self.replies.push(reply);
        self.budgets.push(budget);
    }

    fn refuse(self, error: &MetadataError) {
        for reply in self.replies {
            let _ = reply.send(Err(error.clone()));
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.commands.len() >= COMMANDS_MAX || self.bytes >= ENTRY_BYTES
    }
}

struct Running {
    raft: Raft,
    log: RaftLog,
    since: Arc<Since>,
    stores: Arc<Stores>,
    options: ShardOptions,
    together: Arc<PersistBudget>,
    gate: Arc<Gate>,
    replica: Option<Arc<Replica>>,
    has_drive_replicas: bool,
}

/// Shuts the gate however the worker ends.
struct Ending(Arc<Gate>);

impl Drop for Ending {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.stop(&MetadataError::Stopped("its worker panicked".to_owned()));
        }
        self.0.stop(&MetadataError::Closed);
    }
}

/// Runs the shard from its opening to its end.
pub(super) fn run(
    (config, mode): (ShardConfig, Mode),
    requests: mpsc::Receiver<Request>,
    (gate, status_table, pending_transactions): (Arc<Gate>, Arc<StatusTable>, Arc<PendingTransactions>),
    opened: oneshot::Sender<Result<Started, MetadataError>>,
) -> impl Future<Output = ()> + Send {
    // Made here, so that it ends with a future that never ran, too.
    let ending = Ending(gate.clone());
    async move {
        let _ending = ending;
        let logs: Vec<ShardLog> = config.log_replicas.iter().map(|replica| replica.log.clone()).collect();
        // Recovery may end anywhere, as in a crash. The tasks that it has spawned end with this thread.
        let started = tokio::select! {
            biased;
            started = start((config, mode), gate.clone(), (status_table, pending_transactions)) => started,
            () = any_interrupted(logs) => Err(stopped("the drive of a log replica hangs")),
        };
        match started {
            Ok(running) => {
                gate.open();
                let _ = opened.send(Ok((running.stores.shared(), running.replica.clone())));
                running.serve(requests).await;
            }
            Err(e) => {
                gate.stop(&e);
                let _ = opened.send(Err(e));
            }
        }
    }
}

/// Waits until the node gives up the drive of one of `logs`.
async fn any_interrupted(logs: Vec<ShardLog>) {
    if logs.is_empty() {
        std::future::pending::<()>().await;
    }
    futures_util::future::select_all(logs.iter().map(|log| Box::pin(log.disk().interrupted()))).await;
}

async fn start(
    (config, mode): (ShardConfig, Mode),
    gate: Arc<Gate>,
    (status_table, pending_transactions): (Arc<StatusTable>, Arc<PendingTransactions>),
) -> Result<Running, MetadataError> {
    let (needed, peers) = match mode {
        Mode::Lone { needed } => (needed, None),
        Mode::Replicated(peers) => (crate::log_quorum(config.log_count), Some(peers)),
    };
    let log_replicas = log_replicas::recover(&config, needed, status_table.clone()).await?;
    let log = RaftLog::open(log_replicas, gate.clone())?;
    let opened = stores::open(&config, &log).await?;
    let progress = opened.progress.clone();
    let stores =
        Arc::new(Stores::start(opened, status_table, config.options.fill_bytes, config.workers.clone()));
    let settings = raft::config(peers.is_none()).map_err(stopped)?;
    let running = async {
        let host = config.hosting().over(&stores.primary().map)?;
        let purged = log.ends().0;
        let host = (host, pending_transactions);
        let progress = (progress, Since::new(config.together.clone()));
        let lone_voter = peers.is_none().then_some(config.voter);
        let applier = Applier::open(host, stores.clone(), progress, gate.clone(), purged, lone_voter)?;
        let since = applier.since();
        let (raft, replica) = match peers {
            Some(peers) => {
                let replica =
                    Replica::start(&config, settings, peers, (log.clone(), applier, stores.clone())).await?;
                (replica.raft(), Some(replica))
            }
            None => (
                Raft::new(config.voter, settings, NoPeers, log.clone(), applier).await.map_err(stopped)?,
                None,
            ),
        };
        let (stores, gate, options) = (stores.clone(), gate.clone(), config.options);
        let (together, has_drive_replicas) = (config.together.clone(), config.log_count > 1);
        let running =
            Running { raft, log, since, stores, options, together, gate, replica, has_drive_replicas };
        if running.replica.is_some() {
            return Ok(running);
        }
        match running.lead(config.voter).await {
            Ok(()) => Ok(running),
            Err(e) => {
                // The first reason says more than what followed from it.
                let _ = running.raft.shutdown().await;
                Err(running.gate.stopped().unwrap_or(e))
            }
        }
    };
    let running = running.await;
    if running.is_err() {
        stores.end().await;
    }
    running
}

/// Makes the stores durable, and leaves the log as it is.
async fn sync_stores(stores: Arc<Stores>, gate: Arc<Gate>) {
    let _exclusive = stores.exclusive.lock().await;
    if gate.check().is_err() {
        return;
    }
    if let Err(e) = stores.persist().await {
        gate.stop(&e);
    }
}

impl Running {
    /// Makes the lone voter leader, in a new term, with everything applied that the log has.
    async fn lead(&self, voter: u64) -> Result<(), MetadataError> {
        if self.raft.is_initialized().await.map_err(stopped)? {
            self.raft.trigger().elect(false).await.map_err(stopped)?;
        } else {
            let members: BTreeMap<u64, Node> = [(voter, Node::default())].into();
            self.raft.initialize(members).await.map_err(stopped)?;
        }
        self.raft.wait(Some(ELECTION)).state(ServerState::Leader, "elected").await.map_err(stopped)?;
        // Waits until the first entry of its own term is applied, and so all before it.
        self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(stopped)?;
        let (commands, bytes) = (self.options.persist_commands, self.options.persist_bytes);
        if self.since.commands() >= commands / REPLAY_SHARE || self.since.bytes() >= bytes / REPLAY_SHARE {
            self.raft.trigger().snapshot().await.map_err(stopped)?;
        }
        Ok(())
    }

    /// Starts the shard's timer. It notifies `due` only in a replicated shard: a follower gets no commands, after
    /// which it could check whether its store is due to be synced.
    fn start_upkeep(&self, due: &Arc<Notify>) -> JoinSet<()> {
        let (since, stores, gate) = (self.since.clone(), self.stores.clone(), self.gate.clone());
        let due = self.replica.is_some().then(|| due.clone());
        let mut task = JoinSet::new();
        task.spawn_boxed(async move {
            upkeep::run(&since, due.as_deref(), move || sync_stores(stores.clone(), gate.clone())).await;
        });
        task
    }

    async fn serve(self, mut requests: mpsc::Receiver<Request>) {
        let mut closing = None;
        let mut background = BackgroundQueue::default();
        let mut persist_at = (self.options.persist_commands, self.options.persist_bytes);
        let upkeep_due = Arc::new(Notify::new());
        let upkeep_task = self.start_upkeep(&upkeep_due);
        loop {
            let mut next = tokio::select! {
                // In an order that replays, and in which what is rare does not wait for ever.
                biased;
                () = self.log.pressed() => {
                    if let Err(e) = self.snapshot().await {
                        self.gate.stop(&e);
                    }
                    continue;
                }
                () = upkeep_due.notified(), if self.replica.is_some() => {
                    self.replica.iter().for_each(Replica::expire_transfer);
                    persist_at = (self.options.persist_commands, self.options.persist_bytes);
                    if !self.persist_when_due(&mut persist_at).await {
                        break;
                    }
                    continue;
                }
                primary = self.stores.suspected() => {
                    if self.replica.is_some() && !self.has_drive_replicas {
                        // Another voter has a store that can be read.
                        self.gate.stop(&stopped("the metadata store cannot be read"));
                        continue;
                    }
                    // Only the applier may change the primary, between two entries.
                    let changed = self.raft.with_state_machine(move |applier: &mut Applier| {
                        Box::pin(async move { applier.replace_primary(primary).await })
                    });
                    if let Err(e) = changed.await {
                        self.gate.stop(&stopped(e));
                    }
                    continue;
                }
                next = requests.recv() => match next {
                    Some(first) => Some(first),
                    None => break,
                },
                () = background.is_due() => None,
            };
            let is_due = next.is_none();
            let mut builder = EntryBuilder::default();
            while let Some(request) = next.take() {
                match request {
                    Request::Command { queued, background: true } => {
                        background.take(queued).into_iter().for_each(|alone| builder.add(alone));
                    }
                    Request::Command { queued, background: false } => {
                        background.note_foreground();
                        builder.add(queued);
                    }
                    Request::Barrier { fence, done } => {
                        let passed = self.write(Batch(Arc::default()), Some(&fence)).await;
                        let _ =
                            done.send(passed.and_then(|passed| passed.map(drop).ok_or_else(tenure_ended)));
                    }
                    Request::Close { done } => {
                        requests.close();
                        closing = Some(done);
                    }
                    Request::Settle { done } => drop(done.send(())),
                }
                if !builder.is_full() {
                    next = requests.try_recv().ok();
                }
            }
            if is_due || !builder.commands.is_empty() {
                background.join(&mut builder);
            }
            if !builder.commands.is_empty() && !self.entry(builder).await {
                break;
            }
            if !self.persist_when_due(&mut persist_at).await {
                break;
            }
        }
        while !background.is_empty() {
            let mut builder = EntryBuilder::default();
            background.join(&mut builder);
            if !builder.commands.is_empty() {
                self.entry(builder).await;
            }
        }
        // Dropping the receiver alone would leave a request that is on its way into the queue just
        // now there for ever, as the shard's own handle keeps the queue.
        requests.close();
        while let Some(request) = requests.recv().await {
            if let Request::Close { done } = request {
                closing = Some(done);
            }
        }
        let end = self.end(upkeep_task).await;
        if let Some(done) = closing {
            let _ = done.send(end);
        }
    }

    /// Writes one entry and answers; whether the shard goes on.
    async fn entry(&self, mut builder: EntryBuilder) -> bool {
        debug_assert!(builder.commands.len() <= COMMANDS_MAX, "the entry would not decode");
        let outcome = match self.gate.check() {
            Ok(()) => {
                self.write(Batch(std::mem::take(&mut builder.commands).into()), builder.fence.as_ref()).await
            }
            Err(e) => Err(e),
        };
        match outcome {
            Ok(None) => {
                builder.refuse(&tenure_ended());
                true
            }
            Ok(Some(written)) => {
                debug_assert_eq!(written.0.len(), builder.replies.len(), "one reply for each command");
                // A tenure's tasks stay off this thread: it outlives their runtime.
                let steps = if builder.replies.len() <= INLINE_CALLERS && builder.fence.is_none() {
                    INLINE_STEPS
                } else {
                    0
                };
                answer_and_go_on(steps, || {
                    for (reply, result) in builder.replies.into_iter().zip(written.0) {
                        let _ = reply.send(result.map_err(MetadataError::from));
                    }
                });
                true
            }
            Err(e) => {
                self.gate.stop(&e);
                builder.refuse(&self.gate.reason());
                false
            }
        }
    }

    /// Has `batch` screened, written to the log, and applied. `None`: its tenure ended first.
    async fn write(&self, batch: Batch, fence: Option<&Fence>) -> Result<Option<Replies>, MetadataError> {
        if let Some(replica) = &self.replica {
            let Some(fence) = fence else { return Ok(None) };
            return replica.write(batch, fence).await;
        }
        let screening = self.raft.with_state_machine(move |applier: &mut Applier| {
            Box::pin(async move { applier.screen(batch).await })
        });
        let mut screened = screening.await.map_err(stopped)?;
        if let Some(why) = screened.unreadable.take() {
            // In the log, the batch would stop the shard again at every start.
            return Err(why);
        }
        let written = self.raft.client_write(screened.batch.clone()).await.map_err(stopped)?;
        Ok(Some(screened.replies(written.data)))
    }

    /// Asks for the store to be synced and the log to be purged.
    async fn snapshot(&self) -> Result<(), MetadataError> {
        match &self.replica {
            Some(replica) => replica.snapshot().await,
            None => self.raft.trigger().snapshot().await.map_err(stopped),
        }
    }

    /// Asks for the stores to be made durable when enough was applied since it was.
    async fn persist_when_due(&self, due: &mut (u64, u64)) -> bool {
        let (commands, bytes) = (self.since.commands(), self.since.bytes());
        let limits = (self.options.persist_commands, self.options.persist_bytes);
        if commands < limits.0 && bytes < limits.1 || !self.together.is_spent() {
            *due = limits;
        } else if commands >= due.0 || bytes >= due.1 {
            // Asked once; again only if as much comes on top and it was not done.
            *due = (commands + limits.0, bytes + limits.1);
            if let Err(e) = self.snapshot().await {
                self.gate.stop(&e);
                return false;
            }
        }
        true
    }

    /// Ends Raft, then makes the stores durable unless something had failed.
    async fn end(self, mut upkeep_task: JoinSet<()>) -> Result<(), MetadataError> {
        let _ = self.raft.shutdown().await;
        self.log.even_out();
        let persisted = match self.gate.check() {
            Ok(()) => {
                // A snapshot may still be being installed, or the idle stores synced.
                let _exclusive = self.stores.exclusive.lock().await;
                upkeep_task.shutdown().await;
                self.stores.persist().await.map(|_| ())
            }
            Err(e) => {
                upkeep_task.shutdown().await;
                Err(e)
            }
        };
        self.stores.end().await;
        if let Err(e) = &persisted {
            self.gate.stop(e);
        }
        self.gate.stop(&MetadataError::Closed);
        persisted
    }
}
