//! The entries that an open directory has fetched and that did not fit into the kernel's buffer.

use crate::prefetch::Fetch;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use types::{Cookie, FileId};
use vfs::{DirEntry, OpenId};

/// The open directories that have a remainder. Others fetch their entries again.
const OPENS_MAX: usize = 64;
/// POSIX lets a listing miss the changes since its start. This bounds the age of its names all the same.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Directories are hashed into this many groups.
const GROUPS: u64 = 1021;

pub(crate) struct Remainder {
    /// The place before the first entry.
    pub(crate) after: Cookie,
    pub(crate) entries: VecDeque<DirEntry>,
    /// The directory ends after the entries.
    pub(crate) end: bool,
    pub(crate) fetch: Arc<Fetch>,
}

#[derive(Default)]
pub(crate) struct Remainders {
    opens: Mutex<HashMap<OpenId, Remainder>>,
    /// When the last listing began in each group of directories.
    begun: Mutex<HashMap<u64, Instant>>,
    next_open: AtomicU64,
}

impl Remainders {
    pub(crate) fn open(&self) -> OpenId {
        OpenId(self.next_open.fetch_add(1, Ordering::Relaxed))
    }

    /// A listing begins. All opens fill one cache in the kernel, so none may add entries from before now.
    pub(crate) fn begin(&self, dir: FileId) {
        self.begun.lock().insert(dir.ino.0 % GROUPS, Instant::now());
    }

    /// Removes the remainder, and returns it if it is recent.
    pub(crate) fn take(&self, dir: FileId, open: OpenId) -> Option<Remainder> {
        let remainder = self.opens.lock().remove(&open)?;
        let (sent, begun) = (remainder.fetch.sent, self.begun.lock().get(&(dir.ino.0 % GROUPS)).copied());
        (sent.elapsed() < AGE_MAX && begun.is_none_or(|begun| begun <= sent)).then_some(remainder)
    }

    pub(crate) fn keep(&self, open: OpenId, remainder: Remainder) {
        let mut opens = self.opens.lock();
        if opens.len() >= OPENS_MAX {
            opens.retain(|_, remainder| remainder.fetch.sent.elapsed() < AGE_MAX);
        }
        if opens.len() < OPENS_MAX {
            opens.insert(open, remainder);
        }
    }
}
