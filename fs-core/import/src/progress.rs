//! The counters of a pass, and the list of what it could not copy.

use crate::digest;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};

/// Further problems are only counted.
const LIST_BYTES_MAX: usize = 8 << 20;
/// Further paths may be counted once in each walk.
const PATHS_MAX: usize = 1_000_000;

/// What a pass has done. Entries are names of any type.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Entries that the first walk has found.
    pub found: u64,
    /// Entries that were created or replaced.
    pub copied: u64,
    /// Entries of which only attributes or streams have changed.
    pub updated: u64,
    /// Entries that the second walk has compared.
    pub checked: u64,
    /// Entries that were deleted at the target.
    pub deleted: u64,
    /// Entries that only the target has, and that were kept. A directory counts as one.
    pub extra: u64,
    /// Entries with a [`Problem`].
    pub problems: u64,
    /// Bytes that were written.
    pub bytes: u64,
    /// Bytes that were read from both sides and found equal.
    pub verified_bytes: u64,
}

/// An entry that is missing or different at the target.
#[derive(Clone, Debug)]
pub struct Problem {
    /// Its path below the top directory, which is `.`.
    pub path: String,
    /// Why.
    pub reason: String,
}

/// Can be read while the pass runs.
#[derive(Debug, Default)]
pub struct Progress {
    pub(crate) counts: Mutex<Counts>,
    list: Mutex<List>,
    pub(crate) warnings: Mutex<BTreeSet<&'static str>>,
    /// The warning that the top directory has lost its own ACL.
    pub(crate) replaced_acl: Mutex<Option<String>>,
    /// The path of the first replaced file that was not the import's own, and the number of such files.
    pub(crate) overwritten: Mutex<Option<(String, u64)>>,
}

#[derive(Debug, Default)]
struct List {
    problems: Vec<Problem>,
    bytes: usize,
    paths: HashSet<u128>,
}

impl Progress {
    /// The counters now.
    pub fn counts(&self) -> Counts {
        *self.counts.lock()
    }

    /// The first problem of each entry, sorted by path.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = self.list.lock().problems.clone();
        problems.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        problems
    }

    /// The warning that has the former ACL of the top directory, once that ACL is replaced.
    pub fn replaced_acl(&self) -> Option<String> {
        self.replaced_acl.lock().clone()
    }

    /// What an administrator should know even of a complete pass.
    pub fn warnings(&self) -> Vec<String> {
        let overwritten = self.overwritten.lock().clone().map(|(path, count)| {
            format!(
                "replaced files that a user or another import may have written: {count}, first {path:.100}"
            )
        });
        let replaced_acl = self.replaced_acl();
        self.warnings
            .lock()
            .iter()
            .map(|text| (*text).to_owned())
            .chain(replaced_acl)
            .chain(overwritten)
            .collect()
    }

    /// Forgets what a repeat of both walks will find again.
    pub(crate) fn restart(&self) {
        *self.list.lock() = List::default();
        let mut counts = self.counts.lock();
        *counts = Counts { found: 0, checked: 0, extra: 0, problems: 0, ..*counts };
    }

    pub(crate) fn add_problem(&self, path: &str, reason: &str) {
        let (mut list, key) = (self.list.lock(), digest(path.as_bytes()));
        if list.paths.contains(&key) {
            return;
        }
        if list.paths.len() < PATHS_MAX {
            list.paths.insert(key);
        }
        self.counts.lock().problems += 1;
        if list.bytes < LIST_BYTES_MAX {
            list.bytes += size_of::<Problem>() + path.len() + reason.len();
            list.problems.push(Problem { path: path.to_owned(), reason: reason.to_owned() });
        }
    }
}
