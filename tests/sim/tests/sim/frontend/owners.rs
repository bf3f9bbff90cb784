//! Several owners in one process, and the model tests on them.

use crate::frontend::rig::{Real, Rig, clear, directory, root};
use bytes::Bytes;
use cluster::SlotTable;
use env::SeededRandom;
use frontend::{Frontend, Options, OwnerLinks, Owners, Topic};
use futures_util::future::{BoxFuture, join_all};
use model::Model;
use server::{Coherent, Routed};
use sim::weather::Weather;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use types::{FileId, FsError, ShardId};
use vfs::{ClientId, EndClient, OwnerId, OwnerMap, Vfs};

const SHARDS: u16 = 16;

/// Carries calls between owners, each way as fast as the weather lets it, so that they overtake each other.
struct Links {
    owners: Weak<OnceLock<Vec<Owners>>>,
    weather: Weather,
    /// The calls that operations on files have made.
    file_calls: AtomicU64,
}

impl OwnerLinks for Links {
    fn call(&self, to: OwnerId, topic: Topic, message: Bytes) -> BoxFuture<'static, Result<Bytes, FsError>> {
        self.file_calls.fetch_add(u64::from(matches!(topic, Topic::Holds | Topic::Files)), Ordering::Relaxed);
        let owner = self.owners.upgrade().map(|all| all.get().unwrap()[usize::from(to.0)].clone());
        let weather = self.weather.clone();
        // A call that has been sent arrives, even if its caller is cancelled.
        let call = tokio::spawn(async move {
            weather.wait().await;
            let reply = owner.ok_or(FsError::Uncertain)?.serve(topic, message).await;
            weather.wait().await;
            reply
        });
        Box::pin(async move { call.await.unwrap_or(Err(FsError::Uncertain)) })
    }
}

/// The owners of one tenure.
pub(crate) struct Tenure {
    /// Runs each request at its owner.
    pub(crate) vfs: Routed,
    pub(crate) top: FileId,
    /// By `OwnerId`.
    pub(crate) files: Vec<Real>,
    pub(crate) shared: Vec<Arc<Coherent>>,
    links: Arc<Links>,
    _owners: Arc<OnceLock<Vec<Owners>>>,
}

impl Tenure {
    pub(crate) fn file_calls(&self) -> u64 {
        self.links.file_calls.load(Ordering::Relaxed)
    }

    pub(crate) fn owner_of(&self, file: FileId) -> usize {
        usize::from(self.files[0].owners().map().of_file(file).0)
    }

    /// Two new directories of different owners, neither of which has the root.
    pub(crate) async fn apart(&self) -> [FileId; 2] {
        let mut found: Vec<FileId> = Vec::new();
        for n in 0.. {
            let dir = directory(&self.vfs, self.top, &format!("apart{n}")).await;
            if [self.top].iter().chain(&found).all(|other| self.owner_of(*other) != self.owner_of(dir)) {
                found.push(dir);
            }
            if found.len() == 2 {
                break;
            }
        }
        [found[0], found[1]]
    }
}

impl Rig {
    /// Sixteen shards, and directories that are split or not, as a seed has it.
    pub(crate) fn for_owners(seed: u64, stripe_bytes: usize, weather: &Weather) -> Rig {
        let mut rig = Rig::of_shards(SHARDS, stripe_bytes, weather);
        rig.options.split_entries = [0, 1, 0, 3][(seed / 2 % 4) as usize];
        rig
    }

    /// Starts `count` owners on a rig [for owners](Rig::for_owners); a second call is the tenure after a crash. Each
    /// has its own executor, and reaches the others' shards through a fabric.
    pub(crate) async fn start_owners(&mut self, count: u16) -> Tenure {
        let (life, lives) = self.next_life();
        let owner_of = |shard: ShardId| OwnerId((shard.0 % count) as u8);
        let runs = SlotTable::even(SHARDS).unwrap().runs().map(|run| (run.0, owner_of(run.2))).collect();
        let map = OwnerMap::new((1..=u32::from(count)).collect(), runs).unwrap();
        let mut starting = Vec::new();
        let (all, weather) = (Arc::new(OnceLock::new()), self.shards.weather().clone());
        let links = Arc::new(Links { owners: Arc::downgrade(&all), weather, file_calls: AtomicU64::new(0) });
        let views = map.owners().map(|(own, _)| Owners::new(own, map.clone(), links.clone()));
        for owners in all.get_or_init(|| views.collect()).clone() {
            let (own, clock) = (owners.own(), self.clock.clone());
            let random = SeededRandom::new(lives * 1000 + u64::from(own.0));
            let (executor, is_far) = (u32::from(own.0) + 1, |shard| owner_of(shard) != own);
            let shards =
                self.shards.open_as(&life, (executor, lives as u32), &is_far, clock.clone(), &random);
            let (shards, stripes) = (shards.await.unwrap(), self.stripes.in_life(&life));
            let options = Options { owners, ..self.options.clone() };
            starting.push(
                async move { Frontend::start(shards, stripes, options, clock, &random).await.unwrap() },
            );
        }
        let files = join_all(starting).await;
        let wrap =
            |files: &Real| Coherent::new(Arc::new(files.clone()), std::time::Instant::now()).among_owners();
        let shared: Vec<_> = files.iter().map(wrap).collect();
        shared.iter().for_each(Coherent::answer_recalls);
        let fs = files[0].make_filesystem("default", &SeededRandom::new(lives)).await.unwrap();
        Tenure {
            vfs: Routed::new(shared[0].clone()).beside(shared.clone()),
            top: FileId::root(fs),
            files,
            shared,
            links,
            _owners: all,
        }
    }
}

pub(crate) fn owner_count(seed: u64) -> u16 {
    [3, 16][(seed % 2) as usize]
}

async fn pass_the_suite(seeds: Range<u64>) {
    for seed in seeds {
        let mut rig = Rig::for_owners(seed, 1 << 20, &Weather::default());
        // Its times must move between two operations.
        rig.clock = Arc::new(env::SystemClock::new());
        let tenure = rig.start_owners(owner_count(seed)).await;
        suites::run_for_heads(&tenure.vfs, tenure.top).await;
        rig.audit().await;
    }
}

async fn agree_with_the_model(seeds: Range<u64>) {
    for seed in seeds {
        let mut rig = Rig::for_owners(seed, 4096, &Weather::delaying(seed, 30));
        rig.options.dirty_age = Duration::from_millis([5, 1000][(seed / 8 % 2) as usize]);
        let (model, tenure) = (Model::of_today(), rig.start_owners(owner_count(seed)).await);
        suites::compare((&model, model.root()), (&tenure.vfs, tenure.top), seed, 600).await;
        rig.audit().await;
        clear(&tenure.vfs, tenure.top).await;
        tenure.vfs.end_client(&root(), EndClient { client: ClientId(0) }).await.unwrap();
        rig.must_be_empty().await;
    }
}

async fn are_linearizable(seeds: Range<u64>) {
    for seed in seeds {
        let (weather, mishaps) = (Weather::delaying(seed, 40), if seed % 3 == 0 { 8 } else { 0 });
        let mut rig = Rig::for_owners(seed, 4096, &weather);
        let tenure = rig.start_owners(owner_count(seed)).await;
        crate::frontend::crossing::history_on(&tenure.vfs, tenure.top, (seed, 4, 6), &weather, mishaps).await;
        rig.audit().await;
    }
}

async fn leave_the_tree_in_order(seeds: Range<u64>) {
    for seed in seeds {
        let mut rig = Rig::for_owners(seed, 4096, &Weather::delaying(seed, 30));
        rig.options.dirty_age = Duration::from_millis(10);
        let tenure = rig.start_owners(owner_count(seed)).await;
        let dirs = tenure.apart().await;
        let task =
            |n| tokio::spawn(crate::frontend::concurrent::task(tenure.vfs.clone(), dirs, seed * 100 + n));
        for task in join_all((0..4).map(task)).await {
            task.unwrap();
        }
        rig.audit().await;
        clear(&tenure.vfs, tenure.top).await;
        rig.must_be_empty().await;
    }
}

#[tokio::test(start_paused = true)]
async fn several_owners_pass_the_suite() {
    pass_the_suite(0..1).await;
}

#[tokio::test(start_paused = true)]
async fn several_owners_agree_with_the_model() {
    agree_with_the_model(6..10).await;
}

#[tokio::test(start_paused = true)]
async fn a_create_changes_a_split_directory_whose_parts_cannot_be_read() {
    agree_with_the_model(150..151).await;
}

#[tokio::test(start_paused = true)]
async fn answers_of_several_owners_are_those_of_some_order() {
    are_linearizable(0..16).await;
}

#[tokio::test(start_paused = true)]
async fn tasks_at_several_owners_leave_the_tree_in_order() {
    leave_the_tree_in_order(2..3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn many_seeds_with_several_owners() {
    pass_the_suite(1..8).await;
    are_linearizable(100..1100).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn models_of_many_seeds_with_several_owners() {
    agree_with_the_model(100..164).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "run by the long run feature-seeds"]
async fn races_of_many_seeds_with_several_owners() {
    leave_the_tree_in_order(100..164).await;
    crate::frontend::holds::races(100..400).await;
}
