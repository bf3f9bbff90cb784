//! The object tier: moves cold stripes into objects, reads them there, and deletes objects that no stripe is in.
//!
//! - `layout`: the bytes of an object.
//! - `mover`: finds the stripes that are old, or the coldest when the drives fill.
//! - `upload`: moves one bundle of stripes.
//! - `read`: ranged reads, with read-ahead.
//! - `reclaim`: deletes and scrubs objects, and sums them up.
//! - `damage`: checks an object, and finds the files of damaged ones.
//! - `walk`: the extents and paths of a tree.
//! - `report`: usage and outages, over all owners.
//! - `jobs`: `plexus tier fetch` and `release`.
//!
//! The reasons are in `docs/internals/tier.md`.

mod damage;
mod jobs;
mod layout;
mod mover;
mod read;
mod reclaim;
mod report;
mod upload;
mod walk;

pub use jobs::{TierJob, TierJobKind};
pub use namespace::tier::records::Policy as TierPolicy;
pub(crate) use report::TierShare;

use crate::owners::peers::Notice;
use crate::{Core, Room, Space};
use namespace::Action;
use namespace::tier::records::{Object, ObjectId};
use namespace::tier::{TierAction, queries};
use objects::{DeletionDelay, StoreError, Stores};
use parking_lot::{Mutex, RwLock};
use quick_cache::sync::Cache;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasherDefault, DefaultHasher, Hash};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore};
use types::{Cred, Feature, FsError, FsId, StripeId};

crate::core::service! {
    /// The object tier.
    pub Tier(TierState)
}

/// Stripes whose last read is remembered.
const READS_MAX: usize = 1 << 18;
/// Object records in memory, of up to 7 KiB each.
const RECORDS_MAX: usize = 1024;
/// Objects that are read from the drives and uploaded at the same time.
const UPLOADS_MAX: usize = 4;
/// Damaged objects that are remembered.
const DAMAGED_MAX: usize = 1000;
/// Objects whose retention is remembered.
const RETAINED_MAX: usize = 1 << 14;
/// Files that a job or the search for damage names.
const NAMED_FILES_MAX: usize = 1000;
/// How often a writer without space looks for progress.
const WRITER_POLL: Duration = Duration::from_millis(100);
/// A writer gives up after this many times [`crate::Options::tier_wait`] in which no space was freed.
const WRITER_WAITS: u32 = 6;

/// Hashes deterministically, so that a simulation replays.
type Table<K, V> = Cache<K, V, quick_cache::UnitWeighter, BuildHasherDefault<DefaultHasher>>;

fn table<K: Eq + Hash, V: Clone>(items: usize) -> Table<K, V> {
    Cache::with(items, items as u64, quick_cache::UnitWeighter, Default::default(), Default::default())
}

/// Why data were not moved.
#[derive(Clone, Debug, thiserror::Error)]
enum TierError {
    #[error("{0}")]
    Fs(#[from] FsError),
    #[error("object store {0}: {1}")]
    Store(String, StoreError),
    #[error("{0}")]
    OtherOwner(String),
    #[error("{0}")]
    Stripe(#[from] crate::StripeError),
    #[error("the filesystem has no tier policy")]
    NoPolicy,
    #[error(
        "some data stay on the drives: the filesystem that wrote them, such as a clone's origin, has no tier policy"
    )]
    Shared,
    #[error("the filesystem's objects have reached the capacity of its tier policy")]
    Full,
    #[error("data of {0} of its files cannot be read from the object store; all other data are fetched")]
    Unreadable(u64),
    #[error("some data cannot be read from the drives, and stay there; see `plexus fsck`")]
    Skipped,
}

/// A store whose last request has failed. Times are on the monotonic clock.
#[derive(Clone)]
struct Outage {
    since: Duration,
    last: Duration,
    error: String,
    /// A store may answer reads and probes, and still refuse uploads.
    is_of_upload: bool,
}

/// What a filesystem has in object stores.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct TierUsage {
    /// Objects with stripes in them.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Live stripes in them.
    pub stripes: u64,
    /// The stored bytes of these.
    pub live: u64,
}

impl std::ops::AddAssign for TierUsage {
    fn add_assign(&mut self, other: TierUsage) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.stripes += other.stripes;
        self.live += other.live;
    }
}

/// The state of the tier.
#[derive(Clone, Default, Debug)]
pub struct TierReport {
    /// The policies.
    pub policies: BTreeMap<FsId, TierPolicy>,
    /// Usage, as of a moment ago.
    pub usage: BTreeMap<FsId, TierUsage>,
    /// The stores whose last request has failed: for how long they have been failing, and the last error.
    pub outages: BTreeMap<String, (Duration, String)>,
    /// Store and key of objects that are missing or damaged.
    pub damaged: Vec<(String, String)>,
    /// Bytes uploaded since startup.
    pub uploaded: u64,
    /// Bytes downloaded since startup.
    pub downloaded: u64,
    /// Objects deleted since startup.
    pub deleted: u64,
}

/// The frontend's state of the tier.
pub struct TierState {
    stores: Stores,
    policies: RwLock<BTreeMap<FsId, TierPolicy>>,
    /// Held while a policy is changed.
    changing: AsyncMutex<()>,
    /// When stripes were last read, in seconds since 1970. It exists once there has been a policy.
    reads: OnceLock<Table<StripeId, i64>>,
    records: Table<ObjectId, Arc<Object>>,
    read_ahead: read::ReadAhead,
    /// Held while an object gets its number.
    numbering: AsyncMutex<()>,
    /// Held during a probe, since all probes have the same key.
    probing: AsyncMutex<()>,
    uploads: Semaphore,
    /// Objects that this frontend may yet commit.
    uploading: Mutex<BTreeSet<ObjectId>>,
    /// Wakes the mover.
    wake: Arc<Notify>,
    /// Set by a writer that has no space.
    is_starved: AtomicBool,
    /// Passes of the mover that could not help such a writer.
    stuck_passes: AtomicU64,
    /// Set when the objects must be looked through again.
    needs_reclaim: AtomicBool,
    usage: Mutex<BTreeMap<FsId, TierUsage>>,
    outages: Mutex<BTreeMap<String, Outage>>,
    damaged: Mutex<BTreeMap<ObjectId, (String, String)>>,
    /// Retired objects that their bucket still retains, and when to try again on the monotonic clock.
    retained: Table<ObjectId, Duration>,
    search: Mutex<damage::Search>,
    /// An object is closed when it has this many bytes.
    object_bytes: AtomicU64,
    jobs: Mutex<jobs::Jobs>,
    uploaded: AtomicU64,
    downloaded: AtomicU64,
    deleted: AtomicU64,
}

impl Default for TierState {
    fn default() -> TierState {
        TierState {
            stores: Stores::default(),
            policies: RwLock::default(),
            changing: AsyncMutex::default(),
            reads: OnceLock::new(),
            records: table(RECORDS_MAX),
            read_ahead: read::ReadAhead::default(),
            numbering: AsyncMutex::default(),
            probing: AsyncMutex::default(),
            uploads: Semaphore::new(env::share::budget(UPLOADS_MAX)),
            uploading: Mutex::default(),
            wake: Arc::default(),
            is_starved: AtomicBool::new(false),
            stuck_passes: AtomicU64::new(0),
            needs_reclaim: AtomicBool::new(true),
            usage: Mutex::default(),
            outages: Mutex::default(),
            damaged: Mutex::default(),
            retained: table(RETAINED_MAX),
            search: Mutex::default(),
            object_bytes: AtomicU64::new(upload::OBJECT_BYTES),
            jobs: Mutex::default(),
            uploaded: AtomicU64::new(0),
            downloaded: AtomicU64::new(0),
            deleted: AtomicU64::new(0),
        }
    }
}

impl TierState {
    /// Call when records of tiered stripes have been deleted.
    pub(crate) fn stripes_died(&self) {
        self.needs_reclaim.store(true, Ordering::Relaxed);
    }

    /// Has the mover make room for a writer.
    pub(crate) fn starve(&self) {
        self.is_starved.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    fn is_damaged(&self, id: ObjectId) -> bool {
        self.damaged.lock().contains_key(&id)
    }

    fn note_damage(&self, id: ObjectId, object: &Object, what: &str) {
        let (mut damaged, key) = (self.damaged.lock(), layout::key(object));
        if damaged.len() < DAMAGED_MAX && damaged.insert(id, (object.store.clone(), key.clone())).is_none() {
            tracing::error!(store = object.store, key, "an object of the tier {what}");
        }
    }
}

/// Starts the tier's background work, which ends with the frontend.
pub(crate) fn start(weak: Weak<Core>) {
    env::spawn(mover::run(weak.clone()));
    env::spawn(reclaim::run(weak.clone()));
    env::spawn(reclaim::scrub(weak));
}

impl<'a> Tier<'a> {
    /// The object stores by name. The caller keeps them equal to the settings.
    #[must_use]
    pub fn object_stores(self) -> &'a Stores {
        &self.state.stores
    }

    /// Stops or resumes the deletion of objects, also those of archives. Their records stay meanwhile.
    pub fn keep_objects(self, keeps: bool) {
        if self.state.stores.is_copy() != keeps {
            self.state.stores.set_copy(keeps);
            self.reclaim_soon();
        }
    }

    /// Has the objects looked through for those that can be deleted.
    pub fn reclaim_soon(self) {
        self.state.needs_reclaim.store(true, Ordering::Relaxed);
    }

    /// The delay between condemning and deleting an object, also one of an archive.
    #[must_use]
    pub fn deletion_delay(self) -> DeletionDelay {
        let (earliest, latest) = (self.core.clock.earliest().seconds, self.core.clock.latest().seconds);
        DeletionDelay { length: self.core.options.tier_delete_after, earliest, latest }
    }

    /// False while a recovery waits for its confirmation, since the metadata may lack references to objects.
    #[must_use]
    pub fn may_free(self) -> bool {
        self.core.stripes.may_free()
    }

    pub(crate) async fn load_tier_policies(self) -> Result<(), FsError> {
        let look = |map: &dyn map::OrderedMap| self.core.undecodable.skip(map, queries::policies);
        let policies = self.core.unlocked(|| self.core.query_with_removed(look)).await?;
        if !policies.is_empty() {
            self.state.reads.get_or_init(|| table(READS_MAX));
        }
        *self.state.policies.write() = policies.into_iter().collect();
        Ok(())
    }

    /// Sets or removes a filesystem's policy. Data that have moved stay where they are.
    ///
    /// # Errors
    /// [`FsError::NotSupported`] without [`Feature::Tier`]; [`FsError::NotFound`]; any error from the shards.
    #[env::boxed]
    pub async fn set_tier_policy(&self, fs: FsId, policy: Option<TierPolicy>) -> Result<(), FsError> {
        self.core.require(Feature::Tier)?;
        let _one = self.state.changing.lock().await;
        let set = self.propose_tier(TierAction::SetPolicy { fs, policy }).await;
        let own = self.load_tier_policies().await;
        self.state.wake.notify_one();
        self.core.peers().publish(Notice::TierPolicies).await.and(own).and(set)
    }

    /// Reads the policies that another owner has changed.
    pub(crate) async fn reload_tier_policies(self) -> Result<(), FsError> {
        let _one = self.state.changing.lock().await;
        self.load_tier_policies().await?;
        self.state.wake.notify_one();
        Ok(())
    }

    async fn propose_tier(self, action: TierAction) -> Result<(), FsError> {
        self.core.propose_as(Cred::root(), FsId(0), Action::Tier(action)).await.map(drop)
    }

    /// Keeps a stripe that a client reads from being cold.
    pub(crate) fn note_read(self, stripe: StripeId) {
        if let Some(reads) = self.state.reads.get() {
            let now = self.core.clock.now().seconds;
            if reads.peek(&stripe) != Some(now) {
                reads.insert(stripe, now);
            }
        }
    }

    /// Adds the capacity of a filesystem's tier to the space on the drives.
    pub(crate) fn space_with_tier(self, fs: FsId) -> Space {
        let Space { total, free, available } = self.core.space();
        let policy = self.state.policies.read().get(&fs).cloned();
        let (capacity, room) = policy.map_or((0, 0), |policy| (policy.capacity, self.tier_room(fs, &policy)));
        let room = if self.core.stripes.metadata_room() == Room::Ample { room } else { 0 };
        Space {
            total: total.saturating_add(capacity),
            free: free.saturating_add(room),
            available: available.saturating_add(room),
        }
    }

    /// Has the mover make room on the drives. Returns true when space has been freed since the counter of freed
    /// bytes was `freed`, and false when none can be expected.
    pub(crate) async fn wait_for_tier(self, freed: u64) -> bool {
        let tier = self.state;
        let stuck = self.stuck_passes();
        let deadline = self.core.clock.monotonic() + self.core.options.tier_wait * WRITER_WAITS;
        while !tier.policies.read().is_empty() && self.core.stripes.metadata_room() == Room::Ample {
            tier.starve();
            self.core.peers().post(Notice::Starved);
            tokio::time::sleep(WRITER_POLL).await;
            self.core.peers().exchange_news().await;
            // The first of these passes may have begun before this wait.
            let is_stuck = self.stuck_passes().iter().zip(&stuck).all(|(now, then)| *now >= then + 2);
            if self.core.maintenance().background().freed != freed {
                self.core.stripes.look_at_usage().await;
                return true;
            }
            if is_stuck || self.core.clock.monotonic() > deadline {
                break;
            }
        }
        false
    }

    /// Sends a request to the store `name` within `timeout`, and keeps track of whether the store works.
    async fn request<T, F: Future<Output = Result<T, StoreError>>>(
        self,
        name: &str,
        (timeout, is_upload): (Duration, bool),
        send: impl FnOnce(objects::Store) -> F,
    ) -> Result<T, StoreError> {
        let sent = async { send(self.state.stores.get(name)?).await };
        let late = |_| Err(StoreError::Failed(format!("no answer within {} s", timeout.as_secs())));
        let result = tokio::time::timeout(timeout, sent).await.unwrap_or_else(late);
        let (mut outages, now) = (self.state.outages.lock(), self.core.clock.monotonic());
        match &result {
            Err(error) if is_upload || *error != StoreError::NotFound => {
                let outage = outages.entry(name.to_owned()).or_insert_with(|| {
                    tracing::warn!(store = name, %error, "an object store is failing");
                    Outage { since: now, last: now, error: String::new(), is_of_upload: false }
                });
                (outage.last, outage.error) = (now, error.to_string());
                outage.is_of_upload |= is_upload;
            }
            _ => {
                let is_over = |it: &Outage| is_upload || !it.is_of_upload || now > it.last + mover::RETRY_MAX;
                if outages.get(name).is_some_and(is_over) {
                    tracing::info!(store = name, "an object store works again");
                    outages.remove(name);
                }
            }
        }
        result
    }
}
