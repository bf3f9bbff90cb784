//! The administration of a running node's disks.

use super::{Formatted, Inventory, link, refusal};
use admin::{
    AddDisk, AddDrive, ControlError, DiskHandler, Disks, DriveState, ErrorKind, NodeHandler, ReplaceDisk,
    Setup, SetupReport, SetupState, StorageHandler,
};
use config::Size;
use control::topology::BAYS_MAX;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

/// The refusals of `drive add` and `drive replace`, which must come before a disk is erased.
#[env::boxed]
pub trait DriveChecks: NodeHandler {
    /// The id of the drive in this node's `drive-N`.
    fn id_in(&self, bay: u16) -> u32;

    /// Fails if this node cannot take another drive.
    async fn check_add(&self) -> Result<(), ControlError>;

    /// Fails if the failed drive `id`, whose directory is `path`, must be kept.
    async fn check_replace(&self, id: u32, path: &Path) -> Result<(), ControlError>;
}

/// Handles the disk operations of a node that has its drives.
pub struct DiskAdmin(Arc<Node>);

struct Node {
    storage: Arc<dyn StorageHandler>,
    node: Arc<dyn DriveChecks>,
    data: PathBuf,
    /// Locked from the choice of a disk until it is a drive.
    formatting: Mutex<()>,
}

impl DiskAdmin {
    /// `storage` and `node` handle the drives that the disks become.
    pub fn new(storage: Arc<dyn StorageHandler>, node: Arc<dyn DriveChecks>, data: PathBuf) -> DiskAdmin {
        DiskAdmin(Arc::new(Node { storage, node, data, formatting: Mutex::new(()) }))
    }
}

impl Node {
    async fn add(&self, AddDisk { disk, erase }: AddDisk) -> Result<(), ControlError> {
        let _formatting = self.formatting.lock().await;
        // A node that cannot take a drive now must not erase a disk first.
        self.storage.drives().await?;
        self.node.check_add().await?;
        let inventory = Inventory::take(Some(&self.data), false).await?;
        let chosen = inventory.choose(&[disk], erase.as_slice(), None)?;
        for Formatted { directory, drive_bytes, .. } in inventory.format(&chosen).await? {
            let request = AddDrive { path: directory.display().to_string(), size: Some(drive_bytes) };
            self.node.drive_add(request).await?;
        }
        Ok(())
    }

    async fn replace(&self, ReplaceDisk { drive: id, disk, erase }: ReplaceDisk) -> Result<(), ControlError> {
        let _formatting = self.formatting.lock().await;
        let drives = self.storage.drives().await?.drives;
        let drive = drives.iter().find(|drive| drive.id == id);
        let drive =
            drive.ok_or_else(|| ControlError::new(ErrorKind::NotFound, format!("there is no drive {id}")))?;
        let number = if drive.node.is_none() { id } else { id % u32::from(BAYS_MAX) };
        let number = u16::try_from(number).ok().filter(|number| self.node.id_in(*number) == id);
        let number = number.ok_or_else(|| refusal(format!("drive {id} is on another node: ask that one")))?;
        if !matches!(drive.state, DriveState::Failed | DriveState::Missing) {
            return Err(refusal(format!(
                "drive {id} is in service; `plexus drive fail {id}` takes it out first"
            )));
        }
        let inventory = Inventory::take(Some(&self.data), false).await?;
        let chosen = inventory.choose(&[disk], erase.as_slice(), Some(number))?;
        // A cluster may not know the size of a missing drive.
        let sizes = drives.iter().filter(|other| other.node == drive.node).map(|other| other.size);
        let size =
            if drive.size > 0 { drive.size } else { sizes.filter(|size| *size > 0).min().unwrap_or(0) };
        if let Some(small) = chosen.iter().find(|device| super::drive_bytes(device.bytes) < size) {
            return Err(refusal(format!("{} is too small for a drive of {}", small.path, Size(size))));
        }
        let path = self.data.join(format!("drive-{number}"));
        let is_directory = path.exists() && !path.is_symlink();
        if is_directory && !path.read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
            return Err(refusal(format!(
                "{} is a directory with contents; unmount or remove it",
                path.display()
            )));
        }
        // This refuses if the data need the old disk, before that is erased or forgotten.
        match self.storage.drive_fail(id).await {
            Err(error) if !error.message.contains("out of service already") => return Err(error),
            _ => {}
        }
        self.node.check_replace(id, &path).await?;
        if is_directory {
            std::fs::remove_dir(&path).map_err(|error| refusal(format!("{}: {error}", path.display())))?;
        }
        for disk in inventory.format(&chosen).await? {
            link(&self.data, number, &disk.uuid)
                .map_err(|error| refusal(format!("{}: {error}", path.display())))?;
        }
        self.storage.drive_replace(id).await
    }
}

/// Runs to its end even if the caller goes away.
pub async fn to_the_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, ControlError>> + Send + 'static,
) -> Result<T, ControlError> {
    env::spawn(change).await.map_err(|error| ControlError::new(ErrorKind::Failed, error.to_string()))?
}

/// The refusal of a second setup.
pub fn already_configured() -> ControlError {
    ControlError::new(ErrorKind::Conflict, "this node has its drives already; `plexus disk add` adds more")
}

#[env::boxed]
impl DiskHandler for DiskAdmin {
    async fn setup_state(&self) -> Result<SetupState, ControlError> {
        Ok(SetupState { configured: true, failure: None })
    }

    async fn setup(&self, _: Setup) -> Result<SetupReport, ControlError> {
        Err(already_configured())
    }

    async fn disks(&self) -> Result<Disks, ControlError> {
        let inventory = Inventory::take(Some(&self.0.data), true).await?;
        Ok(inventory.report(|number| Some(self.0.node.id_in(number))))
    }

    async fn disk_add(&self, request: AddDisk) -> Result<(), ControlError> {
        let node = self.0.clone();
        to_the_end(async move { node.add(request).await }).await
    }

    async fn disk_replace(&self, request: ReplaceDisk) -> Result<(), ControlError> {
        let node = self.0.clone();
        to_the_end(async move { node.replace(request).await }).await
    }
}
