//! The cluster version, which decides whether the features of a newer format may be used.

use crate::Frontend;
use types::{Feature, NeedsUpgrade};

impl Frontend {
    /// The cluster version that all shards have. It never falls. Costs one atomic load.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        self.shards.cluster_version()
    }

    /// Whether the cluster version allows `feature`.
    #[must_use]
    pub fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.cluster_version())
    }

    /// Refuses a feature that the cluster version does not allow.
    ///
    /// # Errors
    /// Until the upgrade is finished.
    pub fn require(&self, feature: Feature) -> Result<(), NeedsUpgrade> {
        feature.require(self.cluster_version())
    }
}
