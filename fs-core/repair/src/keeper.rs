//! The keeper of the cluster map, as the background task sees it: a single node's drives, or a cluster's owner.

use super::{Failure, Progress};
use control::topology::{drive_number, node_of_drive};
use data::{StripeStore, Workers};
use frontend::Frontend;
use node::cluster_node::{Ownership, RemoteWorkers};
use node::drives::DriveManager;
use node::lost_stripes::{LostEdit, LostStripes};
use placement::{ClusterMap, DriveState, Scheme};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::limits::BLOCK_BYTES;
use types::{DriveId, FsError};

/// A change of the cluster map. It may be applied again if the map changes meanwhile.
pub type MapEdit<'a> = dyn Fn(&mut ClusterMap) + Send + Sync + 'a;

/// Stores the cluster map, and knows the state of its drives.
#[env::boxed]
pub trait MapKeeper: Send + Sync + 'static {
    /// The stripe store, which has the current map.
    fn store(&self) -> &StripeStore;
    /// Waits for the next change of the map.
    async fn changed(&self);
    /// The drives that take reads and writes.
    fn serving(&self) -> BTreeSet<DriveId>;
    /// Whether all restarted nodes have been found to have their chunks.
    fn is_checked(&self) -> bool;
    /// The other nodes, if there can be any.
    fn workers(&self) -> Option<Arc<dyn Workers>>;
    /// The nodes that have not answered for at least `silence`, except those in maintenance.
    fn silent_nodes(&self, silence: Duration) -> Vec<u32>;
    /// Takes drives out of service for good, as `drive fail` does.
    async fn give_up(&self, drives: &[DriveId]) -> Result<(), Failure>;
    /// Changes the map. When this returns, with or without an error, the store has the map that is durable.
    async fn edit(&self, edit: &MapEdit<'_>) -> Result<(), Failure>;
    /// The stripes that are recorded as damaged beyond repair.
    fn lost_stripes(&self) -> LostStripes;
    /// Changes that record atomically and durably.
    async fn edit_lost(&self, edit: &LostEdit<'_>) -> Result<(), Failure>;
    /// Removes emptied drives, and begins a change of the protection that was waiting for nodes. Returns what such a
    /// change is still waiting for.
    async fn settle(
        &self,
        map: &ClusterMap,
        files: &Frontend,
        progress: &Progress,
    ) -> Result<Option<String>, Failure>;
}

/// The bytes on drives that all data take once they have `scheme`; an upper bound if they must be re-encoded.
pub async fn bytes_needed(files: &Frontend, map: &ClusterMap, scheme: Scheme) -> Result<u64, FsError> {
    let totals = files.stripe_totals().await?;
    // A header for each chunk, and at most a block of padding.
    let per_chunk_index = totals.data / scheme.data() as u64 + totals.count * 2 * BLOCK_BYTES as u64;
    let is_as_stored = scheme == map.scheme && map.former_tables().is_empty();
    let stored = if is_as_stored { totals.stored } else { per_chunk_index * scheme.width() as u64 };
    Ok(stored + files.write_back().set_aside() + files.write_back().reserved_for_dirty())
}

#[env::boxed]
impl MapKeeper for DriveManager {
    fn store(&self) -> &StripeStore {
        DriveManager::store(self)
    }

    async fn changed(&self) {
        DriveManager::changed(self).await;
    }

    fn serving(&self) -> BTreeSet<DriveId> {
        let current = self.current();
        current.bays.iter().map(|bay| bay.drive).filter(|drive| current.serves(*drive)).collect()
    }

    fn is_checked(&self) -> bool {
        true
    }

    fn workers(&self) -> Option<Arc<dyn Workers>> {
        None
    }

    fn silent_nodes(&self, _: Duration) -> Vec<u32> {
        Vec::new()
    }

    async fn give_up(&self, drives: &[DriveId]) -> Result<(), Failure> {
        for drive in drives {
            self.fail(drive_number(*drive)).await?;
        }
        Ok(())
    }

    async fn edit(&self, edit: &MapEdit<'_>) -> Result<(), Failure> {
        Ok(self.edit_map(edit).await?)
    }

    fn lost_stripes(&self) -> LostStripes {
        DriveManager::lost_stripes(self)
    }

    async fn edit_lost(&self, edit: &LostEdit<'_>) -> Result<(), Failure> {
        Ok(self.edit_lost_stripes(edit).await?)
    }

    async fn settle(&self, _: &ClusterMap, _: &Frontend, _: &Progress) -> Result<Option<String>, Failure> {
        self.settle_replicas().await?;
        self.finish_drains().await?;
        Ok(None)
    }
}

#[env::boxed]
impl MapKeeper for Ownership {
    fn store(&self) -> &StripeStore {
        Ownership::store(self)
    }

    async fn changed(&self) {
        self.map_changed().await;
    }

    fn serving(&self) -> BTreeSet<DriveId> {
        self.observe(&self.node().reports()).serving
    }

    fn is_checked(&self) -> bool {
        self.unchecked_runs(&self.node().reports()).is_empty()
    }

    fn workers(&self) -> Option<Arc<dyn Workers>> {
        Some(Arc::new(RemoteWorkers::new(self.node().clone(), Ownership::store(self).writer())))
    }

    fn silent_nodes(&self, silence: Duration) -> Vec<u32> {
        let (node, maintenance) = (self.node(), self.maintenance());
        let is_silent =
            |id: &u32| !node.is_up(*id) && node.silence_of(*id) >= silence && !maintenance.0.contains_key(id);
        node.topology().members().map(|member| member.id).filter(is_silent).collect()
    }

    async fn give_up(&self, drives: &[DriveId]) -> Result<(), Failure> {
        if drives.iter().any(|drive| self.maintenance().0.contains_key(&node_of_drive(*drive))) {
            return Err("its node is in maintenance".into());
        }
        let changed = self.change(|topology, observed| {
            drives.iter().try_for_each(|drive| topology.fail_drive(drive_number(*drive), observed))
        });
        Ok(changed.await?)
    }

    fn lost_stripes(&self) -> LostStripes {
        Ownership::lost_stripes(self)
    }

    async fn edit_lost(&self, edit: &LostEdit<'_>) -> Result<(), Failure> {
        Ok(self.edit_lost_stripes(edit).await?)
    }

    async fn edit(&self, edit: &MapEdit<'_>) -> Result<(), Failure> {
        Ok(self.edit_map(edit).await?)
    }

    async fn settle(
        &self,
        map: &ClusterMap,
        files: &Frontend,
        progress: &Progress,
    ) -> Result<Option<String>, Failure> {
        if map.drives.iter().any(|drive| drive.state == DriveState::Draining) {
            let finished = self.change(|topology, observed| {
                // A drive without cells may have returned with chunks that are needed.
                let serves = |drive: DriveId| observed.serving.contains(&drive);
                let may_have_lost_chunks =
                    !Ownership::lost_stripes(self).is_empty() && !crate::in_service(map).all(serves);
                if map.is_complete(serves) && !may_have_lost_chunks {
                    topology.finish_drains();
                }
                Ok(())
            });
            finished.await?;
        }
        let topology = self.node().topology();
        if !topology.awaits_spreading() {
            return Ok(None);
        }
        // Until its drives are in the map, a node does not count.
        let has_drives =
            |node: &&control::topology::NodeRecord| node.drives.iter().any(|id| map.drive(*id).is_some());
        let (joined, wanted) = (topology.members().filter(has_drives).count(), topology.founding_nodes);
        if joined < usize::from(wanted) {
            return Ok(Some(format!(
                "all data are on node 1 until {wanted} nodes have joined; there are {joined}"
            )));
        }
        let stored = bytes_needed(files, map, topology.scheme).await?;
        let _paused = progress.pause_moves().await;
        let spread = self.change(|now, _| now.set_protection(now.scheme, stored)).await;
        Ok(spread.err().map(|error| format!("the data cannot be spread yet: {error}")))
    }
}
