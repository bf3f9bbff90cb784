//! For simulations: an in-memory shard, and planted bugs that the tests must find.

pub use crate::remote::delayed::far_away;

use crate::host::{Host, OfMachine, Unlocked, write};
use crate::{
    Answer, Command, Locking, Member, MetadataError, Pending, PendingTransactions, Record, ReplicaSet,
    ReplicaSetConfig, Shard, ShardConfig, ShardSet, ShardSetConfig, ShardView, TxId, UnderWay,
};
use bytes::Bytes;
use env::{Clock, Random};
use map::{Machine, MapError, MemoryMap, OrderedMap, Overlay, Visit, WriteSet};
use parking_lot::Mutex;
use placement::SlotTable;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use types::ShardId;

/// A shard whose commands take effect at once, and whose map is in memory. Clones are handles of the same.
#[derive(Clone)]
pub struct MemoryShard(Arc<Inner>);

struct Inner {
    id: ShardId,
    slots: Arc<SlotTable>,
    machine: Arc<dyn Machine>,
    state: Mutex<(Host, Arc<MemoryMap>)>,
    pending_transactions: Arc<PendingTransactions>,
    reads: Arc<AtomicU64>,
}

impl MemoryShard {
    /// An empty shard.
    ///
    /// # Errors
    /// None that could be: an empty map can be read.
    pub fn new(
        id: ShardId,
        slots: Arc<SlotTable>,
        machine: Arc<dyn Machine>,
    ) -> Result<MemoryShard, MetadataError> {
        MemoryShard::over(id, slots, machine, Arc::default())
    }

    /// A shard over what [`MemoryShard::stored`] gave.
    ///
    /// # Errors
    /// When the store has what cannot be.
    pub fn over(
        id: ShardId,
        slots: Arc<SlotTable>,
        machine: Arc<dyn Machine>,
        stored: Arc<MemoryMap>,
    ) -> Result<MemoryShard, MetadataError> {
        let host = Host::load(id, slots.clone(), machine.clone(), &*stored)?;
        let pending_transactions = Arc::new(PendingTransactions::default());
        pending_transactions.show(host.pending());
        let state = Mutex::new((host, stored));
        Ok(MemoryShard(Arc::new(Inner {
            id,
            slots,
            machine,
            state,
            pending_transactions,
            reads: Arc::default(),
        })))
    }

    /// The raw store, including the host's keys.
    #[must_use]
    pub fn stored(&self) -> Arc<MemoryMap> {
        self.0.state.lock().1.clone()
    }

    /// The records that its views have read. A lookup that finds nothing counts as one.
    #[must_use]
    pub fn reads(&self) -> u64 {
        self.0.reads.load(Ordering::Relaxed)
    }

    /// As after a crash: what is not in the store is forgotten.
    ///
    /// # Errors
    /// When the store has what cannot be.
    pub fn restart(&self) -> Result<(), MetadataError> {
        let (host, map) = &mut *self.0.state.lock();
        let again = Host::load(self.0.id, self.0.slots.clone(), self.0.machine.clone(), &**map)?;
        if again.pending() != host.pending() {
            return Err(MetadataError::Damaged("the host knows what is not in its map".to_owned()));
        }
        *host = again;
        self.0.pending_transactions.show(host.pending());
        Ok(())
    }

    /// Applies one command of the log.
    ///
    /// # Errors
    /// Those of a shard.
    pub fn apply(&self, command: &Command) -> Result<Bytes, MetadataError> {
        let (host, map) = &mut *self.0.state.lock();
        let mut changes = WriteSet::default();
        let below = map.clone();
        let outcome = match host.apply(&mut Overlay::new(&*below, &mut changes), command) {
            Ok(outcome) => outcome,
            Err(error) => return host.refusal(command, &error).ok_or(MetadataError::Map(error)),
        };
        drop(below);
        let map = Arc::make_mut(map);
        for (key, change) in changes.iter() {
            write(map, key, change.clone());
        }
        self.0.pending_transactions.show(host.pending());
        Ok(outcome?)
    }

    /// Plants damage: sets a key of [the raw store](MemoryShard::stored) without a command.
    pub fn overwrite(&self, key: &[u8], value: Bytes) {
        let (_, map) = &mut *self.0.state.lock();
        let map: &mut MemoryMap = Arc::make_mut(map);
        write(map, key, Some(value));
    }

    /// The live table of its pending transactions.
    #[must_use]
    pub fn pending_transactions(&self) -> Arc<PendingTransactions> {
        self.0.pending_transactions.clone()
    }

    /// A table in which released locks stay visible for `by`, as they do to a slow reader. A task on the
    /// current runtime updates it until it is dropped.
    #[must_use]
    pub fn board_of_the_late(&self, by: Duration) -> Arc<PendingTransactions> {
        let (pending_transactions, late) =
            (self.0.pending_transactions.clone(), Arc::new(PendingTransactions::default()));
        let shown = Arc::downgrade(&late);
        env::spawn(async move {
            let mut known = Arc::<Pending>::default();
            let mut leaving: Vec<(Instant, TxId)> = Vec::new();
            while let Some(shown) = shown.upgrade() {
                let now = pending_transactions.now();
                let gone = known.prepared.keys().filter(|tx| !now.prepared.contains_key(tx));
                let new = gone.filter(|tx| leaving.iter().all(|(_, known)| known != *tx));
                leaving.extend(new.map(|tx| (Instant::now() + by, *tx)).collect::<Vec<_>>());
                leaving.retain(|(until, _)| *until > Instant::now());
                let mut all = Pending::clone(&now);
                let stays = |tx: &TxId| leaving.iter().any(|(_, leaving)| leaving == tx);
                all.prepared.extend(
                    known.prepared.iter().filter(|(tx, _)| stays(tx)).map(|(tx, held)| (*tx, held.clone())),
                );
                known = Arc::new(all);
                shown.show(&known);
                drop(shown);
                let next = leaving.iter().map(|(until, _)| *until).min();
                let moved = pending_transactions.until(|pending| !std::ptr::eq(pending, &*now));
                let next = next.unwrap_or_else(|| Instant::now() + by);
                // Whichever is first.
                let _ = tokio::time::timeout_at(next, moved).await;
            }
        });
        late
    }
}

/// A view of a [`MemoryShard`].
pub struct MemoryView {
    shard: ShardId,
    map: Arc<MemoryMap>,
    pending: Arc<Pending>,
    own: Option<TxId>,
    reads: Arc<AtomicU64>,
}

impl MemoryView {
    fn count(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    fn read<T>(&self, ask: impl FnOnce(&dyn OrderedMap) -> Result<T, MapError>) -> Result<T, MapError> {
        let below = &OfMachine(&*self.map);
        ask(&Unlocked { below, pending: &self.pending, shard: self.shard, own: self.own })
    }
}

impl OrderedMap for MemoryView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.count();
        self.read(|map| map.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.read(|map| {
            map.scan(from, to, &mut |key, value| {
                self.count();
                visit(key, value)
            })
        })
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.read(|map| {
            map.scan_back(from, to, &mut |key, value| {
                self.count();
                visit(key, value)
            })
        })
    }
}

impl ShardView for MemoryView {}

impl Member for MemoryShard {
    type View = MemoryView;

    async fn submit(&self, command: Bytes, _: bool) -> Result<Bytes, MetadataError> {
        self.apply(&Command::of_machine(command))
    }

    async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
        let command = Command::of_transaction(&record);
        let command = command.ok_or(MetadataError::TooLarge(types::limits::COMMAND_BYTES_MAX + 1))?;
        Answer::decode(&self.apply(&command)?)
    }

    fn view(&self, locking: Locking) -> Result<MemoryView, MetadataError> {
        let (pending, own) = match locking {
            Locking::AllOthers(own) => (self.0.pending_transactions.now(), own),
            Locking::Nobody => (Arc::default(), None),
        };
        Ok(MemoryView { shard: self.0.id, map: self.stored(), pending, own, reads: self.0.reads.clone() })
    }

    async fn under_way(&self) -> Result<UnderWay, MetadataError> {
        Ok(self.0.pending_transactions.under_way())
    }

    async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
        self.0.pending_transactions.until_ended(tx).await;
        Ok(())
    }
}

/// [`Shard::open`] with a bug that tests must find: an entry is acknowledged with one log replica too few.
///
/// # Errors
/// Those of [`Shard::open`].
pub async fn open_acknowledging_early(config: ShardConfig) -> Result<Shard, MetadataError> {
    let needed = (config.log_count / 2).max(1);
    Shard::open_counting(config, needed).await
}

/// [`ShardSet::open`] with a bug that tests must find: what is prepared is let go of without asking what the
/// coordinator has decided.
///
/// # Errors
/// Those of [`ShardSet::open`].
pub async fn open_without_asking<M: Member>(
    config: ShardSetConfig<M>,
    random: &dyn Random,
) -> Result<ShardSet<M>, MetadataError> {
    ShardSet::open_asking(config, random, false).await
}

/// A bug in replication that the simulation must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicationBug {
    /// A leader counts a follower that it cannot reach towards the quorum.
    Quorum,
    /// The commands of a tenure that has ended are logged under the current one.
    Fencing,
    /// The leader's lease outlasts its followers' promises.
    Lease,
    /// A voter starts new groups while its promises to the old ones last.
    Regrouping,
}

/// [`ReplicaSet::open`] on a simulated clock, with or without a planted bug.
///
/// # Errors
/// Those of [`ReplicaSet::open`].
pub async fn open_replica_set(
    config: ReplicaSetConfig,
    clock: Arc<dyn Clock>,
    bug: Option<ReplicationBug>,
) -> Result<ReplicaSet, MetadataError> {
    ReplicaSet::open_on(config, clock, bug).await
}
