//! Shards and stripes in memory: the real machine over maps, and bytes in a table.

use crate::weather::{Mishap, Weather};
use bytes::Bytes;
use env::sim::SimClock;
use env::{Clock, Random, SeededRandom};
use frontend::{
    ListFrom, ListedStripe, PlacedStripe, Purpose, Room, StripeError, StripePage, Stripes, Unreferenced,
    Usage, Verified,
};
use fsck::Shards;
use map::{MapError, MemoryMap};
use metadata::sim::{MemoryShard, MemoryView};
use metadata::split::{self, Cursor, Phase, Pull, Rest, Step};
use metadata::{
    Answer, Anywhere, Locking, Member, MetadataError, Record, ShardSet, ShardSetConfig, TxId, UnderWay,
};
use namespace::Namespace;
use parking_lot::Mutex;
use placement::SlotTable;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{FsId, GroupId, ShardId, Slot, StripeId};

/// The life of a process: what is on its way when it ends has no effect any more, and gets no answer.
#[derive(Clone, Default)]
pub struct Life(Arc<AtomicBool>, Option<Arc<AtomicBool>>, Arc<AtomicBool>);

impl Life {
    /// A crash.
    pub fn end(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// A process that can crash alone, and also ends with this one.
    #[must_use]
    pub fn child(&self) -> Life {
        Life(Arc::default(), Some(self.0.clone()), self.2.clone())
    }

    /// Holds back the commands and stripe writes of this process, its parent and its children, or releases them.
    pub fn stall(&self, is_stalled: bool) {
        self.2.store(is_stalled, Ordering::Relaxed);
    }

    async fn goes_on(&self) {
        while self.2.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if self.1.iter().chain([&self.0]).any(|has_ended| has_ended.load(Ordering::Relaxed)) {
            std::future::pending::<()>().await;
        }
    }
}

/// Views that were taken earlier and are shown later: what a reader has that was stopped in between.
#[derive(Clone, Default)]
pub struct Held(Arc<Mutex<BTreeMap<ShardId, (usize, MemoryView)>>>);

impl Held {
    fn view(&self, shard: ShardId) -> Option<MemoryView> {
        let mut held = self.0.lock();
        let (before, _) = held.get_mut(&shard)?;
        match before.checked_sub(1) {
            Some(fewer) => *before = fewer,
            None => return held.remove(&shard).map(|(_, view)| view),
        }
        None
    }
}

/// A shard that answers when the weather lets it.
#[derive(Clone)]
pub struct WeatheredShard {
    id: ShardId,
    held: Held,
    shard: MemoryShard,
    weather: Weather,
    life: Life,
}

fn silence() -> MetadataError {
    MetadataError::Stopped("no answer".to_owned())
}

impl WeatheredShard {
    async fn through<T>(
        &self,
        what: impl Future<Output = Result<T, MetadataError>> + Send,
    ) -> Result<T, MetadataError> {
        self.weather.wait().await;
        self.life.goes_on().await;
        if self.weather.strikes(Mishap::Command) {
            return Err(silence());
        }
        let answer = what.await?;
        self.weather.wait().await;
        self.life.goes_on().await;
        if self.weather.strikes(Mishap::Reply) { Err(silence()) } else { Ok(answer) }
    }
}

impl Member for WeatheredShard {
    type View = MemoryView;

    async fn submit(&self, command: Bytes, aside: bool) -> Result<Bytes, MetadataError> {
        self.through(self.shard.submit(command, aside)).await
    }

    async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
        self.through(self.shard.tell(record)).await
    }

    fn view(&self, locking: Locking) -> Result<MemoryView, MetadataError> {
        if self.weather.strikes(Mishap::Look) {
            return Err(silence());
        }
        self.held.view(self.id).map_or_else(|| self.shard.view(locking), Ok)
    }

    async fn under_way(&self) -> Result<UnderWay, MetadataError> {
        self.shard.under_way().await
    }

    async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
        self.shard.ended(tx).await
    }
}

/// Shards in memory that together hold all slots; they outlive the executors that run on them.
#[derive(Clone)]
pub struct MemoryShards {
    slots: Arc<SlotTable>,
    members: BTreeMap<ShardId, MemoryShard>,
    weather: Weather,
    held: Held,
    /// Whether executors have them behind a fabric, whose delays this decides.
    far: Option<u64>,
    machine: Arc<dyn map::Machine>,
    /// The highest number of an executor so far.
    executors: Arc<AtomicU32>,
    /// Requests to shards behind a fabric, and their replies.
    far_messages: Arc<AtomicUsize>,
}

/// How long a message to a shard that is far away takes at most.
const FAR: Duration = Duration::from_micros(300);

/// The first shard that a split makes.
const FIRST_CHILD: u16 = 17;

/// A shard as executors of simulations have it.
pub type SimShard = Anywhere<WeatheredShard>;

impl MemoryShards {
    /// So many empty ones in this weather.
    ///
    /// # Errors
    /// For a number of shards that cannot be.
    pub fn new(count: u16, weather: &Weather) -> Result<MemoryShards, MetadataError> {
        MemoryShards::running(Arc::new(Namespace), count, weather)
    }

    /// Like [`Self::new`], with a machine that has a planted bug.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn running(
        machine: Arc<dyn map::Machine>,
        count: u16,
        weather: &Weather,
    ) -> Result<MemoryShards, MetadataError> {
        let slots = SlotTable::even(count).map_err(|error| MetadataError::Config(error.to_string()))?;
        let slots = Arc::new(slots);
        let shard = |id| Ok((id, MemoryShard::new(id, slots.clone(), machine.clone())?));
        let members = slots.shards().into_iter().map(shard).collect::<Result<_, MetadataError>>()?;
        let (far, executors) = (None, Arc::new(AtomicU32::new(1)));
        Ok(MemoryShards {
            slots,
            members,
            weather: weather.clone(),
            held: Held::default(),
            far,
            machine,
            executors,
            far_messages: Arc::default(),
        })
    }

    /// The round trips to shards behind a fabric so far.
    #[must_use]
    pub fn far_calls(&self) -> usize {
        self.far_messages.load(Ordering::Relaxed) / 2
    }

    /// The weather that they are in.
    #[must_use]
    pub fn weather(&self) -> &Weather {
        &self.weather
    }

    /// The same, behind a fabric in memory with delays by this seed.
    #[must_use]
    pub fn far(self, seed: u64) -> MemoryShards {
        MemoryShards { far: Some(seed), ..self }
    }

    fn seated(&self, shard: WeatheredShard, is_far: bool) -> SimShard {
        let Some(seed) = self.far.or(is_far.then_some(0)) else { return Anywhere::Here(shard) };
        let random = SeededRandom::new(seed ^ u64::from(shard.id.0) << 32);
        let messages = self.far_messages.clone();
        let wait = move || {
            messages.fetch_add(1, Ordering::Relaxed);
            FAR.mul_f64((random.next() % 1000) as f64 / 1000.0)
        };
        Anywhere::There(metadata::sim::far_away(shard, wait))
    }

    /// The next life of their executor; the former must have ended.
    ///
    /// # Errors
    /// When one does not answer.
    pub async fn open(
        &self,
        life: &Life,
        epoch: u32,
        clock: Arc<dyn Clock>,
        random: &dyn Random,
    ) -> Result<ShardSet<SimShard>, MetadataError> {
        ShardSet::open(self.config(life, (1, epoch), &|_| false, clock), random).await
    }

    /// Like [`Self::open`], for the owner of the shards `own`. With `are_others_far`, it reaches the others through a
    /// fabric.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn open_group(
        &self,
        life: &Life,
        run: (u32, u32),
        own: BTreeSet<ShardId>,
        are_others_far: bool,
        clock: Arc<dyn Clock>,
        random: &dyn Random,
    ) -> Result<ShardSet<SimShard>, MetadataError> {
        let config = self.config(life, run, &|shard| are_others_far && !own.contains(&shard), clock);
        ShardSet::open_group(config, own, random).await
    }

    fn config(
        &self,
        life: &Life,
        (executor, epoch): (u32, u32),
        is_far: &(dyn Fn(ShardId) -> bool + Sync),
        clock: Arc<dyn Clock>,
    ) -> ShardSetConfig<SimShard> {
        self.executors.fetch_max(executor, Ordering::Relaxed);
        let member = |(id, shard): (&ShardId, &MemoryShard)| {
            let (shard, weather, life) = (shard.clone(), self.weather.clone(), life.clone());
            (
                *id,
                self.seated(
                    WeatheredShard { id: *id, held: self.held.clone(), shard, weather, life },
                    is_far(*id),
                ),
            )
        };
        ShardSetConfig {
            slots: self.slots.clone(),
            members: self.members.iter().map(member).collect(),
            machine: self.machine.clone(),
            executor,
            epoch,
            clock,
        }
    }

    /// The shard of each slot.
    #[must_use]
    pub fn slots(&self) -> &SlotTable {
        &self.slots
    }

    /// Splits each of sixteen shards in two, by the commands that a cluster logs. All executors must have ended;
    /// their transactions are first resolved in `epoch`.
    ///
    /// # Errors
    /// When a shard does not answer, or a split does not complete.
    pub async fn split_all(&mut self, epoch: u32, clock: Arc<dyn Clock>) -> Result<(), MetadataError> {
        let (life, random) = (Life::default(), SeededRandom::new(0));
        for executor in 1..=self.executors.load(Ordering::Relaxed) {
            drop(
                ShardSet::open(self.config(&life, (executor, epoch), &|_| false, clock.clone()), &random)
                    .await?,
            );
        }
        life.end();
        let stuck = || MetadataError::Damaged("a split does not complete".to_owned());
        for (id, parent) in self.members.clone() {
            let (at, (_, last)) = self.slots.middle_of(id).zip(self.slots.run_of(id)).ok_or_else(stuck)?;
            let child_id = ShardId(FIRST_CHILD + id.0);
            Arc::make_mut(&mut self.slots).split(at, child_id);
            let child = MemoryShard::new(child_id, self.slots.clone(), self.machine.clone())?;
            parent.apply(&Step::Begin { attempt: 1, at }.command())?;
            parent.apply(&Step::Cut(Slot(at.0 - 1)).command())?;
            let (mut pull, mut rest) = (Pull { at, attempt: None, cursor: Cursor::default() }, Rest::More);
            while rest != Rest::Complete {
                let page = pull.page(&*self.machine, &*parent.stored())?;
                let page = page.filter(|page| page.rest != Rest::CaughtUp).ok_or_else(stuck)?;
                (pull.cursor, rest) = (page.next.clone(), page.rest);
                child.apply(&Step::Import(at, last, page).command())?;
            }
            while split::State::read(&*parent.stored())?.is_some_and(|state| state.phase != Phase::Whole) {
                parent.apply(&Step::Purge.command())?;
            }
            self.members.insert(child_id, child);
        }
        Ok(())
    }

    /// What recovery would make of them now; they stay as they are.
    ///
    /// # Errors
    /// When recovery fails, or leaves anything of a transaction.
    pub async fn recovered(&self) -> Result<Shards<MemoryMap>, MetadataError> {
        let copy = |(id, shard): (&ShardId, &MemoryShard)| {
            let copy = MemoryShard::over(*id, self.slots.clone(), self.machine.clone(), shard.stored())?;
            Ok((*id, copy))
        };
        let members = self.members.iter().map(copy).collect::<Result<BTreeMap<_, _>, MetadataError>>()?;
        let (weather, held) = (Weather::default(), Held::default());
        let copies = MemoryShards { members, weather, held, far: None, ..self.clone() };
        let random = SeededRandom::new(0);
        for executor in 1..=self.executors.load(Ordering::Relaxed) {
            let (life, clock) = (Life::default(), Arc::new(SimClock::new()));
            drop(
                ShardSet::open(copies.config(&life, (executor, u32::MAX), &|_| false, clock), &random)
                    .await?,
            );
        }
        for shard in copies.members.values() {
            if !shard.pending_transactions().now().is_empty() {
                return Err(MetadataError::Damaged("recovery has left a transaction".to_owned()));
            }
        }
        Ok(copies.as_they_are()?)
    }

    /// The shards' maps as they are stored now.
    ///
    /// # Errors
    /// None that could be: there is one for each shard.
    pub fn as_they_are(&self) -> Result<Shards<MemoryMap>, MapError> {
        let stored = |(id, shard): (&ShardId, &MemoryShard)| (*id, MemoryMap::clone(&shard.stored()));
        Shards::new(SlotTable::clone(&self.slots), self.members.iter().map(stored).collect())
    }

    /// Views of all as they are now, for [`MemoryShards::show_again`].
    ///
    /// # Errors
    /// None that could be.
    pub fn views(&self) -> Result<BTreeMap<ShardId, MemoryView>, MetadataError> {
        let view = |(id, shard): (&ShardId, &MemoryShard)| Ok((*id, shard.view(Locking::AllOthers(None))?));
        self.members.iter().map(view).collect()
    }

    /// Gives an earlier view to the one who asks each of these shards after so many others.
    pub fn show_again(&self, views: BTreeMap<ShardId, MemoryView>, after: usize) {
        *self.held.0.lock() = views.into_iter().map(|(shard, view)| (shard, (after, view))).collect();
    }

    /// One of them.
    #[must_use]
    pub fn member(&self, shard: ShardId) -> Option<&MemoryShard> {
        self.members.get(&shard)
    }
}

#[derive(Default)]
struct Table {
    stripes: BTreeMap<StripeId, Bytes>,
    used: u64,
    /// As on a drive.
    stored: u64,
    /// Those with a chunk that has to be made good.
    hurt: BTreeSet<StripeId>,
    /// Those that cannot be read now.
    away: BTreeSet<StripeId>,
    /// How many were not there when all their chunks were looked at.
    missed: u64,
    /// How long each read takes, and the bytes that were read.
    read_time: Duration,
    read_bytes: u64,
}

/// What a stripe of so many bytes takes: whole blocks and a header.
fn stored(length: usize) -> u64 {
    ((length.div_ceil(BLOCK_BYTES) + 1) * BLOCK_BYTES) as u64
}

impl Table {
    /// False, and nothing changes, when it is there already.
    fn insert(&mut self, stripe: StripeId, data: Bytes) -> bool {
        if self.stripes.contains_key(&stripe) {
            return false;
        }
        self.used += data.len() as u64;
        self.stored += stored(data.len());
        self.stripes.insert(stripe, data);
        true
    }

    fn remove(&mut self, stripe: StripeId) {
        self.hurt.remove(&stripe);
        if let Some(data) = self.stripes.remove(&stripe) {
            self.used -= data.len() as u64;
            self.stored -= stored(data.len());
        }
    }
}

/// Stripes in a table, small so that tests make many.
#[derive(Clone)]
pub struct MemoryStripes {
    stripes: Arc<Mutex<Table>>,
    bytes_max: usize,
    bytes_full: usize,
    narrow: Arc<AtomicUsize>,
    total: u64,
    held_back: u64,
    room: Arc<Mutex<Room>>,
    weather: Weather,
    life: Life,
}

impl MemoryStripes {
    /// With stripes of at most `bytes_max` bytes. From now on a [wrong free](crate::frees) fails the program.
    #[must_use]
    pub fn new(bytes_max: usize) -> MemoryStripes {
        crate::frees::watch();
        let narrow = Arc::new(AtomicUsize::new(bytes_max));
        MemoryStripes {
            stripes: Arc::default(),
            bytes_max,
            bytes_full: BLOCK_BYTES.min(bytes_max),
            narrow,
            total: 1 << 40,
            held_back: 0,
            room: Arc::new(Mutex::new(Room::Ample)),
            weather: Weather::default(),
            life: Life::default(),
        }
    }

    /// The same stripes as one life has them.
    #[must_use]
    pub fn in_life(&self, life: &Life) -> MemoryStripes {
        MemoryStripes { life: life.clone(), ..self.clone() }
    }

    /// The same in this weather.
    #[must_use]
    pub fn in_weather(self, weather: &Weather) -> MemoryStripes {
        MemoryStripes { weather: weather.clone(), ..self }
    }

    /// The same with room for so many bytes.
    #[must_use]
    pub fn of_size(self, total: u64) -> MemoryStripes {
        MemoryStripes { total, ..self }
    }

    /// The same, holding back so much of it.
    #[must_use]
    pub fn holding_back(self, held_back: u64) -> MemoryStripes {
        MemoryStripes { held_back, ..self }
    }

    /// The same, with stripes of so many bytes worth while.
    #[must_use]
    pub fn worth_from(self, bytes_full: usize) -> MemoryStripes {
        MemoryStripes { bytes_full, ..self }
    }

    /// Puts a stripe there that nobody has asked for.
    pub fn plant(&self, stripe: StripeId, data: Bytes) {
        self.stripes.lock().insert(stripe, data);
    }

    /// From now on each read takes this long, however many there are at once.
    pub fn set_read_time(&self, time: Duration) {
        self.stripes.lock().read_time = time;
    }

    /// The bytes that have been read.
    #[must_use]
    pub fn read_bytes(&self) -> u64 {
        self.stripes.lock().read_bytes
    }

    /// Loses a stripe.
    pub fn lose(&self, stripe: StripeId) {
        self.stripes.lock().remove(stripe);
    }

    /// Damages a stripe in a way that can be made good.
    pub fn hurt(&self, stripe: StripeId) {
        self.stripes.lock().hurt.insert(stripe);
    }

    /// From now on the stripe cannot be read.
    pub fn keep_away(&self, stripe: StripeId) {
        self.stripes.lock().away.insert(stripe);
    }

    /// All can be read again.
    pub fn all_are_back(&self) {
        self.stripes.lock().away.clear();
    }

    /// Stripes that are damaged.
    #[must_use]
    pub fn hurt_count(&self) -> usize {
        self.stripes.lock().hurt.len()
    }

    /// How many were not there when all their chunks were looked at: real drives count their chunks as damaged.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.stripes.lock().missed
    }

    /// From now on drives have so much room for metadata.
    pub fn set_room(&self, room: Room) {
        *self.room.lock() = room;
    }

    /// From now on takes no longer stripes than this, as when drives are away.
    pub fn narrow(&self, bytes_max: usize) {
        self.narrow.store(bytes_max, Ordering::Relaxed);
    }

    /// The stripes that exist, with their lengths.
    #[must_use]
    pub fn ids(&self) -> BTreeMap<StripeId, usize> {
        self.stripes.lock().stripes.iter().map(|(id, data)| (*id, data.len())).collect()
    }

    /// Number of stripes that exist.
    #[must_use]
    pub fn count(&self) -> usize {
        self.stripes.lock().stripes.len()
    }
}

#[env::boxed]
impl Stripes for MemoryStripes {
    fn stripe_bytes_max(&self) -> usize {
        self.bytes_max
    }

    fn stripe_bytes_full(&self) -> usize {
        self.bytes_full
    }

    fn stored_bytes(&self, bytes: u64) -> u64 {
        let longest = self.bytes_max as u64;
        let rest = (bytes % longest) as usize;
        bytes / longest * stored(self.bytes_max) + if rest == 0 { 0 } else { stored(rest) }
    }

    async fn write(
        &self,
        purpose: Purpose,
        _: FsId,
        stripe: StripeId,
        data: Bytes,
    ) -> Result<PlacedStripe, StripeError> {
        let length = u32::try_from(data.len()).map_err(|_| StripeError::Failed("too long".into()))?;
        let bytes_max = self.narrow.load(Ordering::Relaxed);
        if data.len() > bytes_max {
            return Err(StripeError::Narrow { bytes_max });
        }
        self.weather.wait().await;
        self.life.goes_on().await;
        if self.weather.strikes(Mishap::Write) {
            return Err(StripeError::Failed("a drive does not answer".into()));
        }
        let mut table = self.stripes.lock();
        let kept = match purpose {
            Purpose::Ordinary => self.held_back,
            Purpose::Promised => self.held_back / 2,
            Purpose::Essential => 0,
        };
        if table.stored + stored(data.len()) + kept > self.total {
            return Err(StripeError::NoSpace);
        }
        if !table.insert(stripe, data) {
            return Err(StripeError::Failed("a stripe is written once".into()));
        }
        Ok(PlacedStripe { stripe, group: GroupId(0), data_chunks: 1, parity_chunks: 0, cells: 1, length })
    }

    async fn read(&self, place: PlacedStripe, range: Range<u32>) -> Result<Bytes, StripeError> {
        self.weather.wait().await;
        let time = self.stripes.lock().read_time;
        if !time.is_zero() {
            tokio::time::sleep(time).await;
        }
        let mut table = self.stripes.lock();
        table.read_bytes += range.len() as u64;
        let data = table.stripes.get(&place.stripe).ok_or(StripeError::Gone(place.stripe))?;
        if table.away.contains(&place.stripe) {
            return Err(StripeError::Failed("drives are away".into()));
        }
        Ok(data.slice(range.start as usize..range.end as usize))
    }

    async fn verify(&self, place: PlacedStripe) -> Result<Verified, StripeError> {
        self.weather.wait().await;
        self.life.goes_on().await;
        let mut table = self.stripes.lock();
        if !table.stripes.contains_key(&place.stripe) {
            table.missed += 1;
            return Err(StripeError::Gone(place.stripe));
        }
        if table.away.contains(&place.stripe) {
            return Ok(Verified { whole: 0, repaired: 0, away: 1 });
        }
        let repaired = u8::from(table.hurt.remove(&place.stripe));
        Ok(Verified { whole: 1 - repaired, repaired, away: 0 })
    }

    async fn free(&self, proofs: &[Unreferenced]) -> Vec<Result<(), StripeError>> {
        self.weather.wait().await;
        self.life.goes_on().await;
        let mut stripes = self.stripes.lock();
        let mut free = |proof: &Unreferenced| {
            if self.weather.strikes(Mishap::Free) {
                return Err(StripeError::Failed("a drive does not answer".into()));
            }
            stripes.remove(proof.place().stripe);
            Ok(())
        };
        proofs.iter().map(&mut free).collect()
    }

    async fn list(&self, from: Option<ListFrom>, limit: usize) -> Result<StripePage, StripeError> {
        self.weather.wait().await;
        if self.weather.strikes(Mishap::List) {
            return Err(StripeError::Failed("a drive does not answer".into()));
        }
        let table = self.stripes.lock();
        let mut all = table.stripes.range(from.map_or(StripeId(0), |from| from.stripe)..);
        let listed = |(&stripe, data): (&StripeId, &Bytes)| ListedStripe {
            place: PlacedStripe {
                stripe,
                group: GroupId(0),
                data_chunks: 1,
                parity_chunks: 0,
                cells: 1,
                // The table only holds what `write` let in.
                length: data.len() as u32,
            },
            present: 1,
            strays: 0,
        };
        let stripes = all.by_ref().take(limit).map(listed).collect();
        let next = all.next().map(|(&stripe, _)| ListFrom { group: GroupId(0), stripe });
        Ok(StripePage { stripes, next })
    }

    fn usage(&self) -> Usage {
        let (used, stored) = {
            let table = self.stripes.lock();
            (table.used, table.stored)
        };
        let left = |used: u64| self.total.saturating_sub(used);
        let (unused, held_back) = (left(stored), self.held_back);
        Usage {
            total: self.total,
            free: left(used),
            room: unused.saturating_sub(held_back),
            unused,
            held_back,
        }
    }

    fn metadata_room(&self) -> Room {
        *self.room.lock()
    }

    async fn look_at_usage(&self) {
        self.weather.wait().await;
    }
}
