//! The administration of a single node.

use crate::CoreParts;
use crate::errors::drive_error;
use crate::filesystems::{CoreAdmin, StorageStatus};
use crate::layout::{require_upgrade, upgrade_status};
use admin::{
    Answer, ChunkPlaces, Control, ControlCall, ControlError, DeleteFilesystem, DriveState, EnrolmentHandler,
    ErrorKind, NodeHandler, NodeReport, NodeState, Removal, Routed, Status, StorageHandler,
};
use async_trait::async_trait;
use disks::commands::{DiskAdmin, DriveChecks};
use drive::footprint::metadata_bytes;
use heads::Heads;
use node::bays::Bay;
use node::drives::{DriveChangeError, DriveFault, DriveManager};
use node::headrooms::Headrooms;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Passes each call to its handler on a single node.
pub struct SingleNode {
    daemon: Arc<Daemon>,
    disks: DiskAdmin,
    enrolment: Box<dyn EnrolmentHandler>,
}

impl SingleNode {
    /// Starts the background tasks of the handlers. `data` is the data directory.
    pub fn new(
        parts: CoreParts,
        (drives, headrooms): (Arc<DriveManager>, Arc<Headrooms>),
        heads: Arc<Heads>,
        enrolment: Box<dyn EnrolmentHandler>,
        data: PathBuf,
    ) -> SingleNode {
        let daemon =
            Arc::new(Daemon { core: CoreAdmin::new(parts, drives.clone()), drives, headrooms, heads });
        SingleNode { disks: DiskAdmin::new(daemon.clone(), daemon.clone(), data, 0), daemon, enrolment }
    }
}

impl Control for SingleNode {
    fn call(&self, call: ControlCall) -> Answer<'_> {
        let Daemon { core, heads, .. } = &*self.daemon;
        match call.route() {
            Routed::Storage(call) => call.run(&*self.daemon),
            Routed::Node(call) => call.run(&*self.daemon),
            Routed::Enrolment(call) => call.run(&*self.enrolment),
            Routed::Disks(call) => call.run(&self.disks),
            Routed::Filesystems(call) => call.run(core),
            Routed::Snapshots(call) => call.run(&core.snapshots),
            Routed::RecycleBins(call) => call.run(&core.recycle_bins),
            Routed::Archives(call) => call.run(&core.archives),
            Routed::Quotas(call) => call.run(&core.quotas),
            Routed::Tier(call) => call.run(&core.tier),
            Routed::Encryption(call) => call.run(&core.encodings),
            Routed::Heads(call) => call.run(&**heads),
            // The layer in front has answered these.
            Routed::Management(call) => call.unsupported(),
        }
    }
}

/// Handles the operations on the drives and the node.
struct Daemon {
    core: CoreAdmin,
    drives: Arc<DriveManager>,
    headrooms: Arc<Headrooms>,
    heads: Arc<Heads>,
}

impl Daemon {
    async fn storage(&self) -> Result<StorageStatus, ControlError> {
        let current = self.drives.current();
        let open = || current.bays.iter().filter_map(|bay| bay.open.as_ref().ok().map(|open| (bay, open)));
        let stats = open().map(|(_, open)| open.chunks.stat()).collect();
        let directories: Vec<_> = open().map(|(bay, _)| bay.path.clone()).collect();
        let metadata = tokio::task::spawn_blocking(move || {
            directories.iter().map(|path| metadata_bytes(path)).sum::<std::io::Result<u64>>()
        });
        let metadata = metadata.await.unwrap_or_else(|error| Err(error.into()));
        let report = |DriveFault { drive, reason, repaired }| admin::DriveFault { drive, reason, repaired };
        let full = current.bays.iter().filter(|bay| self.headrooms.is_full(bay.drive)).map(|bay| {
            admin::DriveFault {
                drive: u32::from(bay.number),
                reason: format!("the file system of {} is full", bay.path.display()),
                repaired: false,
            }
        });
        Ok(StorageStatus {
            parity: current.layout.map.scheme.parity(),
            damage: current.worst_damage(),
            metadata_failures_left: self.drives.metadata_failures_left(),
            stats,
            metadata_bytes: metadata
                .map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?,
            metadata_left: self.headrooms.status().left,
            counters: self.drives.store().counters(),
            damaged_replicas: current
                .bays
                .iter()
                .map(|bay| (bay.damage.len() + bay.store_damage().len()) as u64)
                .sum(),
            faults: self.drives.faults().into_iter().map(report).chain(full).collect(),
        })
    }
}

/// Runs to its end, also if the caller goes away.
async fn detached<T: Send + 'static>(
    change: impl Future<Output = Result<T, DriveChangeError>> + Send + 'static,
) -> Result<T, ControlError> {
    let ended = env::spawn(change).await;
    ended.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?.map_err(drive_error)
}

fn not_a_cluster() -> ControlError {
    ControlError::new(ErrorKind::Conflict, "this is a single node; `plexus cluster create` starts a cluster")
}

#[async_trait]
impl DriveChecks for Daemon {
    async fn check_add(&self) -> Result<(), ControlError> {
        require_upgrade(self.core.files.cluster_version())?;
        self.drives.check_add().map_err(drive_error)
    }

    async fn check_replace(&self, id: u32, _: &Path) -> Result<(), ControlError> {
        self.drives.check_replace(id).await.map_err(drive_error)
    }
}

#[async_trait]
impl StorageHandler for Daemon {
    async fn status(&self) -> Result<Status, ControlError> {
        let status = self.core.status(self.storage()).await?;
        Ok(self.heads.with_addresses(Status { webhooks: self.heads.webhooks(), ..status }))
    }

    async fn drives(&self) -> Result<admin::Drives, ControlError> {
        let current = self.drives.current();
        let failed = |bay: &Bay| {
            let info = current.layout.map.drive(bay.drive);
            info.is_none_or(|info| info.state == cluster::DriveState::Failed)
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
                    Some(_) if current.layout.map.is(bay.drive, cluster::DriveState::Draining) => {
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
        Ok(admin::Drives { drives: current.bays.iter().map(report).collect() })
    }

    async fn drive_health(&self) -> Result<admin::DrivesHealth, ControlError> {
        let current = self.drives.current();
        let open =
            |bay: &Bay| Some((u32::from(bay.number), bay.drive, bay.open.as_ref().ok()?.chunks.stat()));
        Ok(crate::layout::drive_health(self.drives.store(), current.bays.iter().filter_map(open)))
    }

    async fn drive_fail(&self, id: u32) -> Result<(), ControlError> {
        let drives = self.drives.clone();
        let is_readable = repair::is_readable_beyond_parity(&self.core.files, &*drives).await;
        detached(async move { drives.fail_after_census(id, is_readable).await }).await
    }

    async fn drive_replace(&self, id: u32) -> Result<(), ControlError> {
        let drives = self.drives.clone();
        let is_readable = repair::is_readable_beyond_parity(&self.core.files, &*drives).await;
        detached(async move { drives.replace(id, is_readable).await }).await
    }

    async fn drive_remove(&self, id: u32) -> Result<(), ControlError> {
        let (drives, stored) =
            (self.drives.clone(), self.core.prepare_drain(&self.drives.store().map()).await?);
        detached(async move { drives.drain(id, stored).await }).await
    }

    async fn node_drain(&self, _: u32) -> Result<(), ControlError> {
        Err(not_a_cluster())
    }

    async fn node_maintenance(
        &self,
        _: u32,
        _: admin::BeginMaintenance,
    ) -> Result<admin::MaintenanceReport, ControlError> {
        Err(not_a_cluster())
    }

    async fn node_maintenance_end(&self, _: u32) -> Result<(), ControlError> {
        Err(not_a_cluster())
    }

    async fn placement(&self, path: String) -> Result<ChunkPlaces, ControlError> {
        let chunks = crate::placement::chunks_of(&self.core, &self.drives.store().map(), &path).await?;
        let current = self.drives.current();
        let places = chunks.iter().filter_map(|chunk| chunk.at(current.bay(chunk.drive)?.locate(chunk.key)));
        Ok(ChunkPlaces { chunks: places.collect() })
    }

    async fn explain_failure(&self, _: String) -> Result<admin::FailureImpact, ControlError> {
        Err(not_a_cluster())
    }

    async fn protection_set(&self, request: admin::SetProtection) -> Result<(), ControlError> {
        let (scheme, stored, _still) =
            self.core.prepare_protection(&self.drives.store().map(), &request).await?;
        let drives = self.drives.clone();
        detached(async move { drives.set_protection(scheme, stored).await }).await
    }

    async fn upgrade_finish(&self) -> Result<admin::UpgradeStatus, ControlError> {
        let drives = self.drives.clone();
        detached(async move { drives.finish_upgrade().await }).await?;
        self.upgrade_status().await
    }

    async fn filesystem_delete(&self, request: DeleteFilesystem) -> Result<Removal, ControlError> {
        self.heads.delete_filesystem(&request, Box::pin(self.core.filesystem_delete(request.clone()))).await
    }

    async fn node_remove(&self, _: u32) -> Result<(), ControlError> {
        Err(not_a_cluster())
    }
}

#[async_trait]
impl NodeHandler for Daemon {
    async fn drive_add(&self, request: admin::AddDrive) -> Result<admin::Drive, ControlError> {
        require_upgrade(self.core.files.cluster_version())?;
        let drives = self.drives.clone();
        let id = detached(async move { drives.add(request.path.as_ref(), request.size).await }).await?;
        let added = self.drives().await?.drives.into_iter().find(|drive| drive.id == id);
        added.ok_or_else(|| drive_error(DriveChangeError::NoSuchDrive(id)))
    }

    async fn upgrade_status(&self) -> Result<admin::UpgradeStatus, ControlError> {
        let own = (1, true, Some(node::cluster_node::Release::own()));
        Ok(upgrade_status(self.core.files.cluster_version(), [own]))
    }

    async fn cluster_token(&self) -> Result<admin::JoinTokenReport, ControlError> {
        Err(not_a_cluster())
    }

    async fn cluster_recovery_plan(&self) -> Result<admin::RecoveryPlan, ControlError> {
        Err(not_a_cluster())
    }

    async fn cluster_recover(&self, _: admin::RecoverCluster) -> Result<admin::RecoveryPlan, ControlError> {
        Err(not_a_cluster())
    }

    async fn cluster_recovery_confirm(
        &self,
        _: admin::ConfirmRecovery,
    ) -> Result<admin::FsckReport, ControlError> {
        Err(not_a_cluster())
    }

    async fn node_locate(&self, _: u32, _: admin::LocateNode) -> Result<(), ControlError> {
        Err(not_a_cluster())
    }

    async fn cluster_owners(&self) -> Result<admin::OwnersReport, ControlError> {
        Err(not_a_cluster())
    }

    async fn cluster_owners_set(&self, _: admin::SetOwners) -> Result<admin::OwnersReport, ControlError> {
        Err(not_a_cluster())
    }

    async fn mount_tokens(&self) -> Result<admin::MountTokens, ControlError> {
        Err(not_a_cluster())
    }

    async fn mount_token_create(
        &self,
        _: admin::CreateMountToken,
    ) -> Result<admin::MountTokenReport, ControlError> {
        Err(not_a_cluster())
    }

    async fn mount_token_revoke(&self, _: String) -> Result<(), ControlError> {
        Err(not_a_cluster())
    }

    async fn nodes(&self) -> Result<admin::Nodes, ControlError> {
        let address = self.heads.nfs_address().ip().to_string();
        let only = NodeReport {
            id: 1,
            address,
            port: None,
            state: NodeState::Up,
            domain: None,
            owner: true,
            shards: control::cluster_map::SHARDS.into(),
            voter: true,
            maintenance_until: None,
        };
        Ok(admin::Nodes { nodes: vec![only] })
    }

    async fn addresses(&self) -> Result<admin::Addresses, ControlError> {
        Ok(admin::Addresses { addresses: Vec::new() })
    }

    async fn address_add(&self, _: admin::AddAddress) -> Result<admin::AddressReport, ControlError> {
        Err(ControlError::new(
            ErrorKind::Conflict,
            "floating addresses need a cluster; see `plexus cluster create`",
        ))
    }

    async fn address_remove(&self, ip: String) -> Result<(), ControlError> {
        Err(ControlError::new(ErrorKind::NotFound, format!("{ip} is not a floating address")))
    }
}
