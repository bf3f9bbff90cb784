//! The set of all shards, which together hold every slot.
//!
//! A [`ShardSet`] sends a command to the shard of the command's own slot. If the command needs other shards,
//! or keeps meeting locks, the set runs it as a [`crate::transaction`] (`execute`). `recover` ends abandoned
//! transactions, `views` reads across shards, and `runs` and `courier` fence the owners of other groups.

mod active;
mod courier;
mod execute;
mod pause;
mod recover;
mod runs;
mod version;
mod views;

pub use courier::{Courier, Proposal, Verdict};
pub use runs::Run;
pub(crate) use runs::RunFence;
pub use views::Views;

use crate::{Age, DigestKey, Locking, Member, MetadataError, Refused, ShardService, Tenure};
use active::Active;
use bytes::Bytes;
use env::{Clock, Random, SpawnIn};
use futures_util::future::try_join_all;
use map::{Locked, Machine};
use parking_lot::Mutex;
use placement::SlotTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;
use tokio::sync::{Notify, RwLock as AsyncRwLock};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use types::{ShardId, Slot};

/// How long a command retries on locked keys.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a checker waits for pending transactions to end.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The lock conflicts after which a command competes by age, as a transaction.
const CONFLICTS_MAX: u32 = 8;

/// The configuration of a [`ShardSet`].
pub struct ShardSetConfig<M> {
    /// Which shard holds which slot.
    pub slots: Arc<SlotTable>,
    /// All of them, open.
    pub members: BTreeMap<ShardId, M>,
    /// What commands mean, the same as in the shards.
    pub machine: Arc<dyn Machine>,
    /// The id of this executor, unique in the cluster.
    pub executor: u32,
    /// This run of the executor; higher than in all earlier runs.
    pub epoch: u32,
    /// For the age of transactions.
    pub clock: Arc<dyn Clock>,
}

/// All shards, and the executor of this process for transactions over them. Clones are handles of the same; with
/// the last one its tasks end where they are, as in a crash.
pub struct ShardSet<M> {
    inner: Arc<Inner<M>>,
    tasks: Arc<Tasks>,
}

impl<M> Clone for ShardSet<M> {
    fn clone(&self) -> Self {
        ShardSet { inner: self.inner.clone(), tasks: self.tasks.clone() }
    }
}

/// Tasks that end with the last handle.
#[derive(Default)]
struct Tasks(Mutex<JoinSet<()>>);

impl Tasks {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.0.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_boxed(task);
    }
}

/// How a command goes to the shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Course {
    /// To the shard of its own slot, which probably has all its keys.
    Home,
    /// The same, as background work: see [`crate::Shard::submit_aside`].
    Aside,
    /// As a transaction, as it is likely to need several shards.
    Across,
}

struct Inner<M> {
    slots: Arc<SlotTable>,
    members: BTreeMap<ShardId, M>,
    machine: Arc<dyn Machine>,
    clock: Arc<dyn Clock>,
    digest_key: DigestKey,
    active: Arc<Active>,
    /// Held while a transaction is anywhere between its beginning and its end. A checker's pause holds it exclusively.
    still: AsyncRwLock<()>,
    /// Wakes recovery: a transaction may have been abandoned.
    recovery: Notify,
    /// Whether recovery asks the coordinator. That it does not is a bug which tests plant.
    asks: bool,
    /// The shards of this group, whose pending transactions this executor resolves.
    own: BTreeSet<ShardId>,
    fence: Arc<RunFence>,
    /// The cluster version that all shards have.
    version: AtomicU32,
}

impl<M: Member> ShardSet<M> {
    /// Opens the set, and resolves the transactions of this executor's earlier runs.
    ///
    /// # Errors
    /// [`MetadataError`] when a shard is missing or does not answer.
    pub async fn open(config: ShardSetConfig<M>, random: &dyn Random) -> Result<ShardSet<M>, MetadataError> {
        Self::open_asking(config, random, true).await
    }

    pub(crate) async fn open_asking(
        config: ShardSetConfig<M>,
        random: &dyn Random,
        asks: bool,
    ) -> Result<ShardSet<M>, MetadataError> {
        let own = config.members.keys().copied().collect();
        Self::open_with(config, random, asks, own).await
    }

    /// [`ShardSet::open`] for the owner of the shards `own`. It contacts no other shard. What is pending in its own
    /// is resolved in the background, or before this returns if there is no other group.
    ///
    /// # Errors
    /// Those of [`ShardSet::open`].
    pub async fn open_group(
        config: ShardSetConfig<M>,
        own: BTreeSet<ShardId>,
        random: &dyn Random,
    ) -> Result<ShardSet<M>, MetadataError> {
        let set = Self::open_with(config, random, true, own).await?;
        if set.inner.owns_all() {
            recover::of_all_executors(&set.inner).await?;
        }
        Ok(set)
    }

    async fn open_with(
        config: ShardSetConfig<M>,
        random: &dyn Random,
        asks: bool,
        mut own: BTreeSet<ShardId>,
    ) -> Result<ShardSet<M>, MetadataError> {
        let ShardSetConfig { slots, members, machine, executor, epoch, clock } = config;
        if !slots.shards().iter().eq(members.keys()) {
            return Err(MetadataError::Config("not one member for each shard of the slots".to_owned()));
        }
        own.retain(|shard| members.contains_key(shard));
        let mut key = [0; 16];
        random.fill(&mut key);
        let version = AtomicU32::new(version::level(&members, &*machine).await?);
        let inner = Arc::new(Inner {
            version,
            slots,
            members,
            machine,
            clock,
            digest_key: DigestKey(key),
            active: Arc::new(Active::new(executor, epoch)),
            still: AsyncRwLock::default(),
            recovery: Notify::new(),
            asks,
            own,
            fence: Arc::default(),
        });
        if inner.owns_all() {
            recover::all(&inner).await?;
        }
        // What could not be ended is tried again.
        inner.recovery.notify_one();
        let tasks = Arc::new(Tasks::default());
        tasks.spawn(recover::run(inner.clone()));
        Ok(ShardSet { inner, tasks })
    }

    /// This executor and its epoch.
    #[must_use]
    pub fn run(&self) -> Run {
        self.inner.active.run()
    }

    /// The service through which the owners of other groups use `shard`; `None` if it is not of this group.
    #[must_use]
    pub fn service(&self, shard: ShardId, tenure: Tenure) -> Option<ShardService<M>>
    where
        M: Clone,
    {
        let member = self.inner.members.get(&shard).filter(|_| self.inner.own.contains(&shard))?;
        Some(ShardService::of_owner(member.clone(), self.inner.fence.clone(), tenure))
    }

    /// The shard of a slot.
    #[must_use]
    pub fn shard_of(&self, slot: Slot) -> ShardId {
        self.inner.slots.shard(slot)
    }

    /// The shards.
    pub fn members(&self) -> impl Iterator<Item = (ShardId, &M)> {
        self.inner.members.iter().map(|(id, member)| (*id, member))
    }

    /// Runs a command of the machine. After the reply it is durable, and every later view of any shard sees
    /// it. `slot` is the slot that stores the client's replies. Waits for locks. The command may run
    /// although the future is dropped.
    ///
    /// # Errors
    /// [`MetadataError::TooLarge`], [`MetadataError::Refused`], [`MetadataError::Busy`]: it changed nothing. All
    /// others: it may yet take effect.
    pub async fn submit(&self, slot: Slot, command: Bytes, course: Course) -> Result<Bytes, MetadataError> {
        self.submit_by(None, slot, command, course).await
    }

    /// Like [`ShardSet::submit`]. With a `courier`, the command takes effect only through that.
    ///
    /// # Errors
    /// Those of [`ShardSet::submit`].
    pub async fn submit_by(
        &self,
        courier: Option<Arc<dyn Courier>>,
        slot: Slot,
        command: Bytes,
        course: Course,
    ) -> Result<Bytes, MetadataError> {
        self.admit(&command)?;
        let shard = self.shard_of(slot);
        if course != Course::Across || self.inner.members.len() == 1 {
            self.await_resume().await;
            let member = self.inner.member(shard)?;
            let mut conflicts = 0;
            loop {
                let outcome = match &courier {
                    Some(courier) => {
                        Box::pin(self.inner.send_by(&**courier, shard, false, command.clone())).await
                    }
                    None => member.submit(command.clone(), course == Course::Aside).await,
                };
                match outcome {
                    Err(MetadataError::Refused(Refused::Locked(tx))) if conflicts < CONFLICTS_MAX => {
                        conflicts += 1;
                        Box::pin(self.unlocked(Locked { shard, holder: tx.as_u128() })).await;
                    }
                    Err(MetadataError::Refused(Refused::Elsewhere | Refused::Locked(_))) => break,
                    outcome => return outcome,
                }
            }
        }
        Box::pin(self.transact(shard, command, courier)).await
    }

    /// A view of all shards, each as it is when it is first asked; [`Views::hold`] tells whether that makes a
    /// difference.
    #[must_use]
    pub fn view(&self, locking: Locking) -> Views<M> {
        Views::new(self.inner.clone(), locking)
    }

    /// Slots in which a transaction that is prepared is about to write. What was acknowledged before this is asked
    /// is in every later view, or its slots are among these.
    ///
    /// # Errors
    /// Those of the shards.
    pub async fn held(&self) -> Result<Vec<Slot>, MetadataError> {
        Self::held_in(self.members().collect()).await
    }

    /// Like [`ShardSet::held`], in the shards of this group.
    ///
    /// # Errors
    /// Those of the shards.
    pub async fn held_own(&self) -> Result<Vec<Slot>, MetadataError> {
        Self::held_in(self.inner.own_members()).await
    }

    async fn held_in(members: Vec<(ShardId, &M)>) -> Result<Vec<Slot>, MetadataError> {
        let polls: Vec<_> = members.into_iter().map(|(_, member)| member.under_way()).collect();
        let under_way = try_join_all(polls).await?;
        let mut slots: Vec<Slot> = under_way.into_iter().flat_map(|it| it.written).collect();
        slots.sort_unstable();
        slots.dedup();
        Ok(slots)
    }

    /// Calls `open` while this executor runs no transaction and starts no command, for a checker. Transactions that
    /// are still pending after some seconds stay visible.
    ///
    /// # Errors
    /// Those of the shards, and of `open`.
    pub async fn still<T>(
        &self,
        open: impl Fn() -> Result<T, MetadataError> + Send,
    ) -> Result<T, MetadataError> {
        let deadline = Instant::now() + QUIESCE_TIMEOUT;
        loop {
            // A waiter blocks new transactions, which must not wait long for a slow one.
            let none = timeout(QUIESCE_TIMEOUT / 20, self.inner.still.write()).await;
            let is_late = Instant::now() > deadline;
            if none.is_ok() || is_late {
                let mut left = false;
                for member in self.inner.members.values() {
                    left |= !member.under_way().await?.is_empty();
                }
                if !left || is_late {
                    return open();
                }
            }
            drop(none);
            self.inner.recovery.notify_one();
            tokio::time::sleep(QUIESCE_TIMEOUT / 100).await;
        }
    }

    /// Waits a bounded time for a transaction to release its locks in a shard. The caller must check again.
    pub async fn unlocked(&self, locked: Locked) {
        self.inner.unlocked(locked).await;
    }

    /// Waits a bounded time for all current locks to be released, and returns whether they were. Then every
    /// earlier acknowledged command is visible, also in views that ignore locks.
    pub async fn settled(&self) -> bool {
        self.settled_in(self.members().collect()).await
    }

    /// Like [`ShardSet::settled`], in the shards of this group.
    pub async fn settled_own(&self) -> bool {
        self.settled_in(self.inner.own_members()).await
    }

    async fn settled_in(&self, members: Vec<(ShardId, &M)>) -> bool {
        let mut is_settled = true;
        for (shard, member) in members {
            let Ok(under_way) = member.under_way().await else { return false };
            for (tx, _) in under_way.prepared {
                is_settled &= self.inner.unlocked(Locked { shard, holder: tx.as_u128() }).await;
            }
        }
        is_settled
    }

    /// Ends its tasks where they are, as a crash would.
    pub fn end(&self) {
        self.tasks.0.lock().abort_all();
    }

    /// Waits until all transactions of this executor have come to an end; there must be no new ones.
    pub async fn finish(&self) {
        let _none = self.inner.still.write().await;
    }
}

impl<M: Member> Inner<M> {
    fn member(&self, shard: ShardId) -> Result<&M, MetadataError> {
        let missing = || MetadataError::Config(format!("there is no shard {}", shard.0));
        self.members.get(&shard).ok_or_else(missing)
    }

    fn owns_all(&self) -> bool {
        self.own.len() == self.members.len()
    }

    fn own_members(&self) -> Vec<(ShardId, &M)> {
        self.own.iter().filter_map(|shard| Some((*shard, self.members.get(shard)?))).collect()
    }

    /// The age of an operation that begins now.
    fn age(&self) -> Age {
        let now = self.clock.now();
        let born = u64::try_from(now.seconds).unwrap_or(0).saturating_mul(1_000_000);
        let (executor, number) = self.active.operation();
        Age { born: born.saturating_add(u64::from(now.nanoseconds / 1000)), executor, number }
    }

    /// Returns whether the lock was released.
    async fn unlocked(&self, locked: Locked) -> bool {
        /// A lock that is held for longer may be abandoned.
        const LOCK_WAIT: Duration = Duration::from_millis(500);
        let tx = crate::TxId::from_u128(locked.holder);
        let Ok(member) = self.member(locked.shard) else { return false };
        match timeout(LOCK_WAIT, member.ended(tx)).await {
            Ok(Ok(())) => return true,
            Ok(Err(_)) => tokio::time::sleep(LOCK_WAIT / 10).await,
            Err(_) => self.recovery.notify_one(),
        }
        false
    }
}
