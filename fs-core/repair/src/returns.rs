//! Drives that enter the cluster map with chunks, because their node was replaced and has returned.
//!
//! Such a drive is never erased as a whole. It takes back the cells that are not rebuilt yet (`targets`), and each
//! of its other chunks is deleted when its stripe is dead, or is fully protected without it.

use crate::{Failure, Worker, in_service};
use data::Strays;
use placement::ClusterMap;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use types::DriveId;

/// Which drives are new in the cluster map.
pub(crate) struct Returns {
    known: BTreeSet<DriveId>,
    /// Those whose strays have yet to be deleted.
    unswept: BTreeSet<DriveId>,
    /// Whether one may have chunks of filling cells, and the rebuild has not considered that yet.
    pub(crate) is_unplanned: bool,
}

impl Returns {
    pub(crate) fn new(map: &ClusterMap) -> Returns {
        Returns { known: in_service(map).collect(), unswept: BTreeSet::new(), is_unplanned: true }
    }

    pub(crate) fn is_swept(&self) -> bool {
        self.unswept.is_empty()
    }
}

impl Worker {
    pub(super) async fn note_returns(&self, map: &ClusterMap, returns: &mut Returns) {
        let now: BTreeSet<DriveId> = in_service(map).collect();
        for drive in &now - &returns.known {
            // A drive that cannot be listed may have chunks too.
            if !self.keeper.store().contents(drive).await.is_ok_and(|it| it.cells.is_empty()) {
                self.progress.has_copies.store(true, Ordering::Relaxed);
                returns.unswept.insert(drive);
                returns.is_unplanned = true;
                // Dead chunks would count as rebuilt ones, and take their space.
                if let Err(error) = self.sweep(drive, Strays::Dead).await {
                    tracing::warn!(%error, "a returned drive keeps the chunks of deleted files for now");
                }
            }
        }
        returns.unswept.retain(|drive| now.contains(drive));
        returns.known = now;
    }

    async fn sweep(&self, drive: DriveId, which: Strays) -> Result<(), Failure> {
        // A stripe that is not committed yet would be taken for dead.
        self.files.write_back().stripes_landed().await?;
        Ok(self.delete_strays_of(drive, which).await?)
    }

    /// Frees the space of returned drives, before they take their share of the cells again.
    pub(super) async fn sweep_returns(&self, returns: &mut Returns) -> Result<(), Failure> {
        while let Some(&drive) = returns.unswept.first() {
            self.sweep(drive, Strays::Surplus).await?;
            returns.unswept.remove(&drive);
            self.progress.audits_wanted.send_modify(|count| *count += 1);
        }
        Ok(())
    }

    /// A cell that a drive has taken back holds chunks of the stripes that were freed while it was away. The usage
    /// audit frees them. It runs concurrently, because it is slow.
    pub(super) async fn audit_after_returns(&self) {
        let mut wanted = self.progress.audits_wanted.subscribe();
        loop {
            let Ok(served) = wanted.wait_for(|count| *count > 0).await.map(|count| *count) else { return };
            if let Err(error) = self.files.maintenance().audit_usage().await {
                tracing::warn!(%error, "a returned drive's orphan chunks stay until the next usage audit");
            }
            self.progress.audits_wanted.send_modify(|count| *count -= served);
        }
    }
}
