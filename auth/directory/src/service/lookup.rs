//! Lookups through the cache. An old answer stands in while the directory is slow or unreachable.

use super::{Service, Shared, unavailable};
use crate::cache::{Cache, Record};
use crate::connection::Connection;
use crate::{Error, idmap, posix};
use identity::{Answer, DirectoryGroup, DirectoryUser, Key, Lookup, Unavailable};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use telemetry::Counter;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// A lookup that has an old answer waits this long for a new one.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// A trusted domain that has failed is not asked for this long.
const PAUSE: Duration = Duration::from_secs(15);
const LANES: usize = 16;
const NAME_BYTES_MAX: usize = 256;

static HITS: Counter = Counter::new("directory.cached");
static QUERIES: Counter = Counter::new("directory.queried");
static STALE: Counter = Counter::new("directory.stale");
static FAILURES: Counter = Counter::new("directory.failed");

/// The lookups of this process, by result.
#[must_use]
pub fn lookups() -> [(&'static str, u64); 4] {
    [("cached", HITS.get()), ("queried", QUERIES.get()), ("stale", STALE.get()), ("failed", FAILURES.get())]
}

/// The lookups in progress for one domain. Those of one key share a lane, so only the first asks the directory.
#[derive(Default)]
pub(super) struct Lanes {
    lanes: [Arc<Mutex<()>>; LANES],
    hasher: RandomState,
    /// A refresh has timed out, and the domain has not answered since.
    is_slow: AtomicBool,
    /// When and why a trusted domain has failed. The joined domain has a probe instead.
    paused: parking_lot::Mutex<Option<(Instant, String)>>,
}

impl Lanes {
    pub(super) fn pause(&self, why: String) {
        *self.paused.lock() = Some((Instant::now(), why));
    }

    pub(super) fn refuse_during_pause(&self) -> Result<(), Unavailable> {
        let paused = self.paused.lock().clone().filter(|(since, _)| since.elapsed() < PAUSE);
        paused.map_or(Ok(()), |(_, why)| Err(Unavailable(why)))
    }

    /// A probe's success proves nothing while a lookup still hangs, for example on a server that it was referred to.
    pub(super) fn recover_if_idle(&self) {
        if self.is_slow.load(Ordering::Relaxed) && self.lanes.iter().all(|lane| lane.try_lock().is_ok()) {
            self.set_slow(false);
        }
    }

    fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::Relaxed);
    }
}

pub(super) type Fetch<'a, T> = Answer<'a, Result<Option<T>, Error>>;

/// How a kind of record is cached and fetched.
pub(super) trait Kind: Record + Sized {
    fn cache(shared: &Shared) -> &Cache<Self>;
    /// Those of the domain to ask; `None` if no domain can have the key.
    fn lanes<'a>(shared: &'a Shared, key: &Self::Key) -> Option<&'a Lanes>;
    fn fetch<'a>(shared: &'a Shared, connection: Connection, key: &'a Self::Key) -> Fetch<'a, Self>;
}

impl Kind for DirectoryUser {
    fn cache(shared: &Shared) -> &Cache<Self> {
        &shared.users
    }

    fn lanes<'a>(shared: &'a Shared, key: &Key) -> Option<&'a Lanes> {
        shared.lanes_of(key, idmap::is_usable)
    }

    fn fetch<'a>(shared: &'a Shared, connection: Connection, key: &'a Key) -> Fetch<'a, Self> {
        Box::pin(async move {
            match (shared.trusted(key), &shared.active_directory) {
                (Some(trusted), _) => trusted.user(&connection, key).await,
                (None, Some(domain)) => domain.user(&connection, key).await,
                (None, None) => posix::user(&connection, &shared.base, &shared.policy, key).await,
            }
        })
    }
}

impl Kind for DirectoryGroup {
    fn cache(shared: &Shared) -> &Cache<Self> {
        &shared.groups
    }

    fn lanes<'a>(shared: &'a Shared, key: &Key) -> Option<&'a Lanes> {
        shared.lanes_of(key, |gid| shared.policy.accepts_gid(gid))
    }

    fn fetch<'a>(shared: &'a Shared, connection: Connection, key: &'a Key) -> Fetch<'a, Self> {
        Box::pin(async move {
            match (shared.trusted(key), &shared.active_directory) {
                (Some(trusted), _) => trusted.group(&connection, key).await,
                (None, Some(domain)) => domain.group(&connection, key).await,
                (None, None) => posix::group(&connection, &shared.base, &shared.policy, key).await,
            }
        })
    }
}

impl Shared {
    fn lanes_of(&self, key: &Key, is_usable: impl Fn(u32) -> bool) -> Option<&Lanes> {
        let is_valid = match key {
            Key::Name(name) => (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control),
            Key::Id(id) => is_usable(*id),
            Key::Sid(_) => self.active_directory.is_some(),
        };
        let lanes = match self.trusted(key) {
            Some(trusted) => Some(&trusted.state.lanes),
            None => self.active_directory.as_ref().is_none_or(|it| it.may_have(key)).then_some(&self.lanes),
        };
        lanes.filter(|_| is_valid)
    }

    /// Runs in a task of its own, so that it finishes when the caller stops waiting, and a panic of ldap3 stays there.
    async fn refresh<T: Kind>(self: Arc<Self>, key: T::Key, _lane: OwnedMutexGuard<()>) -> Lookup<T> {
        let shared = &*self;
        if let Some(cached) = T::cache(shared).get(&key).filter(|cached| cached.age < shared.fresh_for) {
            return Ok(cached.record);
        }
        QUERIES.add(1);
        let asked = Instant::now();
        let fetched = shared.ask(false, |connection| T::fetch(shared, connection, &key)).await;
        let record = fetched.map_err(|error| {
            FAILURES.add(1);
            tracing::warn!(?key, "a lookup in {} failed: {error}", shared.domain.name);
            unavailable(error)
        })?;
        if let Some(lanes) = T::lanes(shared, &key) {
            lanes.set_slow(false);
        }
        let record = record.map(Arc::new);
        T::cache(shared).put(key, asked, record.clone());
        Ok(record)
    }
}

impl Service {
    pub(super) async fn lookup<T: Kind>(&self, key: T::Key) -> Lookup<T> {
        let Some(lanes) = T::lanes(&self.0, &key) else { return Ok(None) };
        let cached = T::cache(&self.0).get(&key);
        if let Some(cached) = cached.as_ref().filter(|cached| cached.age < self.0.fresh_for) {
            HITS.add(1);
            return Ok(cached.record.clone());
        }
        let lane = lanes.lanes[lanes.hasher.hash_one(&key) as usize % LANES].clone();
        let is_slow = lanes.is_slow.load(Ordering::Relaxed);
        let waits = cached.is_none() || !is_slow;
        let too_slow = || Unavailable("it does not answer in time".to_owned());
        let refreshed = async {
            self.0.refuse_during_outage().map_err(unavailable)?;
            lanes.refuse_during_pause()?;
            let lane = if waits { Some(lane.lock_owned().await) } else { lane.try_lock_owned().ok() };
            let refresh = lane.map(|lane| env::spawn(self.0.clone().refresh::<T>(key, lane)));
            let refresh = refresh.filter(|_| waits).ok_or_else(too_slow)?;
            refresh.await.map_err(|_| Unavailable("a server's reply is malformed".to_owned()))?
        };
        if cached.is_none() && !is_slow {
            return refreshed.await;
        }
        let refreshed = tokio::time::timeout(REFRESH_TIMEOUT, refreshed).await.unwrap_or_else(|_| {
            lanes.set_slow(true);
            Err(too_slow())
        });
        match (refreshed, cached) {
            (Err(_), Some(cached)) => {
                STALE.add(1);
                Ok(cached.record)
            }
            (refreshed, _) => refreshed,
        }
    }
}
