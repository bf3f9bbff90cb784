//! Every persistence point: the power is cut at each write and sync of every history of one and of two operations,
//! from every kind of start, and of random longer ones, with every choice of unsynced writes that may be left.

use super::crash::{Model, Step, blocks_of};
use super::*;
use crate::histories::{self, Told, Tried};
use env::sim::{DiskFate, DiskImage};
use std::collections::BTreeMap;

/// Everything that makes the store write. Numbers pick a chunk among those that are there.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Op {
    /// A new chunk, and what for.
    Write(Purpose),
    /// A chunk that is there, as if the answer had been lost.
    Again(u64),
    Replace(u64),
    Free(u64),
    FreeAll,
    FreeUnknown,
    Fence,
    /// Two chunks and a free that are on their way at once.
    Together(u64),
    Reopen,
}

const OPS: [Op; 11] = [
    Op::Write(Purpose::Ordinary),
    Op::Write(Purpose::Promised),
    Op::Write(Purpose::Essential),
    Op::Again(0),
    Op::Replace(0),
    Op::Free(0),
    Op::FreeAll,
    Op::FreeUnknown,
    Op::Fence,
    Op::Together(1),
    Op::Reopen,
];

/// Where a history begins.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Start {
    Empty,
    Holding,
    /// As [`Start::Holding`], closed as it should be.
    Closed,
    /// The power went: the index names a chunk whose data were lost.
    Torn,
    /// Ordinary writes find no space.
    Full,
    /// No free run has more than two units, so most chunks are split.
    Perforated,
    /// After the next batch a checkpoint begins.
    Filling,
    /// One chunk of two is copied into the journal's other half.
    Copying,
    /// The next batch begins the other half.
    Turning,
}

const STARTS: [Start; 9] = [
    Start::Empty,
    Start::Holding,
    Start::Closed,
    Start::Torn,
    Start::Full,
    Start::Perforated,
    Start::Filling,
    Start::Copying,
    Start::Turning,
];

/// Pages of the journal's half that leave just enough room for a checkpoint.
const FILLED: u64 = 38;

/// The writer that is fenced; chunks are written by another.
const FENCED: u64 = 2;

#[derive(Clone, Copy)]
enum Effect {
    Put(u64, usize),
    Free(u64),
    Fence(u64),
}

/// An effect, and the persistence points before it began and before it was acknowledged.
#[derive(Clone, Copy)]
struct Event {
    effect: Effect,
    begun: u64,
    done: Option<u64>,
}

/// What was asked of a device, and when it was answered.
#[derive(Clone, Default)]
struct History {
    events: Vec<Event>,
    live: BTreeMap<u64, usize>,
    next: u64,
    epoch: u64,
}

impl History {
    fn begin(&mut self, disk: &SimDisk, effect: Effect) -> usize {
        self.events.push(Event { effect, begun: disk.operations(), done: None });
        self.events.len() - 1
    }

    fn done(&mut self, disk: &SimDisk, event: usize) {
        self.events[event].done = Some(disk.operations());
        match self.events[event].effect {
            Effect::Put(stripe, blocks) => drop(self.live.insert(stripe, blocks)),
            Effect::Free(stripe) => drop(self.live.remove(&stripe)),
            Effect::Fence(_) => {}
        }
    }

    /// All that was acknowledged so far was so before what comes next.
    fn settle(&mut self) {
        self.events.iter_mut().for_each(|event| (event.begun, event.done) = (0, Some(0)));
    }

    fn pick(&self, n: u64) -> Option<(u64, usize)> {
        let count = self.live.len() as u64;
        let at = n.checked_rem(count)?;
        self.live.iter().nth(at as usize).map(|(&stripe, &blocks)| (stripe, blocks))
    }

    fn new_stripe(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    async fn write(&mut self, disk: &SimDisk, store: &ChunkStore, blocks: usize, purpose: Purpose) -> bool {
        let stripe = self.new_stripe();
        let event = self.begin(disk, Effect::Put(stripe, blocks));
        let chunk = request(key(stripe), content(stripe, 0, blocks));
        match store.write(WriteChunk { purpose, ..chunk }).await {
            Ok(()) => self.done(disk, event),
            Err(DriveError::NoSpace) => {
                self.events.remove(event);
                return false;
            }
            Err(error) => panic!("{error}"),
        }
        true
    }

    async fn free(&mut self, disk: &SimDisk, store: &ChunkStore, stripes: &[u64]) {
        let events: Vec<usize> = stripes.iter().map(|&s| self.begin(disk, Effect::Free(s))).collect();
        store.free(stripes.iter().copied().map(key).collect(), WRITER).await.unwrap();
        events.into_iter().for_each(|event| self.done(disk, event));
    }

    async fn fence(&mut self, disk: &SimDisk, store: &ChunkStore) {
        self.epoch += 1;
        let event = self.begin(disk, Effect::Fence(self.epoch));
        store.fence(Writer { id: FENCED, epoch: self.epoch }).await.unwrap();
        self.done(disk, event);
    }

    async fn together(&mut self, disk: &SimDisk, store: &ChunkStore, n: u64) {
        let (one, two) = (self.new_stripe(), self.new_stripe());
        let old = self.pick(n).map(|(stripe, _)| stripe);
        let put = |stripe| (Effect::Put(stripe, blocks_of(stripe)), stripe);
        let mut begun = Vec::new();
        for (effect, stripe) in [put(one), put(two)].into_iter().chain(old.map(|s| (Effect::Free(s), s))) {
            begun.push((self.begin(disk, effect), stripe));
        }
        let write = async |stripe| {
            let chunk = request(key(stripe), content(stripe, 0, blocks_of(stripe)));
            let done = store.write(chunk).await;
            (done.is_ok(), disk.operations())
        };
        let free = async {
            match old {
                Some(stripe) => (store.free(vec![key(stripe)], WRITER).await.is_ok(), disk.operations()),
                None => (false, 0),
            }
        };
        let ((one, at_one), (two, at_two), (free, at_free)) = tokio::join!(write(one), write(two), free);
        for ((event, _), (done, at)) in begun.into_iter().zip([(one, at_one), (two, at_two), (free, at_free)])
        {
            if done {
                self.done(disk, event);
                self.events[event].done = Some(at);
            }
        }
    }

    async fn step(&mut self, disk: &SimDisk, store: ChunkStore, op: Op) -> ChunkStore {
        match op {
            Op::Write(purpose) => drop(self.write(disk, &store, blocks_of(self.next), purpose).await),
            Op::Again(n) | Op::Replace(n) => {
                if let Some((stripe, blocks)) = self.pick(n) {
                    let chunk = request(key(stripe), content(stripe, 0, blocks));
                    let replace = matches!(op, Op::Replace(_));
                    let done = store.write(WriteChunk { replace, ..chunk }).await;
                    assert!(done.is_ok() || replace && done == Err(DriveError::NoSpace), "{done:?}");
                }
            }
            Op::Free(n) => {
                let picked = self.pick(n).map(|(stripe, _)| stripe);
                self.free(disk, &store, picked.as_slice()).await;
            }
            Op::FreeAll => {
                let all: Vec<u64> = self.live.keys().copied().collect();
                self.free(disk, &store, &all).await;
            }
            Op::FreeUnknown => store.free(vec![key(1 << 40)], WRITER).await.unwrap(),
            Op::Fence => self.fence(disk, &store).await,
            Op::Together(n) => self.together(disk, &store, n).await,
            Op::Reopen => {
                store.close().await;
                return reopened(disk).await;
            }
        }
        store
    }

    /// What must and may be there after a power cut at a point.
    fn at(&self, point: u64) -> (Model, u64) {
        let mut model = Model::default();
        let mut fenced = 0;
        for event in self.events.iter().filter(|event| event.begun < point) {
            let certain = event.done.is_some_and(|done| done < point);
            match event.effect {
                Effect::Put(stripe, blocks) if certain => drop(model.there.insert(stripe, blocks)),
                Effect::Put(stripe, blocks) => drop(model.maybe.insert(stripe, blocks)),
                Effect::Free(stripe) => {
                    let blocks = model.there.remove(&stripe);
                    match blocks {
                        _ if certain => drop(model.freed.insert(stripe)),
                        Some(blocks) => drop(model.maybe.insert(stripe, blocks)),
                        None => {}
                    }
                }
                Effect::Fence(epoch) if certain => fenced = epoch,
                Effect::Fence(_) => {}
            }
        }
        (model, fenced)
    }
}

impl Start {
    /// What has to be done after it is opened.
    fn before(self) -> &'static [Op] {
        let batches = match self {
            Start::Copying => 2,
            Start::Turning => 4,
            _ => 0,
        };
        &[Op::Fence; 4][..batches]
    }

    /// The device, without power, and what it holds.
    async fn make(self) -> (DiskImage, History) {
        let disk = SimDisk::new(1, DISK_BYTES);
        let mut store = formatted(&disk).await;
        let mut history = History::default();
        if !matches!(self, Start::Empty | Start::Perforated) {
            for op in [OPS[0], OPS[0], OPS[0], Op::Free(1), Op::Replace(1), Op::Fence] {
                store = history.step(&disk, store, op).await;
            }
        }
        match self {
            Start::Empty | Start::Holding => {}
            Start::Closed => store.close().await,
            Start::Torn => {
                disk.keep_images();
                store = history.step(&disk, store, OPS[0]).await;
                let images = disk.take_images();
                history.events.pop();
                history.live.pop_last();
                history.settle();
                drop(store);
                // The journal's page is there, the data before it are not.
                return (images[1].after(DiskFate::Writes(0b10)).image(), history);
            }
            Start::Full => {
                for blocks in [256, 16, 1] {
                    while history.write(&disk, &store, blocks, Purpose::Ordinary).await {}
                }
            }
            Start::Perforated => {
                for (stripe, blocks) in super::split::perforate(&store, 60).await {
                    let event = history.begin(&disk, Effect::Put(stripe, blocks));
                    history.done(&disk, event);
                }
                for _ in 0..3 {
                    store = history.step(&disk, store, OPS[0]).await;
                }
            }
            Start::Filling | Start::Copying | Start::Turning => {
                // A page is the checkpoint, and the history so far took six.
                for _ in 0..FILLED - 7 {
                    history.fence(&disk, &store).await;
                }
            }
        }
        history.settle();
        drop(store);
        (disk.image(), history)
    }
}

/// Plays `ops` and cuts the power at every point from that of operation `from` on.
async fn cut_everywhere(
    start: &(DiskImage, History),
    ops: &[Op],
    from: usize,
    fates: impl Fn(&DiskImage) -> Vec<DiskFate>,
    tried: &mut Tried,
) {
    let disk = start.0.after(DiskFate::Writes(0));
    let mut history = start.1.clone();
    disk.keep_images();
    let mut first = 0;
    let mut store = reopened(&disk).await;
    for (n, op) in ops.iter().enumerate() {
        // What opening writes belongs to the first operation.
        first = if n == from && n > 0 { disk.operations() } else { first };
        store = history.step(&disk, store, *op).await;
    }
    let mut images = disk.take_images();
    // Between operations, too.
    let mut idle = disk.image();
    idle.operation += 1;
    images.push(idle);
    drop(store);
    tried.histories += 1;
    for image in images.iter().filter(|image| image.operation > first) {
        tried.points += 1;
        for fate in fates(image) {
            tried.cuts += 1;
            let (model, fenced) = history.at(image.operation);
            let _told = Told(("cut at", image.operation, fate, ops));
            check(image.after(fate), model, fenced).await;
        }
    }
}

/// What is there is right; and it goes on from there, through another cut.
async fn check(disk: SimDisk, mut model: Model, fenced: u64) {
    let store = reopened(&disk).await;
    model.check(&store).await;
    if fenced > 0 {
        let older = store.fence(Writer { id: FENCED, epoch: fenced - 1 }).await;
        assert!(matches!(older, Err(DriveError::Fenced { newest }) if newest >= fenced), "{older:?}");
    }
    let oldest = model.there.keys().next().copied();
    let mut steps: Vec<Step> = oldest.map(Step::Free).into_iter().collect();
    steps.extend([Step::Write(900), Step::Write(901), Step::Free(900)]);
    model.run(&disk, store, &steps).await;
    disk.cut_power();
    disk.power_on();
    model.check(&reopened(&disk).await).await;
}

async fn every_short_history(start: Start) {
    let made = start.make().await;
    let mut tried = Tried::default();
    let fates = |image: &DiskImage| image.fates(8, 2);
    let before = start.before();
    for one in OPS {
        let ops = [before, &[one]].concat();
        cut_everywhere(&made, &ops, before.len(), fates, &mut tried).await;
        for two in OPS {
            // What ends in the first operation was there before.
            let ops = [before, &[one, two]].concat();
            cut_everywhere(&made, &ops, before.len() + 1, fates, &mut tried).await;
        }
    }
    println!("{start:?}: {tried:?}");
    assert!(tried.points > 300 && tried.cuts > 2 * tried.points, "{tried:?}");
}

macro_rules! every_short_history {
    ($($(#[$mark:meta])* $name:ident: $start:expr,)*) => {$(
        #[tokio::test(start_paused = true)]
        $(#[$mark])*
        async fn $name() {
            every_short_history($start).await;
        }
    )*};
}

every_short_history! {
    every_point_of_short_histories_of_an_empty_drive: Start::Empty,
    every_point_of_short_histories_of_a_drive_that_holds_chunks: Start::Holding,
    every_point_of_short_histories_after_closing: Start::Closed,
    every_point_of_short_histories_after_a_power_cut: Start::Torn,
    #[ignore = "run by the long run slow"]
    every_point_of_short_histories_of_a_full_drive: Start::Full,
    #[ignore = "run by the long run slow"]
    every_point_of_short_histories_of_a_perforated_drive: Start::Perforated,
    every_point_of_short_histories_before_a_checkpoint: Start::Filling,
    every_point_of_short_histories_during_a_checkpoint: Start::Copying,
    every_point_of_short_histories_while_the_journal_turns_over: Start::Turning,
}

#[tokio::test(start_paused = true)]
async fn every_point_of_writing_replacing_and_freeing_a_split_chunk() {
    let (made, mut tried) = (Start::Perforated.make().await, Tried::default());
    // The chunk that these numbers pick has five blocks, and the new one has two.
    let ops = [OPS[0], Op::Replace(2), Op::Free(2)];
    cut_everywhere(&made, &ops, 0, |image| image.fates(8, 2), &mut tried).await;
    assert!(tried.points >= 10, "{tried:?}");
}

#[tokio::test(start_paused = true)]
async fn starts_are_what_they_are_called() {
    let counts = [(Start::Holding, 3), (Start::Filling, 3), (Start::Copying, 4), (Start::Turning, 6)];
    for (start, points) in counts {
        let (image, mut history) = start.make().await;
        let disk = image.after(DiskFate::Writes(0));
        let mut store = reopened(&disk).await;
        for op in start.before() {
            store = history.step(&disk, store, *op).await;
        }
        let before = disk.operations();
        history.step(&disk, store, OPS[0]).await;
        assert_eq!(disk.operations() - before, points, "{start:?}");
    }
    let (image, mut history) = Start::Full.make().await;
    let disk = image.after(DiskFate::Writes(0));
    let store = reopened(&disk).await;
    assert!(!history.write(&disk, &store, 5, Purpose::Ordinary).await);
    assert!(history.write(&disk, &store, 5, Purpose::Promised).await);
    // What was torn is dropped, durably, when it is opened.
    let (image, history) = Start::Torn.make().await;
    let disk = image.after(DiskFate::Writes(0));
    history.at(1).0.check(&reopened(&disk).await).await;
    assert_eq!(disk.operations(), 2);
}

async fn random_history(seed: u64, starts: &[(DiskImage, History)], tried: &mut Tried) {
    let random = SeededRandom::new(seed);
    let start = &starts[random.below(starts.len() as u64) as usize];
    let ops: Vec<Op> = (0..3 + random.below(14))
        .map(|_| match (random.below(14), random.below(1 << 20)) {
            (0 | 1, n) => Op::Free(n),
            (2, n) => Op::Again(n),
            (3, n) => Op::Replace(n),
            (4 | 5, n) => Op::Together(n),
            (other, _) => OPS[(other as usize + 5) % OPS.len()],
        })
        .collect();
    let fates = |image: &DiskImage| match image.pending() {
        0 => vec![DiskFate::Writes(0)],
        count => {
            vec![DiskFate::Writes(random.below(1 << count.min(16)) as u32), DiskFate::Torn(random.next())]
        }
    };
    cut_everywhere(start, &ops, 0, fates, tried).await;
}

async fn random_histories(seeds: std::ops::Range<u64>) {
    let mut starts = Vec::new();
    for start in STARTS {
        starts.push(start.make().await);
    }
    let mut tried = Tried::default();
    for seed in seeds {
        let _told = Told(("seed", seed));
        random_history(seed, &starts, &mut tried).await;
    }
    println!("{tried:?}");
}

#[tokio::test(start_paused = true)]
async fn every_point_of_random_longer_histories() {
    random_histories(0..20).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run further-seeds"]
async fn further_seeds() {
    random_histories(20..100).await;
}

/// What does not fit into every run.
#[tokio::test(start_paused = true)]
#[ignore = "run by the long run seeds"]
async fn chosen_seeds() {
    random_histories(histories::chosen()).await;
}
