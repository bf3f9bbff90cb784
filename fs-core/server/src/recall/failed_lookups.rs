//! Names that clients have looked for in vain. Only who looks for one again is let trust that there is none.
//!
//! Whoever makes a name has looked for it just before, under a lock of its folder that it keeps until the name is made. Two clients that make the
//! same name, as they do with files that stand for a lock, would otherwise each wait for the other to let go of what it has just heard.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use types::Leased;
use vfs::ClientId;

/// Names that are remembered at once, at most; of two that share a place the later.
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

    /// Whether `client` has looked for it before; from now on it has.
    pub(crate) fn again(&self, client: ClientId, missing: Leased) -> bool {
        let (place, number) = self.place(client, missing);
        place.swap(number, Ordering::Relaxed) == number
    }

    /// `client` makes that name.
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
    fn who_looks_again_and_has_not_made_it_is_known() {
        let sought = FailedLookups::default();
        let missing = |number| Leased::Missing(FileId::root(FsId(1)), number);
        let [one, two] = [1, 2].map(ClientId);
        assert!(!sought.again(one, missing(1)) && sought.again(one, missing(1)));
        assert!(!sought.again(two, missing(1)), "another has looked");
        sought.made(one, missing(1));
        assert!(!sought.again(one, missing(1)));
        let known = || (0..2 * PLACES as u64).filter(|number| sought.again(one, missing(*number))).count();
        known();
        let known = known();
        assert!(known < PLACES, "{known} are remembered");
    }
}
