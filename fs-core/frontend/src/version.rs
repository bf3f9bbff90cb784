//! The cluster version, which decides whether the features of a newer format may be used.

use crate::Frontend;
use types::FsError;

impl Frontend {
    /// The cluster version that all shards have. It never falls. Costs one atomic load.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        self.shards.cluster_version()
    }

    /// Checks that the features of cluster version `version` are switched on.
    ///
    /// # Errors
    /// [`FsError::NotSupported`] until the upgrade is finished.
    pub fn require_version(&self, version: u32) -> Result<(), FsError> {
        if self.cluster_version() >= version { Ok(()) } else { Err(FsError::NotSupported) }
    }
}
