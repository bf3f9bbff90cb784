//! Decides whether a shard may serve. The gate opens after recovery, and closes for good at the first fatal
//! error.

use crate::MetadataError;
use crate::fence::EndFlag;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use types::{FIRST_VERSION, ShardId};

pub(crate) struct Gate {
    shard: ShardId,
    open: AtomicBool,
    cluster_version: AtomicU32,
    stopped: OnceLock<MetadataError>,
    /// Set when the store has an undecodable record that another voter has intact. This voter then applies no more
    /// entries and begins no tenure, but stores its log and votes until the others can do without it.
    pub(crate) damaged: EndFlag,
}

impl Gate {
    pub(crate) fn new(shard: ShardId) -> Gate {
        Gate {
            shard,
            open: AtomicBool::new(false),
            cluster_version: AtomicU32::new(FIRST_VERSION),
            stopped: OnceLock::new(),
            damaged: EndFlag::default(),
        }
    }

    /// The cluster version that the shard has applied.
    pub(crate) fn cluster_version(&self) -> u32 {
        self.cluster_version.load(Ordering::Acquire)
    }

    pub(crate) fn set_cluster_version(&self, version: u32) {
        self.cluster_version.store(version, Ordering::Release);
    }

    /// From here on the store has every acknowledged command.
    pub(crate) fn open(&self) {
        self.open.store(true, Ordering::Release);
    }

    /// Sets [`Self::damaged`].
    pub(crate) fn mark_damaged(&self) {
        if self.damaged.set() {
            tracing::error!(
                shard = self.shard.0,
                "a record cannot be decoded, unlike its copy on another voter; this voter will be replaced as soon as the others are a quorum"
            );
        }
    }

    /// Stops the shard; the first reason stands.
    pub(crate) fn stop(&self, reason: &MetadataError) {
        let first = match reason {
            MetadataError::Closed => MetadataError::Closed,
            MetadataError::Stopped(_) => reason.clone(),
            other => MetadataError::Stopped(other.to_string()),
        };
        let closed = matches!(first, MetadataError::Closed);
        if self.stopped.set(first).is_ok() && !closed {
            tracing::error!(shard = self.shard.0, %reason, "the shard has stopped");
        }
    }

    /// Whether an answer from the store would be right. A lone voter is its own quorum; in a cluster the
    /// tenure and its lease must be checked as well.
    pub(crate) fn check(&self) -> Result<(), MetadataError> {
        match self.stopped.get() {
            Some(reason) => Err(reason.clone()),
            None if self.open.load(Ordering::Acquire) => Ok(()),
            None => Err(MetadataError::Stopped("it is not recovered yet".to_owned())),
        }
    }

    /// Why the shard stopped, once it has.
    pub(crate) fn stopped(&self) -> Option<MetadataError> {
        self.stopped.get().cloned()
    }

    /// The error for a request that the stop has interrupted.
    pub(crate) fn reason(&self) -> MetadataError {
        self.stopped.get().cloned().unwrap_or(MetadataError::Closed)
    }
}
