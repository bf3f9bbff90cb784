//! The frontend's limits and thresholds.

use crate::{OpenArchive, Owners};
use env::Workers;
use std::time::Duration;

/// A frontend's resource limits and its thresholds for write-back and background work.
#[derive(Clone, Debug)]
pub struct Options {
    /// Limit on bytes written but not yet durable, over all files. Writers block above it.
    pub dirty_bytes_max: u64,
    /// The same limit at an owner with more memory, if that can be higher.
    pub peer_dirty_bytes_max: u64,
    /// Size of the read cache in bytes; 0 disables it.
    pub read_cache_bytes: u64,
    /// Dirty bytes in one file that trigger write-back.
    pub dirty_file_bytes: u64,
    /// Age of dirty data that triggers write-back.
    pub dirty_age: Duration,
    /// How long clients of the previous run have to reclaim their state.
    pub grace: Duration,
    /// Clients without a record that may reclaim too; see [`crate::ClientRecords::exempted`].
    pub returning: Vec<vfs::ClientId>,
    /// How long a file must be unchanged before its small writes are destaged to stripes.
    pub destage_age: Duration,
    /// Bytes of small writes in one slot at which they are destaged regardless of age.
    pub destage_bytes: u64,
    /// Interval between checks for slots with enough dead data to compact.
    pub compaction_period: Duration,
    /// Period within which all data is scrubbed; zero disables scrubbing.
    pub scrub_period: Duration,
    /// How long a request waits for an object store that fails or does not answer.
    pub tier_wait: Duration,
    /// How long an unneeded object of the tier or of an archive stays in its store.
    pub tier_delete_after: Duration,
    /// Reads the data that a restore has left in its archive. All owners must have it, or none.
    pub open_archive: Option<OpenArchive>,
    /// Number of entries at which a directory is split over shards; zero disables splitting.
    pub split_entries: u64,
    /// Interval at which changed directories are recounted; with zero their sizes are not kept.
    pub size_period: Duration,
    /// The threads that run background work.
    pub workers: Workers,
    /// The slots that this frontend owns, and the other owners.
    pub owners: Owners,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            dirty_bytes_max: 256 << 20,
            peer_dirty_bytes_max: 0,
            read_cache_bytes: 0,
            dirty_file_bytes: 16 << 20,
            dirty_age: Duration::from_secs(1),
            grace: Duration::from_secs(90),
            returning: Vec::new(),
            destage_age: Duration::from_secs(10),
            destage_bytes: 1 << 20,
            compaction_period: Duration::from_secs(3),
            scrub_period: Duration::from_secs(7 * 86_400),
            tier_wait: Duration::from_secs(20),
            tier_delete_after: Duration::ZERO,
            open_archive: None,
            split_entries: 1_000_000,
            size_period: Duration::ZERO,
            workers: Workers::default(),
            owners: Owners::default(),
        }
    }
}
