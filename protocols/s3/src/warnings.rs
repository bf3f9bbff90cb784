//! Logs each problem of a stored policy or rule once, not with every request that meets it.

use parking_lot::Mutex;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Warnings that are remembered. Beyond this, all may be logged again.
const REMEMBERED_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct Warnings(Mutex<HashSet<u64>>);

impl Warnings {
    pub(crate) fn log_once(&self, bucket: &str, problem: &str, consequence: &'static str) {
        let mut hasher = DefaultHasher::new();
        (bucket, problem).hash(&mut hasher);
        let mut logged = self.0.lock();
        if logged.len() >= REMEMBERED_MAX {
            logged.clear();
        }
        if logged.insert(hasher.finish()) {
            tracing::warn!(bucket, problem, "{consequence}");
        }
    }
}
