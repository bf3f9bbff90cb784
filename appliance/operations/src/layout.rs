//! What a single node and a cluster's owner share of the commands that add and remove drives, change the protection
//! and finish an upgrade.

use crate::filesystems::CoreAdmin;
use admin::errors::failed;
use admin::{
    ControlError, DriveHealth, DrivesHealth, ErrorKind, LayoutStatus, NodeRelease, SetProtection,
    UpgradeStatus,
};
use data::StripeStore;
use drive::DriveStat;
use node::cluster_node::Release;
use placement::{ClusterMap, Scheme};
use repair::bytes_needed;
use std::time::Duration;
use tokio::sync::MutexGuard;
use types::DriveId;

/// How long a change of the protection waits for `fsck`, or for a move of cells to switch.
const STILL_TIMEOUT: Duration = Duration::from_secs(10);

/// `nodes`: the id of each, whether it is up, and its release.
pub(crate) fn upgrade_status(
    version: u32,
    nodes: impl IntoIterator<Item = (u32, bool, Option<Release>)>,
) -> UpgradeStatus {
    let node = |(id, up, release): (u32, bool, Option<Release>)| NodeRelease {
        id,
        up,
        newest_version: release.as_ref().map(|release| release.newest_version),
        release: release.map(|release| release.name),
    };
    UpgradeStatus {
        version,
        newest_version: types::NEWEST_VERSION,
        nodes: nodes.into_iter().map(node).collect(),
    }
}

impl CoreAdmin {
    /// The bytes that the remaining drives must hold after a drain.
    pub(crate) async fn prepare_drain(&self, map: &ClusterMap) -> Result<u64, ControlError> {
        bytes_needed(&self.files, map, map.scheme).await.map_err(|error| failed("accounts", error))
    }

    /// The scheme that is asked for, the bytes that the data would take with it, and a guard to hold while it is set.
    pub(crate) async fn prepare_protection(
        &self,
        map: &ClusterMap,
        request: &SetProtection,
    ) -> Result<(Scheme, u64, MutexGuard<'_, ()>), ControlError> {
        let scheme = request.protection.trim().to_ascii_lowercase().parse::<Scheme>();
        let scheme = scheme.map_err(|error| ControlError::new(ErrorKind::Invalid, error.to_string()))?;
        let still = tokio::time::timeout(STILL_TIMEOUT, self.rebuilt.pause_moves()).await;
        let still = still
            .map_err(|_| ControlError::new(ErrorKind::Conflict, "fsck is running; try again after it"))?;
        let stored =
            bytes_needed(&self.files, map, scheme).await.map_err(|error| failed("accounts", error))?;
        Ok((scheme, stored, still))
    }
}

/// The repair task's status as the API reports it.
pub(crate) fn report(map: &ClusterMap, status: repair::Status) -> LayoutStatus {
    let repair::Status { nodes, unreadable_bytes, bytes_by_failures_left, work } = status;
    let share = |(node, data::NodeWork { stored, rebuilt, moved, reencoded })| admin::NodeShare {
        node,
        stored,
        rebuilt,
        moved,
        reencoded,
    };
    let work = work.map(|repair::Work { kind, done, left, seconds_left, waiting }| {
        let kind = match kind {
            repair::WorkKind::Planning => admin::WorkKind::Planning,
            repair::WorkKind::Rebuild => admin::WorkKind::Rebuild,
            repair::WorkKind::Rebalance => admin::WorkKind::Rebalance,
            repair::WorkKind::Reencode => admin::WorkKind::Reencode,
            repair::WorkKind::Remove => admin::WorkKind::Remove,
        };
        admin::LayoutWork { kind, done, left, seconds_left, waiting }
    });
    LayoutStatus {
        nodes: nodes.into_iter().map(share).collect(),
        protection: map.scheme.to_string(),
        unreadable_bytes,
        bytes_by_failures_left,
        work,
    }
}

/// The report on open drives, each given with its number.
pub(crate) fn drive_health(
    store: &StripeStore,
    drives: impl Iterator<Item = (u32, DriveId, DriveStat)>,
) -> DrivesHealth {
    let report = |(number, id, stat): (u32, DriveId, DriveStat)| DriveHealth {
        id: number,
        errors: stat.errors,
        damaged_chunks: stat.corrupt,
        latency_ms: store.drive_latency(id).map(|latency| latency.as_secs_f64() * 1e3),
    };
    DrivesHealth { drives: drives.map(report).collect() }
}
