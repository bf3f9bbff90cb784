//! The administrator's bound on the number of owners.

use super::groups::version_of;
use super::{ClusterNode, NodeError};
use control::documents::{DocumentError, Documents};
use control::owners::{COUNT_DOCUMENT, DEFERRED_COUNT_DOCUMENT, OwnerCount};
use control::snapshot;
use types::Feature;

impl ClusterNode {
    /// How many owners the administrator wants. Without [`Feature::ShardGroups`] there is one in any case.
    pub fn owner_count(&self) -> OwnerCount {
        match stored(self, COUNT_DOCUMENT) {
            Some(OwnerCount::ONE) => stored(self, DEFERRED_COUNT_DOCUMENT).unwrap_or(OwnerCount::ONE),
            Some(count) => count,
            None if self.supports(Feature::ShardGroups) && !self.is_standalone() => OwnerCount::All,
            None => OwnerCount::ONE,
        }
    }

    /// Sets that. The owners follow in the background.
    #[env::boxed]
    pub async fn set_owner_count(&self, count: OwnerCount) -> Result<(), NodeError> {
        if count != OwnerCount::ONE {
            self.require(Feature::ShardGroups)?;
        }
        if self.is_standalone() && count == self.owner_count() {
            return Ok(());
        }
        if self.get(DEFERRED_COUNT_DOCUMENT).is_some() {
            store(self, DEFERRED_COUNT_DOCUMENT, count).await?;
        }
        Ok(store(self, COUNT_DOCUMENT, count).await?)
    }
}

/// The number of owners for which there should be voters. All releases in a cluster must agree on it.
pub(super) fn voters_for_owners(node: &ClusterNode) -> usize {
    match node.supports(Feature::ShardGroups) {
        true => node.owner_count().limit(),
        false => stored(node, COUNT_DOCUMENT).map_or(1, OwnerCount::limit),
    }
}

fn stored(node: &ClusterNode, name: &str) -> Option<OwnerCount> {
    let document = node.get(name).filter(|_| node.supports(Feature::StoredOwnerCount))?;
    snapshot::decode(&document.content).ok()
}

async fn store(node: &ClusterNode, name: &str, count: OwnerCount) -> Result<(), DocumentError> {
    while stored(node, name) != Some(count) {
        match node.put(name, version_of(node, name), snapshot::encode(&count)).await {
            Err(DocumentError::Conflict) => {}
            done => return done,
        }
    }
    Ok(())
}
