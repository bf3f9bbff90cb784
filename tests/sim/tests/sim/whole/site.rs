//! Drives that outlive the processes that run on them, and one process after another.

use crate::whole::bugs::Bug;
use crate::whole::drive::{CHUNK_FILE_BYTES, Drive, Fate};
use crate::whole::machine::Machine;
use control::cluster_map::{self, ClusterLayout, ReplicaPlacement, weight};
use drive::{ChunkInfo, ChunkKey, SplitGate};
use env::sim::SimClock;
use env::{Random, SeededRandom};
use frontend::{DataPlane, Frontend, Options};
use map::MapError;
use metadata::{Locking, MetadataError, ShardOptions, StoreState};
use node::bays::DriveSettings;
use node::drives::{DriveChangeError, DriveManager, DriveSet};
use node::shards::{ShardHandle, replica_status, start_frontend};
use parking_lot::Mutex;
use placement::{ClusterMap, DomainId, DriveInfo, DriveState, Scheme, SlotTable};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;
use types::limits::COMMAND_BYTES_MAX;
use types::{DriveId, FileId, NEWEST_VERSION, ShardId};

pub(crate) type Files = Frontend;

const CLUSTER: [u8; 16] = [7; 16];
/// What takes longer never ends.
const LIFE_MAX: Duration = Duration::from_secs(300);
/// A cluster grows no further.
const DRIVES_MAX: usize = 9;

/// A cluster, and how it is split.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Size {
    pub(crate) drives: u32,
    pub(crate) scheme: &'static str,
    pub(crate) shards: u16,
}

/// What is there when the power is off.
pub(crate) struct Site {
    random: Arc<SeededRandom>,
    /// The data directory.
    directory: TempDir,
    /// By the number of the bay.
    drives: Arc<Mutex<Vec<Drive>>>,
    options: Options,
    shards: ShardOptions,
    bug: Option<Bug>,
    lives: u32,
    /// The next start adds or drains a drive.
    is_resize_due: bool,
    /// How far all lives together have come.
    age: Duration,
    /// The bays that faults may meet: as many as may be lost. A failure moves replicas only off these, so a quorum of
    /// the logs and a complete store stay on the others.
    victims: Vec<usize>,
}

/// A process that runs.
pub(crate) struct Core {
    pub(crate) files: Files,
    pub(crate) top: FileId,
    pub(crate) began: Instant,
    pub(crate) manager: Arc<DriveManager>,
    /// The layout when the frontend started.
    first_layout: ClusterLayout,
}

impl Site {
    pub(crate) fn new(seed: u64, size: Size, bug: Option<Bug>) -> Site {
        let random = Arc::new(SeededRandom::new(seed));
        let drives: Vec<Drive> = (0..size.drives).map(|_| Drive::new(&random)).collect();
        let (directory, scheme) = (tempfile::tempdir_in("/dev/shm").unwrap(), size.scheme.parse().unwrap());
        cluster_map::save(directory.path(), &first_layout(size, scheme)).unwrap();
        let options = Options {
            grace: Duration::from_secs(5),
            dirty_age: Duration::from_millis(1 + random.below(200)),
            dirty_file_bytes: 4096 << random.below(6),
            destage_age: Duration::from_millis(1 + random.below(2000)),
            destage_bytes: if random.below(2) == 0 { 1 } else { 4 << 20 },
            // None, less than there is to read, or more.
            read_cache_bytes: [0, 100_000, 64 << 20][random.below(3) as usize],
            split_entries: [0, 1, 0, 0, 3, 0, 0][(seed % 7) as usize],
            workers: env::sim::workers(random.clone()),
            ..Options::default()
        };
        let shards = ShardOptions {
            persist_commands: 5 + random.below(100),
            persist_bytes: 16 << 20,
            queue_bytes: 2 * COMMAND_BYTES_MAX as u32,
            fill_bytes: 200 + random.below(5000) as usize,
        };
        let mut victims: Vec<usize> = (0..drives.len()).collect();
        while victims.len() > scheme.parity() {
            victims.remove(random.below(victims.len() as u64) as usize);
        }
        let (drives, age) = (Arc::new(Mutex::new(drives)), Duration::ZERO);
        Site { random, directory, drives, options, shards, bug, lives: 0, is_resize_due: false, age, victims }
    }

    pub(crate) fn random(&self) -> Arc<SeededRandom> {
        self.random.clone()
    }

    /// Draws what becomes of the drives that faults may meet, until the end of the next life.
    pub(crate) fn draw_fates(&mut self, resizes: bool) {
        // A shard is created on all its log replicas or not at all.
        if self.lives == 0 {
            return;
        }
        // Often all that may be lost at once is.
        let all = self.random.below(4) == 0;
        // After a resize, a death can begin a planned move of the log. A second one during it would fail requests.
        let time = || Duration::from_micros(self.random.below(30_000));
        let together = resizes.then(time);
        let mut drives = self.drives.lock();
        for &n in &self.victims {
            match if all { 0 } else { self.random.below(6) } {
                0 => drives[n] = Drive::new(&self.random),
                1 => drives[n].rot(&self.random),
                _ => {}
            }
            drives[n].fate = Drive::some_fate(&self.random, together.unwrap_or_else(time));
        }
    }

    /// Has the next start add a drive, or begin to drain one that no fault meets, or both.
    pub(crate) fn plan_resize(&mut self) {
        self.is_resize_due = true;
    }

    async fn resize(&self, manager: &DriveManager) {
        let (map, bays) = (manager.current().layout.map.clone(), self.drives.lock().len());
        let can_drain = map.domains_up() > map.scheme.width();
        let adds = bays < DRIVES_MAX && (!can_drain || self.random.below(2) == 0);
        if adds {
            self.drives.lock().push(Drive::new(&self.random));
            manager.add(&self.bay(bays), None).await.unwrap();
        }
        let n = self.random.below(bays as u64 + u64::from(adds)) as u32;
        // Only the bays of victims get new drives, so the id is the bay's number.
        let is_up = manager.current().layout.map.is(DriveId(n), DriveState::Up);
        if is_up && !self.victims.contains(&(n as usize)) && self.random.below(3) > 0 {
            let drained = manager.drain(n, 0).await;
            assert!(matches!(drained, Ok(()) | Err(DriveChangeError::Map(_))), "{drained:?}");
        }
    }

    /// The number of drives that have been removed after a drain.
    pub(crate) fn drained(&self) -> u64 {
        self.stored_layout().map.drives.iter().filter(|drive| drive.state == DriveState::Removed).count()
            as u64
    }

    /// From now on all drives are fine.
    pub(crate) fn end_faults(&mut self) {
        self.drives.lock().iter_mut().for_each(|drive| drive.fate = Fate::Fine);
    }

    /// As many drives go as may, none of those that faults have met. Whether any does.
    pub(crate) fn lose_others(&mut self) -> bool {
        let mut drives = self.drives.lock();
        let others = (0..drives.len()).filter(|n| !self.victims.contains(n));
        others.take(self.victims.len()).for_each(|n| drives[n].fate = Fate::Away);
        !self.victims.is_empty()
    }

    fn bay(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("drive-{number}"))
    }

    fn stored_layout(&self) -> ClusterLayout {
        let path = self.directory.path().join("cluster-map");
        cluster_map::parse(&path, &fs::read_to_string(&path).unwrap()).unwrap()
    }

    /// Replaces the drives that are present and cannot be opened: lost ones, and those whose first blocks are damaged.
    async fn replace_unusable(&self, manager: &DriveManager, lags: &[Duration]) {
        let unusable = |set: Arc<DriveSet>| -> Vec<(u16, Option<String>)> {
            let bays = set.bays.iter().filter(|bay| !set.serves(bay.drive));
            bays.map(|bay| (bay.number, bay.open.as_ref().err().cloned())).collect()
        };
        for (number, error) in unusable(manager.current()) {
            let n = usize::from(number);
            let fate = self.drives.lock()[n].fate;
            if fate == Fate::Away {
                continue;
            }
            assert!(self.victims.contains(&n), "drive {n} cannot be opened: {error:?}");
            let new = Drive { fate, ..Drive::new(&self.random) };
            new.begin(lags[n]);
            self.drives.lock()[n] = new;
            manager.replace(number.into(), false).await.unwrap();
        }
    }

    /// A process from its start until `life` has ended; what it has not done by then it never will.
    pub(crate) fn live<T>(&mut self, life: impl AsyncFnOnce(&Core) -> T) -> T {
        sim::frees::check_in_test();
        // An earlier seed with a planted bug may have left it set.
        let _ = frontend::sim::take_wrong_free();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let outcome = runtime.block_on(async {
            let began = Instant::now();
            let core = tokio::time::timeout(LIFE_MAX, self.start()).await.expect("it does not start");
            let random = SeededRandom::new(self.random.next());
            let drives = self.drives.lock().clone();
            let fates = drives.iter().map(|drive| drive.fare(&random));
            let outcome = tokio::select! {
                biased;
                outcome = tokio::time::timeout(LIFE_MAX, life(&core)) => outcome.expect("it hangs"),
                _ = futures_util::future::join_all(fates) => unreachable!("fates have no end"),
            };
            self.age += began.elapsed();
            outcome
        });
        // With it goes every task.
        drop(runtime);
        assert!(!frontend::sim::take_wrong_free(), "a stripe was to be freed that a file refers to");
        let mood = self.random.below(3);
        for (n, drive) in self.drives.lock().iter().enumerate() {
            drive.lose_power(if mood == 2 { self.random.below(2) == 0 } else { mood == 1 });
            // A lock ends with its process, whatever references to the drive have leaked.
            let _ = fs::remove_file(self.bay(n).join("lock"));
        }
        outcome
    }

    async fn start(&mut self) -> Core {
        self.lives += 1;
        let began = Instant::now();
        let random = Arc::new(SeededRandom::new(self.random.next()));
        let clock = Arc::new(SimClock::new());
        clock.jump(self.age.as_secs() as i64 + i64::from(self.lives));
        // Often those that will not be lost have what others have only a while later.
        let others_lag = random.below(3) == 0;
        let mut lags = Vec::new();
        for (n, drive) in self.drives.lock().iter().enumerate() {
            let is_late = if others_lag { !self.victims.contains(&n) } else { random.below(2) == 0 };
            lags.push(Duration::from_micros(if is_late { random.below(8_000) } else { 0 }));
            drive.begin(lags[n]);
        }
        let (drives, shards, bug) = (self.drives.clone(), self.shards, self.bug);
        let settings = DriveSettings {
            data_dir: self.directory.path().to_owned(),
            cluster: CLUSTER,
            bytes: CHUNK_FILE_BYTES,
            cache_bytes: 1 << 20,
            random: random.clone(),
            platform: Arc::new(Machine { drives, random: random.clone(), clock: clock.clone(), shards, bug }),
            split_gate: SplitGate::opened(),
        };
        let set = DriveSet::open(self.stored_layout(), &settings, self.lives > 1).await.unwrap();
        let manager = Arc::new(DriveManager::start(set, settings, self.lives, NEWEST_VERSION).await.unwrap());
        self.replace_unusable(&manager, &lags).await;
        if std::mem::take(&mut self.is_resize_due) {
            self.resize(&manager).await;
        }
        place_replicas(&manager).await;
        let plane = DataPlane::start(manager.store().clone(), Arc::new(|| frontend::Room::Ample)).await;
        let (shards, options) = (manager.shards().clone(), self.options.clone());
        let files = match self.bug {
            Some(Bug::Reclamation) => {
                frontend::sim::start_freeing_early(shards, plane, options, clock, &*random).await
            }
            _ => start_frontend(shards, plane, options, clock, &*random).await,
        };
        let files = files.unwrap();
        let top = FileId::root(files.make_filesystem("default", &*random).await.unwrap());
        env::spawn(node::replica_monitor::run(manager.clone()));
        let first_layout = manager.current().layout.clone();
        Core { files, top, began, manager, first_layout }
    }
}

/// The layout of a new node, with fewer shards.
fn first_layout(size: Size, scheme: Scheme) -> ClusterLayout {
    let (weight, state) = (weight(CHUNK_FILE_BYTES), DriveState::Up);
    let drives = (0..size.drives).map(|n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight, state });
    let first = |count: usize| -> Vec<ReplicaPlacement> {
        (0..count as u32).map(|n| ReplicaPlacement { drive: DriveId(n), since: 0 }).collect()
    };
    ClusterLayout {
        map: ClusterMap::create(CLUSTER, scheme, drives.collect()).unwrap(),
        slots: SlotTable::even(size.shards).unwrap(),
        log_replicas: first(2 * scheme.parity() + 1),
        store_replicas: first(scheme.parity() + 1),
    }
}

/// Moves the replicas off absent drives, and completes the planned moves, which no drive may die in. The stores that
/// replace failed ones are still being filled afterwards.
async fn place_replicas(manager: &DriveManager) {
    loop {
        let before = manager.current().layout.clone();
        let mut stores = replica_status(manager.shards()).unwrap().into_iter().flat_map(|shard| shard.stores);
        let is_filling = stores.any(|store| matches!(store.state, StoreState::Filling | StoreState::Joining));
        manager.move_failed_replicas().await.unwrap();
        manager.settle_replicas().await.unwrap();
        let now = manager.current().layout.clone();
        if now.store_replicas.len() == now.map.scheme.parity() + 1 || (!is_filling && now == before) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl Core {
    /// Ends in order, as when it is told to.
    pub(crate) async fn close(&self) {
        self.files.write_back().flush_all().await.unwrap();
        self.manager.shards().finish().await;
        self.manager.close().await.unwrap();
    }

    /// Whether a metadata replica has moved while the frontend was running.
    pub(crate) fn have_replicas_moved(&self) -> bool {
        let (first, now) = (&self.first_layout, self.manager.current());
        first.log_replicas != now.layout.log_replicas || first.store_replicas != now.layout.store_replicas
    }

    /// The chunks of each open drive.
    fn chunks(&self) -> Vec<(DriveId, Vec<ChunkInfo>)> {
        let (current, mut all) = (self.manager.current(), Vec::new());
        for bay in &current.bays {
            let Ok(open) = &bay.open else { continue };
            let (mut chunks, mut from) = (Vec::new(), Some(ChunkKey::FIRST));
            while let Some(at) = from {
                let listed = open.chunks.list(at, drive::service::LIST_MAX).unwrap();
                from = listed.last().and_then(|last| last.key.next());
                chunks.extend(listed);
            }
            all.push((bay.drive, chunks));
        }
        all
    }

    /// The records of all shards agree with each other and with the chunks on the drives.
    pub(crate) async fn check(&self) {
        // One copy of a map may be just about to take the place of another.
        while let Err(MapError::Away(_) | MapError::Broken(_)) = self.checked().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn still(&self) -> Result<metadata::Views<ShardHandle>, MetadataError> {
        let shards = self.manager.shards();
        let open = || {
            let views = shards.view(Locking::Nobody);
            // In this process a view is opened by asking for it.
            shards.members().try_for_each(|(id, _)| views.of(id).map(drop))?;
            Ok(views)
        };
        shards.still(open).await
    }

    async fn checked(&self) -> Result<(), MapError> {
        let away = |error: MetadataError| MapError::Away(error.to_string());
        let views = self.still().await.map_err(away)?;
        let findings = sim::audit::audit(&views)?;
        assert!(findings.is_empty(), "{}", findings.join("\n"));
        let stored =
            |(id, shard): (ShardId, &ShardHandle)| Ok((id, shard.local_view().map_err(away)?.into_stored()));
        let stored = self.manager.shards().members().map(stored).collect::<Result<_, MapError>>()?;
        let ClusterLayout { map, slots, .. } = self.manager.current().layout.clone();
        let shards = fsck::Shards::new(slots, stored)?;
        let mut chunks = fsck::Chunks::new(map);
        for (id, listed) in self.chunks() {
            chunks.add(id, &listed);
            chunks.listed(id);
        }
        let mut checked = fsck::check(&shards, chunks)?;
        checked.look_at_shards(&shards)?;
        let report = checked.finish(&shards)?;
        // What a write has left that went elsewhere, and what faults have taken that parity makes good.
        let beside = [fsck::Kind::OrphanChunk, fsck::Kind::Degraded, fsck::Kind::Drive];
        let damage: Vec<_> = report.damage.into_iter().filter(|d| !beside.contains(&d.kind)).collect();
        assert!(damage.is_empty(), "{damage:#?}");
        Ok(())
    }

    /// When nothing is left of what was removed: what remains beside the root.
    pub(crate) async fn left(&self) -> Vec<String> {
        let views = self.still().await.unwrap();
        let records = sim::audit::Audit::read(&views).unwrap().remains();
        let mut left: Vec<String> = records.iter().map(|(what, count)| format!("{count} {what}")).collect();
        for (id, chunks) in self.chunks() {
            left.extend(chunks.iter().map(|chunk| format!("{:?} on drive {}", chunk.key, id.0)));
        }
        left
    }

    /// Of everything that the data plane has met.
    pub(crate) fn counters(&self) -> data::Counters {
        self.manager.store().counters()
    }
}
