//! Cache of data read from stripes. Stripes are immutable and their IDs are never reused, so entries are
//! never stale and need no invalidation: a file that changes refers to other stripes.

use bytes::Bytes;
use env::aligned::joined;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use types::StripeId;

/// The unit of caching and eviction; also the size of a typical large read.
const WINDOW: u32 = 1 << 20;
/// Windows up to this size are copied out of their source buffer. A larger window that is its whole buffer is
/// not copied, and may keep up to this many extra bytes allocated.
const COPIED: usize = 128 << 10;
/// Approximate overhead per window.
const WINDOW_COST: u64 = 256;
/// Window size assumed when the table is first sized; the table can grow.
const WINDOW_BYTES_LIKELY: u64 = 256 << 10;
/// Memory limit for large windows that were read only once. A longer streaming read reuses the same memory,
/// because getting fresh memory from the kernel costs more than half as much as the read itself.
const ONCE_BYTES_MAX: u64 = 64 << 20;
/// How many times the budget can be read through before the cache forgets that a window was read once.
const REMEMBERED: u64 = 4;

/// A stripe and the index of a window in it.
type Key = (StripeId, u32);

#[derive(Clone)]
struct Weight;

impl Weighter<Key, Bytes> for Weight {
    fn weight(&self, _: &Key, data: &Bytes) -> u64 {
        let beside = if data.len() > COPIED { COPIED as u64 } else { 0 };
        data.len() as u64 + beside + WINDOW_COST
    }
}

/// Deterministic hashing, which is safe because the server chooses the stripe IDs.
type Hashing = BuildHasherDefault<DefaultHasher>;
type Windows = Cache<Key, Bytes, Weight, Hashing>;

/// Windows of stripes, up to a budget.
pub(crate) struct ReadCache {
    /// `None` if the cache is disabled.
    kept: Option<Kept>,
    budget: u64,
    found: AtomicU64,
    missed: AtomicU64,
}

/// Read cache statistics since startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct ReadCacheUse {
    /// Capacity in bytes.
    pub budget: u64,
    /// Bytes in use.
    pub used: u64,
    /// Bytes served from the cache.
    pub found: u64,
    /// Bytes read from drives because of cache misses.
    pub missed: u64,
}

/// Two segments: a small one for windows read once, and the rest for windows read again.
struct Kept {
    once: Windows,
    again: Windows,
    /// The windows that are or were in `once`.
    seen: Cache<Key, ()>,
}

impl Kept {
    fn new(budget: u64) -> Kept {
        let of = |bytes| {
            let likely = usize::try_from(bytes / WINDOW_BYTES_LIKELY).unwrap_or(usize::MAX);
            Cache::with(likely, bytes, Weight, Hashing::default(), DefaultLifecycle::default())
        };
        let once = (budget / 2).min(ONCE_BYTES_MAX);
        let remembered = usize::try_from(budget * REMEMBERED / u64::from(WINDOW)).unwrap_or(usize::MAX);
        Kept { once: of(once), again: of(budget - once), seen: Cache::new(remembered.max(1)) }
    }

    fn get(&self, key: Key) -> Option<Bytes> {
        if let Some(window) = self.again.get(&key) {
            return Some(window);
        }
        let (_, window) = self.once.remove(&key)?;
        self.again.insert(key, window.clone());
        Some(window)
    }

    /// A large window that was never read before goes into `once`, where it may be evicted soon.
    fn put(&self, key: Key, window: Bytes) {
        let is_first = window.len() > COPIED && self.seen.get(&key).is_none();
        if is_first {
            self.seen.insert(key, ());
            self.once.insert(key, window);
        } else {
            self.again.insert(key, window);
        }
    }

    fn weight(&self) -> u64 {
        self.once.weight() + self.again.weight()
    }
}

impl ReadCache {
    /// Creates a cache of at most `budget` bytes; 0 disables it.
    pub(crate) fn new(budget: u64) -> ReadCache {
        let kept = (budget > 0).then(|| Kept::new(budget));
        ReadCache { kept, budget, found: AtomicU64::new(0), missed: AtomicU64::new(0) }
    }

    /// Returns `range` of a stripe if all of it is cached.
    pub(crate) fn get(&self, stripe: StripeId, range: Range<u32>) -> Option<Bytes> {
        let kept = self.kept.as_ref()?;
        let part = |index: u32| {
            let window = kept.get((stripe, index))?;
            let begin = index * WINDOW;
            let (from, to) = (range.start.max(begin) - begin, range.end.min(begin + WINDOW) - begin);
            (from <= to && to as usize <= window.len()).then(|| window.slice(from as usize..to as usize))
        };
        let (first, last) = (range.start / WINDOW, range.end.saturating_sub(1) / WINDOW);
        let parts: Option<Vec<Bytes>> = (first..=last.max(first)).map(part).collect();
        let data = joined(parts?);
        self.found.fetch_add(data.len() as u64, Ordering::Relaxed);
        Some(data)
    }

    /// Whether the byte `at` of a stripe is cached. This does not count as a use.
    pub(crate) fn has(&self, stripe: StripeId, at: u32) -> bool {
        let key = (stripe, at / WINDOW);
        self.kept
            .as_ref()
            .is_some_and(|kept| kept.again.peek(&key).or_else(|| kept.once.peek(&key)).is_some())
    }

    /// Caches the whole windows in `data`, which was read at offset `at` of a stripe of `length` bytes.
    pub(crate) fn put(&self, stripe: StripeId, length: u32, at: u32, data: &Bytes) {
        self.missed.fetch_add(data.len() as u64, Ordering::Relaxed);
        let Some(kept) = &self.kept else { return };
        let end = at + data.len() as u32;
        for index in at.div_ceil(WINDOW)..=end / WINDOW {
            let begin = index * WINDOW;
            let window = begin..length.min(begin.saturating_add(WINDOW));
            if !window.is_empty() && window.end <= end {
                let part = &data[(window.start - at) as usize..(window.end - at) as usize];
                let is_all = part.len() == data.len() && part.len() > COPIED;
                // A slice would keep all of the buffer alive.
                kept.put((stripe, index), if is_all { data.clone() } else { Bytes::copy_from_slice(part) });
            }
        }
    }

    /// Returns the statistics.
    pub(crate) fn usage(&self) -> ReadCacheUse {
        ReadCacheUse {
            budget: self.budget,
            used: self.kept.as_ref().map_or(0, Kept::weight),
            found: self.found.load(Ordering::Relaxed),
            missed: self.missed.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::sync::LazyLock;

    fn byte(stripe: u64, at: u32) -> u8 {
        (u64::from(at) * 31 + u64::from(at >> 12) + stripe) as u8
    }

    fn content(stripe: u64, range: Range<u32>) -> Bytes {
        range.map(|at| byte(stripe, at)).collect::<Vec<u8>>().into()
    }

    #[test]
    fn whole_windows_are_kept_and_parts_of_them_are_not() {
        let cache = ReadCache::new(64 << 20);
        let (one, length) = (StripeId(7), 2 * WINDOW + 5000);
        // The end of the stripe makes its last window whole.
        cache.put(one, length, WINDOW - 10, &content(7, WINDOW - 10..length));
        assert_eq!(cache.get(one, 0..10), None);
        assert_eq!(cache.get(one, WINDOW - 1..WINDOW + 1), None);
        assert_eq!(cache.get(one, WINDOW..WINDOW + 4096), Some(content(7, WINDOW..WINDOW + 4096)));
        assert_eq!(cache.get(one, 2 * WINDOW - 9..length), Some(content(7, 2 * WINDOW - 9..length)));
        assert_eq!(cache.get(StripeId(8), WINDOW..WINDOW + 1), None);
        cache.put(StripeId(8), 9000, 1, &content(8, 1..9000));
        cache.put(StripeId(8), 9000, 0, &content(8, 0..8999));
        assert_eq!(cache.get(StripeId(8), 1..8999), None);
        cache.put(StripeId(8), 9000, 0, &content(8, 0..9000));
        assert_eq!(cache.get(StripeId(8), 0..9000), Some(content(8, 0..9000)));
    }

    #[test]
    fn the_budget_holds_and_reread_windows_stay_cached() {
        let budget = 8 << 20;
        let cache = ReadCache::new(budget);
        let hot = StripeId(1);
        let window = content(1, 0..WINDOW);
        cache.put(hot, WINDOW, 0, &window);
        for stripe in 2..200 {
            assert!(cache.get(hot, 0..WINDOW).is_some(), "{stripe}");
            cache.put(StripeId(stripe), WINDOW, 0, &window);
            assert!(cache.usage().used <= budget);
        }
        assert!(cache.usage().used > budget / 2);
        let nothing = ReadCache::new(0);
        nothing.put(hot, WINDOW, 0, &window);
        assert_eq!(nothing.get(hot, 0..WINDOW), None);
        assert_eq!(nothing.usage(), ReadCacheUse { missed: u64::from(WINDOW), ..ReadCacheUse::default() });
    }

    #[test]
    fn streaming_uses_little_memory_and_a_second_pass_is_cached() {
        let cache = ReadCache::new(1 << 30);
        let window = content(1, 0..WINDOW);
        let stream = || {
            for stripe in 1..=300 {
                if cache.get(StripeId(stripe), 0..WINDOW).is_none() {
                    cache.put(StripeId(stripe), WINDOW, 0, &window);
                }
            }
            cache.usage()
        };
        assert!(stream().used <= ONCE_BYTES_MAX);
        assert!(stream().used > 250 << 20);
        let before = cache.usage().missed;
        assert_eq!(stream().missed, before);
    }

    /// Computed once, because a debug build takes far longer to generate these bytes than to cache them.
    static STRIPES: LazyLock<[Bytes; 4]> =
        LazyLock::new(|| [0, 1, 2, 3].map(|stripe| content(stripe, 0..5 * WINDOW / 2)));

    proptest! {
        #[test]
        fn cached_bytes_match_the_stripe(
            steps in prop::collection::vec((0u64..4, 0..5 * WINDOW / 2, 0..WINDOW + 9, any::<bool>()), 1..40),
        ) {
            let (cache, length) = (ReadCache::new(6 << 20), 5 * WINDOW / 2);
            for (stripe, at, bytes, put) in steps {
                let range = at..length.min(at + bytes);
                let expected = STRIPES[stripe as usize].slice(range.start as usize..range.end as usize);
                if put {
                    cache.put(StripeId(stripe), length, at, &expected);
                } else if let Some(data) = cache.get(StripeId(stripe), range) {
                    prop_assert_eq!(data, expected);
                }
            }
        }
    }
}
