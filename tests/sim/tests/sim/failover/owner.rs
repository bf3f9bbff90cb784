//! A simulated node: in each of its tenures it starts a shard set and a frontend, and serves the clients.

use crate::failover::script::{Script, list};
use drive::log::DriveLog;
use drive::map::DriveMap;
use env::sim::SimClock;
use env::{SeededRandom, Workers};
use frontend::{Frontend, Options};
use futures_util::future::join_all;
use metadata::{
    LeaderShard, Locking, LogReplica, Member, MetadataError, ReplicaSet, ShardConfig, ShardOptions, ShardSet,
    ShardSetConfig, StoreReplica, Tenure,
};
use namespace::Namespace;
use parking_lot::Mutex;
use placement::SlotTable;
use sim::checked::checked_shards;
use sim::parts::{Life, MemoryStripes};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use types::FileId;

pub(crate) const SHARDS: u16 = 3;
const CLIENTS: u64 = 3;

pub(crate) type Files = Frontend;

/// The latest tenure whose frontend has started.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) voter: u64,
    pub(crate) tenure: Tenure,
    pub(crate) shards: ShardSet<LeaderShard>,
    pub(crate) files: Arc<Files>,
    top: FileId,
}

/// What outlives the nodes.
pub(crate) struct World {
    seed: u64,
    stripes: MemoryStripes,
    /// Ended by the next owner, as its epoch fences the drives.
    stripe_access: Life,
    scripts: Vec<Script>,
    pub(crate) epoch: u32,
    pub(crate) owner: Option<Owner>,
    pub(crate) last_error: Option<String>,
    /// Clients stop at the end of their round.
    pub(crate) is_finishing: bool,
}

impl World {
    pub(crate) fn new(seed: u64) -> World {
        World {
            seed,
            stripes: MemoryStripes::new(64 << 10),
            stripe_access: Life::default(),
            scripts: (1..=CLIENTS).map(Script::new).collect(),
            epoch: 0,
            owner: None,
            last_error: None,
            is_finishing: false,
        }
    }

    pub(crate) fn completed(&self) -> u64 {
        self.scripts.iter().map(|script| script.completed).sum()
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.scripts.iter().all(|script| script.is_stopped)
    }
}

fn slots() -> SlotTable {
    SlotTable::even(SHARDS).unwrap()
}

pub(crate) fn configs(
    voter: u64,
    _: u16,
    (log, map): (&DriveLog, &DriveMap),
    workers: &Workers,
) -> Vec<ShardConfig> {
    let config = |id| ShardConfig {
        id,
        voter,
        machine: Arc::new(Namespace),
        slots: Arc::new(slots()),
        log_replicas: vec![LogReplica { log: log.shard(id), incarnation: 1 }],
        log_count: 1,
        stores: vec![StoreReplica { map: map.clone(), incarnation: 1 }],
        // Small, so that snapshots carry prepared transactions.
        options: ShardOptions { persist_commands: 8, fill_bytes: 4096, ..ShardOptions::default() },
        together: Arc::default(),
        workers: workers.clone(),
    };
    slots().shards().into_iter().map(config).collect()
}

pub(crate) async fn serve(voter: u64, set: ReplicaSet, world: Arc<Mutex<World>>) {
    while let Ok(tenure) = set.tenure(0).await {
        tokio::select! {
            biased;
            () = tenure.ended() => {}
            Err(error) = own(voter, &tenure, &world) => world.lock().last_error = Some(error),
        }
    }
}

async fn own(voter: u64, tenure: &Tenure, world: &Arc<Mutex<World>>) -> Result<(), String> {
    let (epoch, seed, stripes) = {
        let mut world = world.lock();
        std::mem::take(&mut world.stripe_access).end();
        world.epoch += 1;
        (world.epoch, world.seed, world.stripes.in_life(&world.stripe_access))
    };
    let (skew_seconds, grace) = (100 * i64::from(epoch), Duration::from_millis(500));
    let owner = start_owner(voter, tenure, stripes, (seed, epoch), skew_seconds, grace).await?;
    if world.lock().epoch == epoch {
        world.lock().owner = Some(owner.clone());
    }
    join_all((0..CLIENTS as usize).map(|client| answer(&owner, world, client))).await;
    Ok(())
}

/// Starts the shard set and the frontend of a tenure, whose wall clock is off by `skew_seconds`.
pub(crate) async fn start_owner(
    voter: u64,
    tenure: &Tenure,
    stripes: MemoryStripes,
    (seed, epoch): (u64, u32),
    skew_seconds: i64,
    grace: Duration,
) -> Result<Owner, String> {
    let random = Arc::new(SeededRandom::new((seed << 16) | u64::from(epoch)));
    let clock = Arc::new(SimClock::new());
    clock.jump(skew_seconds);
    let members = slots().shards().into_iter().map(|id| (id, tenure.member(id).unwrap())).collect();
    let (slots, machine) = (Arc::new(slots()), Arc::new(Namespace));
    let config = ShardSetConfig { slots, members, machine, executor: 1, epoch, clock: clock.clone() };
    let shards = ShardSet::open(config, &*random).await.map_err(|error| error.to_string())?;
    // Before version 9, the list of sessions is a document.
    let version =
        if seed % 4 == 3 { types::Feature::StoredSessions.version() - 1 } else { types::NEWEST_VERSION };
    shards.raise_cluster_version(version).await.map_err(|error| error.to_string())?;
    let workers = env::sim::workers(random.clone());
    let options = Options { grace, workers, ..Options::default() };
    let files = Frontend::start(shards.clone(), stripes, options, clock, &*random).await;
    let files = Arc::new(files.map_err(|error| error.to_string())?);
    let top =
        FileId::root(files.make_filesystem("default", &*random).await.map_err(|error| error.to_string())?);
    Ok(Owner { voter, tenure: tenure.clone(), shards, files, top })
}

/// Serves one client. A deposed owner goes on until it notices, so two may work on the same request.
async fn answer(owner: &Owner, world: &Mutex<World>, client: usize) {
    loop {
        let script = {
            let mut world = world.lock();
            let is_finishing = world.is_finishing;
            let script = &mut world.scripts[client];
            script.is_stopped = is_finishing && script.is_between_rounds();
            if script.is_stopped {
                return;
            }
            script.clone()
        };
        match script.step(&owner.files, owner.top).await {
            // Without the lease the reply is withheld, and the client asks again.
            Ok(next) if owner.tenure.has_lease() => world.lock().scripts[client] = next,
            Ok(_) => {}
            Err(error) => world.lock().last_error = Some(format!("client {client}: {error}")),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// What is wrong with the files of the latest owner, by the clients' records and by fsck.
pub(crate) async fn check(world: Arc<Mutex<World>>) -> Vec<String> {
    let (owner, scripts, stripes) = {
        let world = world.lock();
        (world.owner.clone().unwrap(), world.scripts.clone(), world.stripes.clone())
    };
    let mut problems = join_all(scripts.iter().map(|script| script.check(&owner.files))).await.concat();
    let mut expected: Vec<_> = scripts.iter().flat_map(Script::top_entries).collect();
    expected.sort_by(|a, b| a.0.cmp(&b.0));
    let listed = list(&owner.files, owner.top).await;
    if listed != expected {
        problems.push(format!("the top directory has {listed:?}, not {expected:?}"));
    }
    problems.extend(fsck(&owner, &stripes).await);
    problems
}

/// The damage in the owner's stores.
pub(crate) async fn fsck(owner: &Owner, stripes: &MemoryStripes) -> Vec<String> {
    let stores = || {
        let store = |(id, shard): (_, &LeaderShard)| Ok((id, shard.view(Locking::Nobody)?.into_stored()));
        Ok((owner.shards.members().map(store).collect::<Result<_, MetadataError>>()?, stripes.ids()))
    };
    let (stores, stripes) = owner.shards.still(stores).await.unwrap();
    let report = checked_shards(&fsck::Shards::new(slots(), stores).unwrap(), &stripes).unwrap();
    // A stripe that a deposed owner wrote and could not commit is freed later.
    let damage = report.damage.iter().filter(|damage| damage.kind != fsck::Kind::OrphanChunk);
    damage.map(|damage| format!("{damage:?}")).collect()
}
