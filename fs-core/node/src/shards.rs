//! This node's shards: Raft groups that divide the slots among them and can be reopened on other replicas.

use crate::bays::DriveSettings;
use crate::drives::DriveSet;
use crate::platform::Platform;
use bytes::Bytes;
use drive::log::LogWrite;
use env::{SpawnIn, SystemClock};
use frontend::{DataPlane, Frontend};
use futures_util::future::join_all;
use metadata::{
    Answer, AnyView, LeaderShard, Locking, Member, MetadataError, Record, RemoteShard, ReplicaStatus, Shard,
    ShardConfig, ShardSet, ShardSetConfig, TxId, UnderWay, View,
};
use namespace::Namespace;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock as AsyncRwLock, watch};
use tokio::task::JoinSet;

/// How long the reopening of a shard waits for the queued writes of a log that may hang.
pub(crate) const LOG_BARRIER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// How long a pause waits for the commands in flight. The caller of one may itself wait for a shard that is paused.
const PAUSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// All shards, with transactions across them.
pub type Shards = ShardSet<ShardHandle>;

/// [`Frontend::start`] on a node's shards. The crate that calls the generic function compiles the execution of all
/// commands, and this crate is optimised, unlike the daemon's.
///
/// # Errors
/// Those of [`Frontend::start`].
#[env::boxed]
pub async fn start_frontend(
    shards: Shards,
    plane: DataPlane,
    options: frontend::Options,
    clock: Arc<dyn env::Clock>,
    random: &dyn env::Random,
) -> Result<Frontend, types::FsError> {
    Frontend::start(shards, plane, options, clock, random).await
}

/// A shard as the frontend reaches it.
#[derive(Clone)]
pub struct ShardHandle(Kind);

#[derive(Clone)]
enum Kind {
    /// A single node's shard.
    Single(LocalShard),
    /// A cluster's shard, for one tenure of this node.
    Replicated(LeaderShard),
    /// A shard of another group.
    Remote(RemoteShard),
}

impl ShardHandle {
    pub(crate) fn replicated(leader: LeaderShard) -> ShardHandle {
        ShardHandle(Kind::Replicated(leader))
    }

    pub(crate) fn remote(remote: RemoteShard) -> ShardHandle {
        ShardHandle(Kind::Remote(remote))
    }

    /// A view of what is stored, for checking.
    pub fn local_view(&self) -> Result<View, MetadataError> {
        match &self.0 {
            Kind::Single(local) => local.view(Locking::Nobody),
            Kind::Replicated(leader) => leader.view(Locking::Nobody),
            Kind::Remote(_) => Err(MetadataError::Config("another node owns the shard".to_owned())),
        }
    }

    fn single(&self) -> Option<&LocalShard> {
        match &self.0 {
            Kind::Single(local) => Some(local),
            Kind::Replicated(_) | Kind::Remote(_) => None,
        }
    }

    /// Closes a single node's shard and makes its metadata store durable.
    async fn close(self) -> Result<(), MetadataError> {
        let Kind::Single(local) = self.0 else { return Ok(()) };
        local.close().await
    }
}

impl Member for ShardHandle {
    type View = AnyView<View>;

    async fn submit(&self, command: Bytes, aside: bool) -> Result<Bytes, MetadataError> {
        match &self.0 {
            Kind::Single(local) => local.submit(command, aside).await,
            Kind::Replicated(leader) => Box::pin(Member::submit(leader, command, aside)).await,
            Kind::Remote(remote) => Box::pin(remote.submit(command, aside)).await,
        }
    }

    async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
        match &self.0 {
            Kind::Single(local) => local.tell(record).await,
            Kind::Replicated(leader) => Box::pin(Member::tell(leader, record)).await,
            Kind::Remote(remote) => Box::pin(remote.tell(record)).await,
        }
    }

    fn view(&self, locking: Locking) -> Result<AnyView<View>, MetadataError> {
        match &self.0 {
            Kind::Single(local) => local.view(locking).map(AnyView::Here),
            Kind::Replicated(leader) => leader.view(locking).map(AnyView::Here),
            Kind::Remote(remote) => remote.view(locking).map(AnyView::There),
        }
    }

    async fn under_way(&self) -> Result<UnderWay, MetadataError> {
        match &self.0 {
            Kind::Single(local) => local.under_way().await,
            Kind::Replicated(leader) => leader.under_way().await,
            Kind::Remote(remote) => Box::pin(remote.under_way()).await,
        }
    }

    async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
        match &self.0 {
            Kind::Single(local) => local.ended(tx).await,
            Kind::Replicated(leader) => leader.ended(tx).await,
            Kind::Remote(remote) => Box::pin(remote.ended(tx)).await,
        }
    }

    fn cluster_version(&self) -> Option<u32> {
        Some(match &self.0 {
            // A shard that could not be reopened accepts nothing.
            Kind::Single(local) => local.current().map_or(0, |shard| shard.cluster_version()),
            Kind::Replicated(leader) => leader.cluster_version(),
            // Its owner raises it.
            Kind::Remote(_) => return None,
        })
    }

    async fn raise_cluster_version(&self, version: u32) -> Result<(), MetadataError> {
        match &self.0 {
            Kind::Single(local) => {
                let _in_flight = local.0.commands.read().await;
                local.current()?.raise_cluster_version(version).await
            }
            Kind::Replicated(leader) => leader.raise_cluster_version(version).await,
            Kind::Remote(_) => Err(MetadataError::Config("another node owns the shard".to_owned())),
        }
    }
}

/// A shard in this process that can be reopened while it is in use.
#[derive(Clone)]
pub(crate) struct LocalShard(Arc<Inner>);

struct Inner {
    /// Held by commands in flight, so that a change of replicas interrupts none.
    commands: Arc<AsyncRwLock<()>>,
    /// The lock on `commands`, while a [`Pause`] holds it.
    paused: Mutex<Weak<OwnedRwLockWriteGuard<()>>>,
    /// The shard, or the reason why reopening it failed.
    shard: RwLock<Result<Arc<Shard>, String>>,
    /// For the watchdog, which must not wait for `shard` during a reopening.
    latest: Mutex<Latest>,
    platform: Arc<dyn Platform>,
}

/// The shard that was opened last.
struct Latest {
    shard: Weak<Shard>,
    status: watch::Receiver<ReplicaStatus>,
    /// See [`withdraw`].
    withdrawn: BTreeSet<u128>,
}

/// Holds back the commands of all shards until it is dropped. Reads go on, and the shards can be reopened.
pub(crate) struct Pause {
    _locks: Vec<Arc<OwnedRwLockWriteGuard<()>>>,
}

impl Inner {
    /// Closes `old` and opens its successor. Also returns the reason why `joint` could not be opened.
    async fn replace(
        &self,
        old: Result<Arc<Shard>, String>,
        config: ShardConfig,
        joint: Option<ShardConfig>,
    ) -> (Result<Arc<Shard>, String>, Result<(), String>) {
        if let Ok(shard) = old
            && let Err(error) = shard.close().await
        {
            tracing::warn!(%error, "shard did not close cleanly; its log holds all changes");
        }
        let mut outcome = Ok(());
        if let Some(joint) = joint {
            match self.open_again(joint, true).await {
                Ok(shard) => return (Ok(shard), outcome),
                Err(error) => outcome = Err(error.to_string()),
            }
        }
        (self.open_again(config, false).await.map_err(|error| error.to_string()), outcome)
    }

    /// Whether any replica of `config` is withdrawn.
    fn has_withdrawn(&self, config: &ShardConfig) -> bool {
        let latest = self.latest.lock();
        config.stores.iter().any(|store| latest.withdrawn.contains(&store.incarnation))
            || config.log_replicas.iter().any(|log| latest.withdrawn.contains(&log.incarnation))
    }

    /// Opens a shard that has just been closed. An attempt fails if its primary store does, so each store gets one.
    async fn open_again(&self, mut config: ShardConfig, is_joint: bool) -> Result<Arc<Shard>, MetadataError> {
        // A joint configuration is given up instead, because its new log replicas must be unused.
        let mut attempts = if is_joint { 1 } else { config.stores.len() };
        loop {
            let (withdrawn, log_count) = (self.latest.lock().withdrawn.clone(), config.log_replicas.len());
            config.stores.retain(|store| !withdrawn.contains(&store.incarnation));
            config.log_replicas.retain(|log| !withdrawn.contains(&log.incarnation));
            if is_joint && config.log_replicas.len() < log_count {
                return Err(MetadataError::Stopped("the drive of a log replica hangs or is full".to_owned()));
            }
            // A slow log may still have writes queued. Recovery would repeat them, and drop the log for refusing.
            let barriers: Vec<_> =
                config.log_replicas.iter().map(|it| it.log.write_durably(LogWrite::default())).collect();
            let _ = tokio::time::timeout(LOG_BARRIER_TIMEOUT, join_all(barriers)).await;
            match self.platform.open_shard(config.clone(), is_joint).await {
                Ok(shard) => {
                    let (shard, mut latest) = (Arc::new(shard), self.latest.lock());
                    (latest.shard, latest.status) = (Arc::downgrade(&shard), shard.status());
                    return Ok(shard);
                }
                Err(error) if !is_joint && self.has_withdrawn(&config) => {
                    tracing::warn!(%error, "reopening a shard without a withdrawn drive");
                    continue;
                }
                Err(error) if attempts > 1 => tracing::warn!(%error, "cannot reopen a shard; trying again"),
                Err(error) => return Err(error),
            }
            attempts -= 1;
            // A store that can still be read would be the primary again, unless it comes last.
            config.stores.sort_by_key(|store| store.map.has_failed());
        }
    }
}

impl LocalShard {
    async fn open(config: ShardConfig, platform: Arc<dyn Platform>) -> Result<LocalShard, MetadataError> {
        let shard = Arc::new(platform.open_shard(config, false).await?);
        let latest =
            Latest { shard: Arc::downgrade(&shard), status: shard.status(), withdrawn: BTreeSet::new() };
        let (shard, latest) = (RwLock::new(Ok(shard)), Mutex::new(latest));
        Ok(LocalShard(Arc::new(Inner {
            commands: Arc::default(),
            paused: Mutex::default(),
            latest,
            shard,
            platform,
        })))
    }

    /// Waits for the commands in flight, and holds back the others. During a [`Pause`] that is done already.
    async fn lock_commands(&self) -> Arc<OwnedRwLockWriteGuard<()>> {
        let paused = self.0.paused.lock().upgrade();
        match paused {
            Some(lock) => lock,
            None => Arc::new(self.0.commands.clone().write_owned().await),
        }
    }

    /// Closes the shard and opens it with `joint`, if that is given and can be opened, or else with `config`. Readers
    /// and writers wait meanwhile.
    async fn reopen(self, config: ShardConfig, joint: Option<ShardConfig>) -> Result<(), String> {
        let inner = self.0.clone();
        let _exclusive = self.lock_commands().await;
        // The shard's thread runs the continuations of answered commands, which may read the shard. Let them
        // finish before taking the write lock, or both sides deadlock.
        if let Ok(shard) = self.current() {
            shard.settle().await;
        }
        let outcome = if inner.platform.has_threads() {
            let handle = tokio::runtime::Handle::current();
            // On a thread of its own: readers may block every worker of the runtime until this is done.
            let reopening = tokio::task::spawn_blocking(move || {
                let mut shard = inner.shard.write();
                let (opened, outcome) = handle.block_on(inner.replace(shard.clone(), config, joint));
                *shard = opened;
                outcome
            });
            reopening.await.map_err(|error| error.to_string())?
        } else {
            let old = inner.shard.read().clone();
            let (opened, outcome) = inner.replace(old, config, joint).await;
            *inner.shard.write() = opened;
            outcome
        };
        self.0.shard.read().clone().and(outcome)
    }

    /// Closes the shard and makes its metadata store durable.
    async fn close(self) -> Result<(), MetadataError> {
        let _exclusive = self.0.commands.write().await;
        let closed = self.current()?.close().await;
        // Its stores would keep the drives locked for as long as any handle exists.
        *self.0.shard.write() = Err("it is closed".to_owned());
        closed
    }

    fn current(&self) -> Result<Arc<Shard>, MetadataError> {
        self.0.shard.read().clone().map_err(MetadataError::Stopped)
    }
}

impl Member for LocalShard {
    type View = View;

    async fn submit(&self, command: Bytes, aside: bool) -> Result<Bytes, MetadataError> {
        let _in_flight = self.0.commands.read().await;
        Member::submit(&*self.current()?, command, aside).await
    }

    async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
        let _in_flight = self.0.commands.read().await;
        self.current()?.tell(&record).await
    }

    fn view(&self, locking: Locking) -> Result<View, MetadataError> {
        let shard = self.current()?;
        match shard.view_as(locking) {
            // Without threads, a reader cannot wait for the reopening. No command is applied until that has ended.
            Err(MetadataError::Closed) if !self.0.platform.has_threads() => Ok(shard.last_view(locking)),
            view => view,
        }
    }

    async fn under_way(&self) -> Result<UnderWay, MetadataError> {
        Ok(self.current()?.pending_transactions().under_way())
    }

    async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
        let board = self.current()?.pending_transactions();
        board.until_ended(tx).await;
        Ok(())
    }
}

/// Opens all shards concurrently, and resolves the transactions that an earlier run left open.
pub async fn open(
    drives: &DriveSet,
    settings: &DriveSettings,
    epoch: u32,
    clock: Arc<SystemClock>,
) -> Result<Shards, Box<dyn Error>> {
    let mut opening = JoinSet::new();
    for config in drives.shard_configs()? {
        let platform = settings.platform.clone();
        opening.spawn_boxed(async move { (config.id, LocalShard::open(config, platform).await) });
    }
    let mut members = BTreeMap::new();
    while let Some(opened) = opening.join_next().await {
        let (id, shard) = opened?;
        members.insert(id, ShardHandle(Kind::Single(shard?)));
    }
    let slots = Arc::new(drives.layout.slots.clone());
    let config = ShardSetConfig { slots, members, machine: Arc::new(Namespace), executor: 1, epoch, clock };
    Ok(settings.platform.open_shard_set(config, settings.random.clone()).await?)
}

/// Pauses the commands of all shards; `None` if those in flight do not end in time.
pub(crate) async fn pause(shards: &Shards) -> Option<Pause> {
    let locals: Vec<LocalShard> = shards.members().filter_map(|(_, it)| it.single().cloned()).collect();
    let (mut locks, deadline) = (Vec::new(), tokio::time::Instant::now() + PAUSE_TIMEOUT);
    for local in locals {
        let lock = tokio::time::timeout_at(deadline, local.lock_commands()).await.ok()?;
        *local.0.paused.lock() = Arc::downgrade(&lock);
        locks.push(lock);
    }
    Some(Pause { _locks: locks })
}

/// Reopens all shards concurrently. Returns the first error after all have been tried.
pub(crate) async fn reopen(shards: &Shards, configs: Vec<ShardConfig>) -> Result<(), String> {
    reopen_joint(shards, configs, Vec::new()).await
}

/// [`reopen`] with [`Shard::open_joint`] on `joint`. A shard for which that fails serves again on its entry in `configs`.
pub(crate) async fn reopen_joint(
    shards: &Shards,
    configs: Vec<ShardConfig>,
    joint: Vec<ShardConfig>,
) -> Result<(), String> {
    let mut joint: BTreeMap<_, _> = joint.into_iter().map(|config| (config.id, config)).collect();
    let mut opening = JoinSet::new();
    for config in configs {
        if let Some(shard) = shards.members().find(|(id, _)| *id == config.id).and_then(|(_, it)| it.single())
        {
            let joint = joint.remove(&config.id);
            opening.spawn_boxed(shard.clone().reopen(config, joint));
        }
    }
    let mut result = Ok(());
    while let Some(opened) = opening.join_next().await {
        result = result.and(opened.unwrap_or_else(|error| Err(error.to_string())));
    }
    result
}

/// Closes all shards and makes their metadata stores durable.
#[env::boxed]
pub async fn close(shards: &Shards) -> Result<(), MetadataError> {
    let mut closing = JoinSet::new();
    for (_, shard) in shards.members() {
        closing.spawn_boxed(shard.clone().close());
    }
    let mut result = Ok(());
    while let Some(closed) = closing.join_next().await {
        result = result.and(closed.unwrap_or_else(|error| Err(MetadataError::Stopped(error.to_string()))));
    }
    result
}

/// The status of each shard's log and store replicas; `None` if any shard does not answer.
pub fn replica_status(shards: &Shards) -> Option<Vec<ReplicaStatus>> {
    let status = |shard: &ShardHandle| {
        let shard = shard.single()?.current().ok().filter(|shard| shard.answers())?;
        Some(shard.status().borrow().clone())
    };
    shards.members().map(|(_, shard)| status(shard)).collect()
}

/// The last known status of each shard's replicas. Unlike [`replica_status`], it does not wait for a reopening.
pub(crate) fn last_replica_status(shards: &Shards) -> Vec<ReplicaStatus> {
    let mut all = Vec::new();
    for local in shards.members().filter_map(|(_, shard)| shard.single()) {
        all.push(local.0.latest.lock().status.borrow().clone());
    }
    all
}

/// [`Shard::withdraw`] on all shards, which are also reopened without these replicas until the next call.
pub(crate) fn withdraw(shards: &Shards, incarnations: &BTreeSet<u128>) {
    for local in shards.members().filter_map(|(_, shard)| shard.single()) {
        let mut latest = local.0.latest.lock();
        latest.withdrawn.clone_from(incarnations);
        let shard = latest.shard.upgrade();
        drop(latest);
        if let Some(shard) = shard {
            shard.withdraw(incarnations);
        }
    }
}

/// Completes at the next change of [`replica_status`], or when a shard is reopened.
pub(crate) fn replica_status_changed(shards: &Shards) -> impl Future<Output = ()> + use<> {
    let mut changes = JoinSet::new();
    for (_, shard) in shards.members() {
        if let Some(Ok(shard)) = shard.single().map(LocalShard::current) {
            let mut status = shard.status();
            changes.spawn_boxed(async move { drop(status.changed().await) });
        }
    }
    async move {
        match changes.join_next().await {
            Some(_) => {}
            None => std::future::pending().await,
        }
    }
}
