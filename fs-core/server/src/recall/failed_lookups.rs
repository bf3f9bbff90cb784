//! Tracks failed lookups. A client gets a negative-entry lease only on its second miss.
//!
//! A kernel looks a name up just before it creates it, and holds the directory's lock until the create is
//! done. Two clients that create the same name, as with lock files, would otherwise each wait for the other
//! to return the lease that it has just received.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use types::Leased;
use vfs::ClientId;

/// Size of the hash table. When two names collide, the later one replaces the earlier.
const PLACES: usize = 1 << 14;

pub(crate) struct FailedLookups {
    places: Box<[AtomicU64]>,
    hasher: RandomState,
}

impl Default for FailedLookups {
    fn default() -> FailedLookups {
        FailedLookups { places: (0..PLACES).map(|_| AtomicU64::new(0)).collect(), hasher: RandomState::new() }
    }
}

impl FailedLookups {
    fn place(&self, client: ClientId, missing: Leased) -> (&AtomicU64, u64) {
        let number = self.hasher.hash_one((client, missing));
        (&self.places[number as usize % PLACES], number)
    }

    /// Records a miss, and returns whether `client` has missed this name before.
    pub(crate) fn again(&self, client: ClientId, missing: Leased) -> bool {
        let (place, number) = self.place(client, missing);
        place.swap(number, Ordering::Relaxed) == number
    }

    /// Clears the recorded miss when `client` creates that name.
    pub(crate) fn made(&self, client: ClientId, missing: Leased) {
        let (place, number) = self.place(client, missing);
        let _ = place.compare_exchange(number, 0, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{FileId, FsId};

    #[test]
    fn a_second_miss_is_recognized_unless_the_client_created_the_name() {
        let failed_lookups = FailedLookups::default();
        let missing = |number| Leased::Missing(FileId::root(FsId(1)), number);
        let [one, two] = [1, 2].map(ClientId);
        assert!(!failed_lookups.again(one, missing(1)) && failed_lookups.again(one, missing(1)));
        assert!(!failed_lookups.again(two, missing(1)), "the miss was another client's");
        failed_lookups.made(one, missing(1));
        assert!(!failed_lookups.again(one, missing(1)));
        let known =
            || (0..2 * PLACES as u64).filter(|number| failed_lookups.again(one, missing(*number))).count();
        known();
        let known = known();
        assert!(known < PLACES, "{known} are remembered");
    }
}
