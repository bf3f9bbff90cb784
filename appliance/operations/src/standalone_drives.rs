//! The reports on the drives of a standalone node, which are its failure domains, and changes to them.

use crate::errors::{control_error, drive_error};
use crate::filesystems::StorageStatus;
use admin::{ControlError, DriveState, ErrorKind};
use drive::footprint::metadata_bytes;
use env::SpawnOn;
use node::bays::Bay;
use node::cluster_node::ClusterNode;
use node::drives::{DriveChangeError, DriveFault, DriveManager};
use node::headrooms::Headrooms;
use std::sync::Arc;

/// Runs `work` to its end, also if the caller goes away or the tenure ends.
pub(crate) async fn run<T, F>(
    node: &ClusterNode,
    work: impl FnOnce(Arc<DriveManager>) -> F,
) -> Result<T, ControlError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, DriveChangeError>> + Send + 'static,
{
    let ended = node.runtime().spawn_boxed(work(node.drive_manager().map_err(control_error)?)).await;
    ended.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?.map_err(drive_error)
}

pub(crate) async fn storage(
    drives: &DriveManager,
    headrooms: &Headrooms,
) -> Result<StorageStatus, ControlError> {
    let current = drives.current();
    let open = || current.bays.iter().filter_map(|bay| bay.open.as_ref().ok().map(|open| (bay, open)));
    let stats = open().map(|(_, open)| open.chunks.stat()).collect();
    let directories: Vec<_> = open().map(|(bay, _)| bay.path.clone()).collect();
    let metadata = tokio::task::spawn_blocking(move || {
        directories.iter().map(|path| metadata_bytes(path)).sum::<std::io::Result<u64>>()
    });
    let metadata = metadata.await.unwrap_or_else(|error| Err(error.into()));
    let report = |DriveFault { drive, reason, repaired, in_use }| admin::DriveFault {
        drive,
        reason,
        repaired,
        in_use,
        full: false,
    };
    let full = current.bays.iter().filter(|bay| headrooms.is_full(bay.drive)).map(|bay| admin::DriveFault {
        drive: u32::from(bay.number),
        reason: format!("the file system of {} is full", bay.path.display()),
        full: true,
        ..admin::DriveFault::default()
    });
    Ok(StorageStatus {
        parity: current.layout.map.scheme.parity(),
        damage: current.worst_damage(),
        metadata_failures_left: drives.metadata_failures_left(),
        stats,
        metadata_bytes: metadata.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?,
        metadata_left: headrooms.status().left,
        counters: drives.store().counters(),
        damaged_replicas: current
            .bays
            .iter()
            .map(|bay| (bay.damage.len() + bay.store_damage().len()) as u64)
            .sum(),
        faults: drives.faults().into_iter().map(report).chain(full).collect(),
    })
}

pub(crate) fn list(drives: &DriveManager) -> Vec<admin::Drive> {
    let current = drives.current();
    let failed = |bay: &Bay| {
        let info = current.layout.map.drive(bay.drive);
        info.is_none_or(|info| info.state == placement::DriveState::Failed)
    };
    let report = |bay: &Bay| {
        let stat = bay.open.as_ref().ok().map(|open| open.chunks.stat());
        admin::Drive {
            id: u32::from(bay.number),
            path: bay.path.display().to_string(),
            state: match stat {
                _ if failed(bay) => DriveState::Failed,
                None => DriveState::Missing,
                Some(stat) if stat.failed => DriveState::Failed,
                Some(_) if current.layout.map.is(bay.drive, placement::DriveState::Draining) => {
                    DriveState::Draining
                }
                Some(_) if current.is_filling(bay.drive) => DriveState::Filling,
                Some(_) => DriveState::Serving,
            },
            size: bay.size,
            used: stat.map_or(0, |stat| stat.total - stat.free),
            node: None,
        }
    };
    current.bays.iter().map(report).collect()
}

pub(crate) fn health(drives: &DriveManager) -> admin::DrivesHealth {
    let current = drives.current();
    let open = |bay: &Bay| Some((u32::from(bay.number), bay.drive, bay.open.as_ref().ok()?.chunks.stat()));
    crate::layout::drive_health(drives.store(), current.bays.iter().filter_map(open))
}

pub(crate) async fn add(
    drives: Arc<DriveManager>,
    request: admin::AddDrive,
) -> Result<admin::Drive, DriveChangeError> {
    let id = drives.add(request.path.as_ref(), request.size).await?;
    list(&drives).into_iter().find(|drive| drive.id == id).ok_or(DriveChangeError::NoSuchDrive(id))
}
