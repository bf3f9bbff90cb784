//! The first owner's records of nodes in maintenance and of lost stripes, and its check before a drive is erased.

use super::{NodeError, Ownership};
use crate::lost_stripes::{self, LostEdit, LostStripes};
use control::documents::{DocumentError, Documents};
use control::snapshot;
use control::topology::node_of_drive;
use control::topology::outage::{Erasure, MAINTENANCE_DOCUMENT, Maintenance};
use env::Clock;
use types::{DriveId, Feature};

impl Ownership {
    /// The members that are in maintenance now.
    pub fn maintenance(&self) -> Maintenance {
        let (_, mut maintenance): (_, Maintenance) = self.node.read(MAINTENANCE_DOCUMENT).unwrap_or_default();
        let (now, topology) = (env::steady::time(self.node.clock().now().seconds), self.node.topology());
        maintenance.0.retain(|id, until| *until > now && topology.members().any(|node| node.id == *id));
        maintenance
    }

    /// Keeps `node` from being replaced for the next `seconds`, and returns the end of that time. Without `force`,
    /// it returns `None` and changes nothing unless the node can be spared together with those in maintenance.
    #[env::boxed]
    pub async fn set_maintenance(
        &self,
        node: u32,
        seconds: u32,
        force: bool,
    ) -> Result<Option<i64>, NodeError> {
        self.node.require(Feature::Maintenance)?;
        let _one = self.changing.lock().await;
        let (topology, mut maintenance) = (self.node.topology(), self.maintenance());
        topology.drives_of(node)?;
        let until = env::steady::time(self.node.clock().now().seconds).saturating_add(seconds.into());
        maintenance.0.insert(node, until);
        let absent: Vec<u32> = maintenance.0.keys().copied().collect();
        if !force && !topology.impact(&self.observe(&self.node.reports()).without(&absent)).is_tolerable() {
            return Ok(None);
        }
        if seconds == 0 {
            maintenance.0.remove(&node);
        }
        self.write_document(MAINTENANCE_DOCUMENT, snapshot::encode(&maintenance)).await?;
        // Each node answers `node list` from its own copy.
        self.node.exchange_documents().await;
        Ok(Some(until))
    }

    /// The stripes that are recorded as damaged beyond repair.
    pub fn lost_stripes(&self) -> LostStripes {
        self.node.get(lost_stripes::NAME).map(|it| lost_stripes::decode(&it.content)).unwrap_or_default()
    }

    /// Changes that record durably. It stays empty while a release that ignores it could become the owner.
    pub async fn edit_lost_stripes(&self, edit: &LostEdit<'_>) -> Result<(), DocumentError> {
        let _one = self.changing.lock().await;
        let mut lost = self.lost_stripes();
        edit(&mut lost);
        if lost == self.lost_stripes() || !self.node.supports(Feature::LostStripeRecord) {
            return Ok(());
        }
        self.write_document(lost_stripes::NAME, snapshot::encode(&lost)).await
    }

    /// Refuses if one of `drives` has failed, but may still be readable and needed.
    #[env::boxed]
    pub async fn check_erasable(&self, drives: Vec<DriveId>, erasure: Erasure) -> Result<(), NodeError> {
        let (map, serving) = (self.store().map(), self.observe(&self.node.reports()).serving);
        let has_losses = !self.lost_stripes().is_empty();
        for drive in drives {
            if let Some(why) = erasure.objection(&map, drive, has_losses, |other| serving.contains(&other))
                && (!self.node.is_up(node_of_drive(drive)) || self.store().is_source(drive).await)
            {
                return Err(NodeError::Refused(why));
            }
        }
        Ok(())
    }
}
