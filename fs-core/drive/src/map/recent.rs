//! What was read or written of a copy a moment ago.
//!
//! One operation on a name reads its folder, entry and inode three to five times on its way from the door to the shard. The engine
//! looks for each among all versions that it has in memory, which takes several microseconds.

use bytes::Bytes;
use lsm_tree::SeqNo;
use map::WriteSet;
use quick_cache::unsync::Cache;

/// So many keys are kept, each with no more than so many bytes of key and value.
const KEYS_MAX: usize = 512;
const BYTES_MAX: usize = 1024;

pub(super) struct Recent {
    cells: Cache<Box<[u8]>, Known>,
    /// The first moment that sees the last commit.
    since: SeqNo,
}

/// What a key has been from a moment on, up to the last commit.
struct Known {
    since: SeqNo,
    value: Option<Bytes>,
}

fn fits(key: &[u8], value: Option<&Bytes>) -> bool {
    key.len() + value.map_or(0, Bytes::len) <= BYTES_MAX
}

impl Recent {
    /// Of a copy that is as it is `since` a moment.
    pub(super) fn new(since: SeqNo) -> Recent {
        Recent { cells: Cache::new(KEYS_MAX), since }
    }

    /// The value that `key` had `at` a moment, or that it had none, if that is known.
    pub(super) fn get(&self, key: &[u8], at: SeqNo) -> Option<Option<Bytes>> {
        self.cells.get(key).filter(|known| known.since <= at).map(|known| known.value.clone())
    }

    /// Notes what was read `at` a moment, unless something was committed since.
    pub(super) fn read(&mut self, key: &[u8], value: Option<&Bytes>, at: SeqNo) {
        if at >= self.since && fits(key, value) {
            self.cells.insert(key.into(), Known { since: self.since, value: value.cloned() });
        }
    }

    /// To be called before anybody can look at the moment `since`, the first that sees `changes`.
    pub(super) fn committed(&mut self, changes: &WriteSet, since: SeqNo) {
        self.since = since;
        // Nobody reads a copy that follows another.
        if self.cells.is_empty() {
            return;
        }
        for (key, value) in changes.iter() {
            if !fits(key, value.as_ref()) {
                self.cells.remove(key);
                continue;
            }
            // A copy: the value may be a part of a large command.
            let value = value.as_deref().map(Bytes::copy_from_slice);
            self.cells.insert(key.into(), Known { since, value });
        }
    }
}
