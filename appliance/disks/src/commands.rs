//! The administration of a running node's disks.

use super::{Formatted, Inventory, drive_bytes, link, refusal};
use admin::{
    AddDisk, AddDrive, ControlError, DiskHandler, Disks, DriveState, ErrorKind, NodeHandler, ReplaceDisk,
    Setup, SetupReport, SetupState, StorageHandler,
};
use config::Size;
use control::topology::BAYS_MAX;
use drive::{DriveIdentity, IdentityError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

/// The refusals of `drive add` and `drive replace`, which must come before a disk is erased.
#[env::boxed]
pub trait DriveChecks: NodeHandler {
    /// The id of the drive in this node's `drive-N`.
    fn id_in(&self, bay: u16) -> u32;

    /// The N of the `drive-N` that this node adds next. No drive has served there.
    fn next_bay(&self) -> Option<u16>;

    /// The free space in the directory `path`, with what a partially created drive has allocated there.
    fn available_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Whether the identity `drive` is newer than every drive that this node has recorded for `drive-N`.
    fn is_unrecorded(&self, bay: u16, drive: u32) -> bool;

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
        let next_bay = self.node.next_bay();
        if let Some(uuid) = inventory.linked_volume(&disk, next_bay) {
            // An interrupted attempt has formatted the disk. Only the node can tell what may be erased on it.
            inventory.choose(
                std::slice::from_ref(&disk),
                &[erase.unwrap_or_else(|| disk.clone())],
                next_bay,
            )?;
            let directory = super::mount(uuid).await?;
            let path = directory.display().to_string();
            let available = self.node.available_bytes(&directory);
            let size = drive_bytes(available.map_err(|error| refusal(format!("{path}: {error}")))?);
            return self.node.drive_add(AddDrive { path, size: Some(size) }).await.map(drop);
        }
        let chosen = inventory.choose(&[disk], erase.as_slice(), None)?;
        for Formatted { directory, drive_bytes, .. } in inventory.format(&chosen).await? {
            let request = AddDrive { path: directory.display().to_string(), size: Some(drive_bytes) };
            self.node.drive_add(request).await?;
        }
        Ok(())
    }

    /// Whether the volume of `drive-N` holds no more than an interrupted replacement has left.
    async fn is_unused(&self, bay: u16, uuid: &str) -> bool {
        let Ok(directory) = super::mount(uuid).await else { return false };
        let is_empty = |name: &str| match directory.join(name).read_dir() {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        match DriveIdentity::read(&directory) {
            Ok(found) => self.node.is_unrecorded(bay, found.drive),
            Err(IdentityError::Missing { .. }) => directory.is_dir() && is_empty("log") && is_empty("map"),
            Err(_) => false,
        }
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
        if inventory.linked_volume(&disk, self.node.next_bay()).is_some() {
            return Err(refusal(format!(
                "the addition of {disk} has not finished; repeat `plexus disk add`"
            )));
        }
        let is_repeated = match inventory.linked_volume(&disk, Some(number)) {
            Some(uuid) if erase.is_none() => self.is_unused(number, uuid).await,
            _ => false,
        };
        let erase = erase.or_else(|| is_repeated.then(|| disk.clone()));
        let chosen = inventory.choose(&[disk], erase.as_slice(), Some(number))?;
        // A cluster may not know the size of a missing drive.
        let sizes = drives.iter().filter(|other| other.node == drive.node).map(|other| other.size);
        let size =
            if drive.size > 0 { drive.size } else { sizes.filter(|size| *size > 0).min().unwrap_or(0) };
        if let Some(small) = chosen.iter().find(|device| drive_bytes(device.bytes) < size) {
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
        let formatted = if is_repeated { Vec::new() } else { inventory.format(&chosen).await? };
        for disk in formatted {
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
        let mut inventory = Inventory::take(Some(&self.0.data), true).await?;
        // The disk of an unfinished addition has its link, but is no drive yet.
        if let Some(bay) = self.0.node.next_bay() {
            inventory.links.remove(&bay);
        }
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
