//! As what clients have seen directories: one is delegated only to a client that knows it as it is, and never knew it otherwise.
//!
//! Linux takes a delegation before the attributes that come with it, and under one it takes a change for its own: it would keep the names that it has.

use quick_cache::unsync::Cache;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use types::FileId;
use vfs::ClientId;

/// Directories of all clients together; one that is forgotten is not delegated before it is seen again.
const REMEMBERED_MAX: usize = 1 << 16;
/// After so long a reply is taken to have arrived, also where nothing has followed it in its slot.
const ARRIVES_WITHIN: Duration = Duration::from_secs(1);

/// A directory, as one request finds it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sight {
    /// Its change attribute.
    pub(crate) change: u64,
    /// The slot of the request, among all of its client.
    pub(crate) channel: u32,
    pub(crate) at: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Known {
    /// The same since this first sight.
    Since(Sight),
    /// Of two mounts of the client one may still have it as it was; and it will likely change again.
    Changing,
}

pub(crate) struct Seen(Mutex<Cache<(ClientId, FileId), Known>>);

impl Default for Seen {
    fn default() -> Seen {
        Seen(Mutex::new(Cache::new(REMEMBERED_MAX)))
    }
}

impl Seen {
    fn table(&self) -> MutexGuard<'_, Cache<(ClientId, FileId), Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The client is told the change attribute of `dir`.
    pub(crate) fn told(&self, client: ClientId, dir: FileId, now: Sight) {
        let mut table = self.table();
        let known = match table.get(&(client, dir)) {
            None => Known::Since(now),
            Some(Known::Since(first)) if first.change != now.change => Known::Changing,
            Some(_) => return,
        };
        table.insert((client, dir), known);
    }

    /// Whether all that the client has of `dir` is as it is `now`.
    pub(crate) fn is_current(&self, client: ClientId, dir: FileId, now: Sight) -> bool {
        let Some(Known::Since(first)) = self.table().get(&(client, dir)).copied() else { return false };
        first.change == now.change && (first.channel == now.channel || first.at + ARRIVES_WITHIN <= now.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::FsId;

    #[test]
    fn what_was_told_counts_once_it_has_arrived_and_until_it_changes() {
        let (seen, client, dir) = (Seen::default(), ClientId(1), FileId::root(FsId(1)));
        let first = Sight { change: 1, channel: 0, at: Instant::now() };
        seen.told(client, dir, first);
        assert!(seen.is_current(client, dir, first) && !seen.is_current(ClientId(2), dir, first));

        let beside = Sight { channel: 1, ..first };
        assert!(!seen.is_current(client, dir, beside), "its reply may overtake the first");
        assert!(seen.is_current(client, dir, Sight { at: first.at + ARRIVES_WITHIN, ..beside }));

        let changed = Sight { change: 2, ..first };
        for _ in 0..3 {
            assert!(!seen.is_current(client, dir, changed));
            seen.told(client, dir, changed);
        }
    }
}
