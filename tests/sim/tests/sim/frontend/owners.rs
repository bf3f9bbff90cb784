//! Several owners in one process, and the model tests on them.

use crate::frontend::rig::{Real, Rig, clear, directory, file, root};
use crate::owner_network::{Connections, OwnerNetwork, is_about_files};
use env::SeededRandom;
use frontend::{Frontend, Options};
use futures_util::future::join_all;
use model::Model;
use server::{Coherent, Routed};
use sim::parts::Life;
use sim::weather::Weather;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use types::FileId;
use vfs::{ClientId, EndClient, OwnerId, Vfs};

const SHARDS: u16 = 16;

/// The latest owner of each shard group.
pub(crate) struct Tenure {
    /// Runs each request at its owner.
    pub(crate) vfs: Routed,
    pub(crate) top: FileId,
    /// By `OwnerId`.
    pub(crate) files: Vec<Real>,
    pub(crate) shared: Vec<Arc<Coherent>>,
    pub(crate) network: Arc<OwnerNetwork>,
    lives: Vec<Life>,
}

impl Tenure {
    /// The calls that operations on files have made.
    pub(crate) fn file_calls(&self) -> u64 {
        self.network.calls(is_about_files)
    }

    /// Crashes one owner. The others notice when the result is dropped. Its shards stay readable for them.
    pub(crate) fn kill_owner(&self, owner: usize) -> Option<Connections> {
        self.lives[owner].end();
        self.network.kill(OwnerId(owner as u8))
    }

    pub(crate) fn owner_of(&self, file: FileId) -> usize {
        usize::from(self.files[0].owners().map().of_file(file).0)
    }

    /// A new directory of each owner, and the file "f" in it.
    pub(crate) async fn file_of_each(&self) -> Vec<(FileId, FileId)> {
        let (mut found, mut number) = (vec![None; self.files.len()], 0);
        while found.contains(&None) {
            number += 1;
            let dir = directory(&self.vfs, self.top, &format!("each{number}")).await;
            if found[self.owner_of(dir)].is_none() {
                found[self.owner_of(dir)] = Some((dir, file(&self.vfs, dir, "f").await));
            }
        }
        found.into_iter().flatten().collect()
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

    /// Starts `count` owners on a rig [for owners](Rig::for_owners); a second call follows a crash of all. Each
    /// has its own executor, and reaches the others' shards through a fabric.
    pub(crate) async fn start_owners(&mut self, count: u16) -> Tenure {
        let (life, epoch) = self.next_life();
        let network = OwnerNetwork::new(
            (1..=u32::from(count)).collect(),
            self.shards.slots(),
            self.shards.weather().clone(),
        );
        let lives = Vec::from_iter((0..count).map(|_| life.child()));
        let starting =
            lives.iter().enumerate().map(|(own, life)| self.start_owner(&network, own, life, epoch));
        let (files, shared): (Vec<Real>, Vec<_>) = join_all(starting).await.into_iter().unzip();
        let fs = files[0].make_filesystem("default", &SeededRandom::new(epoch)).await.unwrap();
        Tenure { vfs: routed(&shared), top: FileId::root(fs), files, shared, network, lives }
    }

    /// Crashes all owners, and splits each shard. With 3 or 16 owners, the halves of each then have different ones.
    pub(crate) async fn split_shards(&mut self) {
        let (_, epoch) = self.next_life();
        self.shards.split_all(epoch as u32, self.clock.clone()).await.unwrap();
    }

    /// Crashes one owner if it still runs, and starts its successor. Earlier clones of `tenure.vfs` miss that one.
    pub(crate) async fn restart_owner(&mut self, tenure: &mut Tenure, owner: usize) {
        drop(tenure.kill_owner(owner));
        let (life, epoch) = self.next_process();
        (tenure.files[owner], tenure.shared[owner]) =
            self.start_owner(&tenure.network, owner, &life, epoch).await;
        (tenure.lives[owner], tenure.vfs) = (life, routed(&tenure.shared));
    }

    /// The owner has joined the network when this returns.
    fn start_owner(
        &self,
        network: &Arc<OwnerNetwork>,
        own: usize,
        life: &Life,
        epoch: u64,
    ) -> impl Future<Output = (Real, Arc<Coherent>)> + use<> {
        let (id, run) = (OwnerId(own as u8), (own as u32 + 1, epoch as u32));
        let options = Options { owners: network.join(id, run.1), ..self.options.clone() };
        let (shards, stripes, clock) = (self.shards.clone(), self.stripes.in_life(life), self.clock.clone());
        let (group, life) = (network.shards_of(id), life.clone());
        async move {
            let random = SeededRandom::new(epoch * 1000 + own as u64);
            let shards = shards.open_group(&life, run, group, true, clock.clone(), &random).await.unwrap();
            let files = Frontend::start(shards, stripes, options, clock, &random).await.unwrap();
            let shared = Coherent::new(Arc::new(files.clone()), std::time::Instant::now()).among_owners();
            shared.answer_recalls();
            (files, shared)
        }
    }
}

fn routed(shared: &[Arc<Coherent>]) -> Routed {
    Routed::new(shared[0].clone()).beside(shared.to_vec())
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
