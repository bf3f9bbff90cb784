//! The bounded cache of users or groups. Misses are kept apart, so that lookups of made-up names evict no user.

use identity::{DirectoryGroup, DirectoryUser, Key};
use quick_cache::Weighter;
use quick_cache::sync::Cache as Store;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An entry that cannot be refreshed is used for this long.
const OUTAGE_MAX: Duration = Duration::from_secs(24 * 3600);
const BYTES_MAX: u64 = 64 << 20;
const MISSES_MAX: usize = 10_000;

/// A user or a group.
pub(crate) trait Record: Send + Sync + 'static {
    /// All that it can be looked up by.
    fn keys(&self) -> Vec<Key>;
    fn bytes(&self) -> usize;
}

fn keys(name: &str, id: u32, sid: Option<&types::Sid>) -> Vec<Key> {
    [Key::Name(name.to_lowercase()), Key::Id(id)].into_iter().chain(sid.cloned().map(Key::Sid)).collect()
}

impl Record for DirectoryUser {
    fn keys(&self) -> Vec<Key> {
        keys(&self.name, self.uid, self.sid.as_ref())
    }

    fn bytes(&self) -> usize {
        256 + self.name.len() + self.dn.len() + 4 * self.groups.len()
    }
}

impl Record for DirectoryGroup {
    fn keys(&self) -> Vec<Key> {
        keys(&self.name, self.gid, self.sid.as_ref())
    }

    fn bytes(&self) -> usize {
        256 + self.name.len()
    }
}

#[derive(Clone)]
struct ByBytes;

impl<T: Record> Weighter<Key, (Instant, Arc<T>)> for ByBytes {
    fn weight(&self, _: &Key, (_, record): &(Instant, Arc<T>)) -> u64 {
        record.bytes() as u64
    }
}

/// What the directory last answered, and how long ago it was asked.
pub(crate) struct Cached<T> {
    pub(crate) age: Duration,
    pub(crate) record: Option<Arc<T>>,
}

pub(crate) struct Cache<T> {
    found: Store<Key, (Instant, Arc<T>), ByBytes>,
    missing: Store<Key, Instant>,
}

impl<T: Record> Cache<T> {
    pub(crate) fn new() -> Cache<T> {
        Cache { found: Store::with_weighter(10_000, BYTES_MAX, ByBytes), missing: Store::new(MISSES_MAX) }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Cached<T>> {
        let found = self.found.get(key).map(|(asked, record)| (asked, Some(record)));
        let (asked, record) = found.or_else(|| Some((self.missing.get(key)?, None)))?;
        Some(Cached { age: asked.elapsed(), record }).filter(|cached| cached.age < OUTAGE_MAX)
    }

    /// Replaces the old answer under all its keys: a deleted user must not live on under its id.
    pub(crate) fn put(&self, key: Key, asked: Instant, record: Option<Arc<T>>) {
        let keys = record.as_ref().map(|record| record.keys()).unwrap_or_default();
        if let Some((_, old)) = self.found.get(&key) {
            old.keys().iter().filter(|old| !keys.contains(old)).for_each(|old| drop(self.found.remove(old)));
        }
        let Some(record) = record else {
            self.found.remove(&key);
            return self.missing.insert(key, asked);
        };
        for key in keys.into_iter().chain([key]) {
            self.missing.remove(&key);
            self.found.insert(key, (asked, record.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misses_evict_nothing_and_a_deletion_removes_every_key() {
        let (cache, name) = (Cache::new(), Key::Name("staff".into()));
        let staff = Arc::new(DirectoryGroup { name: "Staff".into(), gid: 7, sid: None });
        cache.put(Key::Id(7), Instant::now(), Some(staff.clone()));
        (1000..50_000).for_each(|id| cache.put(Key::Id(id), Instant::now(), None));
        assert!(cache.missing.len() < 2 * MISSES_MAX);
        assert_eq!(cache.get(&name).unwrap().record, Some(staff));
        cache.put(name, Instant::now(), None);
        assert!(cache.get(&Key::Id(7)).is_none());
    }
}
