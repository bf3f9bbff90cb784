//! Raft's state machine. It runs committed entries through the host, and commits their changes with the
//! progress marker atomically to the primary store. Then it publishes the locks, replies, and queues the
//! changes for the follower stores.

mod screening;

use super::execute::{self, COMMIT_KEYS};
use super::mark::Progress;
use super::persist::Persist;
use super::snapshot::Received;
use super::speculation::Speculation;
use super::types::{Entry, LogId, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, TypeConfig};
use crate::batch::Replies;
use crate::command::Command;
use crate::gate::Gate;
use crate::host::Host;
use crate::pending_transactions::PendingTransactions;
use crate::stores::Stores;
use crate::{Applied, MetadataError, PersistBudget};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use map::{MapError, WriteSet};
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// A command that writes up to this many keys counts once against the replay budget.
const KEYS_PER_COMMAND: usize = 16;
/// So many further keys count as another command. A create in a mount's batch writes three.
const KEYS_PER_CHANGE: usize = 3;

/// What was applied since the store was last made durable.
pub(crate) struct Since {
    own: Applied,
    together: Arc<PersistBudget>,
    /// The commands since the shard was opened, durable or not.
    total: AtomicU64,
    total_grown: Notify,
}

impl Drop for Since {
    fn drop(&mut self) {
        self.together.applied.settle(self.commands(), self.bytes());
    }
}

impl Since {
    pub(crate) fn new(together: Arc<PersistBudget>) -> Since {
        Since { own: Applied::default(), together, total: AtomicU64::new(0), total_grown: Notify::new() }
    }

    pub(crate) fn commands(&self) -> u64 {
        self.own.commands()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.own.bytes()
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Waits until [`Since::total`] is above `commands`. Only one task may wait.
    pub(crate) async fn total_exceeds(&self, commands: u64) {
        while self.total() <= commands {
            self.total_grown.notified().await;
        }
    }

    pub(crate) fn applied(&self, commands: u64, bytes: u64) {
        self.own.add(commands, bytes);
        self.together.applied.add(commands, bytes);
        self.total.fetch_add(commands, Ordering::Relaxed);
        self.total_grown.notify_one();
    }

    /// This much is durable now.
    pub(super) fn settle(&self, commands: u64, bytes: u64) {
        self.own.settle(commands, bytes);
        self.together.applied.settle(commands, bytes);
    }
}

/// How far every store replica is durable, as Raft wants to know it.
#[derive(Clone)]
pub(super) struct Persisted(Arc<Mutex<Option<SnapshotMeta>>>);

impl Persisted {
    pub(super) fn get(&self) -> Option<SnapshotMeta> {
        self.0.lock().clone()
    }

    pub(super) fn set(&self, meta: SnapshotMeta) {
        let mut persisted = self.0.lock();
        // A sync that began before a snapshot was installed may end after it.
        if persisted.as_ref().is_none_or(|before| before.last_log_id <= meta.last_log_id) {
            *persisted = Some(meta);
        }
    }
}

/// The host of the machine and its stores under Raft.
pub(crate) struct Applier {
    host: Host,
    pending_transactions: Arc<PendingTransactions>,
    stores: Arc<Stores>,
    gate: Arc<Gate>,
    progress: Progress,
    since: Arc<Since>,
    persisted: Persisted,
    speculation: Option<Speculation>,
}

type Answers = Vec<(ApplyResponder<TypeConfig>, Replies)>;

impl Applier {
    /// The host over what `stores` have, which is `progress`; `purged` is how far the log relies on them.
    /// `lone_voter` is the voter's id if it has no peers, and so must be a member.
    ///
    /// # Errors
    /// [`MetadataError::Config`] when the stores are another voter's.
    pub(crate) fn open(
        (host, pending_transactions): (Host, Arc<PendingTransactions>),
        stores: Arc<Stores>,
        (progress, since): (Progress, Since),
        gate: Arc<Gate>,
        purged: Option<LogId>,
        lone_voter: Option<u64>,
    ) -> Result<Applier, MetadataError> {
        let voters = progress.voters();
        if let Some(voter) = lone_voter.filter(|voter| !voters.is_empty() && !voters.contains(voter)) {
            return Err(MetadataError::Config(format!("voter {voter} is none of {voters:?}")));
        }
        pending_transactions.show(host.pending());
        gate.set_cluster_version(host.cluster_version());
        let meta = purged.map(|id| SnapshotMeta { last_log_id: Some(id), ..progress.meta() });
        let persisted = Persisted(Arc::new(Mutex::new(meta)));
        Ok(Applier {
            host,
            pending_transactions,
            stores,
            gate,
            progress,
            since: Arc::new(since),
            persisted,
            speculation: None,
        })
    }

    pub(crate) fn since(&self) -> Arc<Since> {
        self.since.clone()
    }

    pub(super) fn gate(&self) -> Arc<Gate> {
        self.gate.clone()
    }

    /// Promotes a follower store, if the unreadable `primary` is still the primary.
    pub(crate) async fn replace_primary(&self, primary: u128) {
        if self.stores.primary().incarnation != primary {
            return;
        }
        let why = MetadataError::Stopped("it cannot be read or synced".to_owned());
        if self.stores.promote(why).await.is_err() {
            tracing::error!("the only metadata store replica cannot be read or synced");
        }
    }

    async fn entry(&mut self, changes: &mut WriteSet, entry: &Entry) -> Result<Replies, MetadataError> {
        let mut replies = Replies::default();
        if let EntryPayload::Normal(batch) = &entry.payload {
            let keys_before = changes.len();
            if let Some(run) = self.speculation.take().filter(|it| it.is_of(self.progress.applied, batch)) {
                changes.merge(run.changes);
                (self.host, replies) = (run.host, run.replies);
            } else {
                for command in batch.0.iter() {
                    replies.0.push(self.command(changes, command).await?);
                }
            }
            let further_keys = changes.len().saturating_sub(keys_before + batch.0.len() * KEYS_PER_COMMAND);
            self.since.applied((batch.0.len() + further_keys / KEYS_PER_CHANGE) as u64, batch.bytes());
        }
        execute::advance(&mut self.progress, entry);
        Ok(replies)
    }

    /// Like [`Self::entry`], but skips all entries from the first that meets an undecodable record. The leader has run
    /// that entry, so this store is at fault. A stop could cost the shard its quorum.
    async fn entry_unless_damaged(
        &mut self,
        changes: &mut WriteSet,
        entry: &Entry,
    ) -> Result<Replies, MetadataError> {
        if self.gate.damaged.is_set() {
            return Ok(Replies::default());
        }
        let applied = self.entry(changes, entry).await;
        let is_damaged = matches!(applied, Err(MetadataError::Map(MapError::Inconsistent(_))));
        if is_damaged && self.progress.voters().len() > 1 {
            self.gate.mark_damaged();
            return Ok(Replies::default());
        }
        applied
    }

    /// Applies a command, over another store replica when the primary cannot be read or has an undecodable record.
    async fn command(
        &mut self,
        changes: &mut WriteSet,
        command: &Command,
    ) -> Result<Result<Bytes, crate::Refused>, MetadataError> {
        loop {
            let primary = self.stores.primary();
            match execute::command(&mut self.host, &primary.map, changes, command) {
                Ok(reply) => return Ok(reply),
                Err(e) => match self.host.incompatibility(command) {
                    // The store is not at fault, and no copy of it is given up.
                    Some(why) => {
                        let index = self.progress.applied.map_or(0, |id| id.index + 1);
                        return Err(MetadataError::Incompatible(format!("log entry {index}: {why}")));
                    }
                    None => self.stores.promote(e.into()).await?,
                },
            }
        }
    }

    /// Commits content and progress marker atomically, and only then replies.
    async fn commit(&self, changes: &mut WriteSet, answers: &mut Answers) -> Result<(), MetadataError> {
        debug_assert!(self.host.cluster_version() >= self.gate.cluster_version(), "the version went back");
        let changes = Arc::new(std::mem::take(changes));
        if self.gate.damaged.is_set() {
            // `Replica::write_in_term` passes none of these replies on.
            for (responder, replies) in answers.drain(..) {
                responder.send(replies);
            }
            return Ok(());
        }
        while let Err(e) = self.stores.primary().commit(&changes, &self.progress) {
            self.stores.promote(e).await?;
        }
        self.pending_transactions.show(self.host.pending());
        self.gate.set_cluster_version(self.host.cluster_version());
        for (responder, replies) in answers.drain(..) {
            responder.send(replies);
        }
        self.stores.feed(changes, &self.progress).await;
        Ok(())
    }

    /// Switches to a store that was received from the leader.
    async fn install(&mut self, received: Received) -> Result<(), MetadataError> {
        let _exclusive = self.stores.exclusive.lock().await;
        let (copy, host, progress) = received.complete().await?;
        self.stores.replace(copy);
        self.pending_transactions.show(host.pending());
        self.gate.set_cluster_version(host.cluster_version());
        self.persisted.set(progress.meta());
        (self.host, self.progress, self.speculation) = (host, progress, None);
        Ok(())
    }

    async fn all<S>(&mut self, mut entries: S) -> Result<(), MetadataError>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut changes = WriteSet::default();
        let mut answers = Answers::new();
        let mut pending = false;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next.map_err(|e| MetadataError::Damaged(e.to_string()))?;
            let replies = self.entry_unless_damaged(&mut changes, &entry).await?;
            answers.extend(responder.map(|r| (r, replies)));
            pending = true;
            if changes.len() >= COMMIT_KEYS {
                self.commit(&mut changes, &mut answers).await?;
                pending = false;
            }
        }
        if pending { self.commit(&mut changes, &mut answers).await } else { Ok(()) }
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Persist;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.progress.applied, (*self.progress.membership).clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let before = self.progress.clone();
        let applied = self.all(entries).await;
        if self.gate.damaged.is_set() {
            // The log must not be purged beyond what the store has.
            self.progress = before;
        }
        applied.map_err(|e| {
            self.gate.stop(&e);
            io::Error::other(e)
        })
    }

    async fn get_snapshot_builder(&mut self) -> Persist {
        Persist {
            stores: self.stores.clone(),
            gate: self.gate.clone(),
            progress: self.progress.clone(),
            commands: self.since.commands(),
            bytes: self.since.bytes(),
            since: self.since.clone(),
            persisted: self.persisted.clone(),
        }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, data: SnapshotData) -> Result<(), io::Error> {
        let Some(received) = data else {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "a single voter has no peer to copy the metadata store from",
            ));
        };
        self.install(received).await.map_err(|e| {
            self.gate.stop(&e);
            io::Error::other(e)
        })
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.persisted.get().map(|meta| Snapshot { meta, snapshot: None }))
    }
}
