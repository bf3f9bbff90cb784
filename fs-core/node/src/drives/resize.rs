//! Planned changes of a single node: adding and removing drives, and changing the protection.
//!
//! These only change the cluster map. The daemon's background task then moves the data, and `metadata_moves` the
//! metadata.

use super::{DriveChangeError, DriveManager, DriveSet, find};
use control::cluster_map::{self, weight};
use control::topology::outage::Erasure;
use drive::{DriveRequest, Writer};
use placement::{ClusterMap, DomainId, DriveInfo, DriveState, Scheme};
use std::path::Path;
use std::time::Duration;
use types::DriveId;

/// The most bays of a single node. Those of removed drives are not used again.
const BAYS_MAX: u16 = 1024;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl DriveManager {
    /// The identity under which this run writes chunks and runs transactions.
    pub fn writer(&self) -> Writer {
        self.writer
    }

    /// Has the repair task plan again, as after a change of the drives. A new cluster version may give it work.
    pub fn wake_repair(&self) {
        self.changed.notify_one();
    }

    /// Fails if there is no bay for another drive.
    pub fn check_add(&self) -> Result<(), DriveChangeError> {
        self.check_in_charge()?;
        if self.current().layout.bays() >= BAYS_MAX {
            return Err(DriveChangeError::Refused(format!(
                "this node has had {BAYS_MAX} drives, which is the limit"
            )));
        }
        Ok(())
    }

    /// Fails if a failed drive may have the last copy of some chunks.
    #[env::boxed]
    pub async fn check_replace(&self, number: u32) -> Result<(), DriveChangeError> {
        let drive = find(&self.current(), number)?.drive;
        self.check_erasable(drive, Erasure::Replace).await
    }

    /// Creates a drive in the directory `path`, and returns its number. If the drive there is draining, it stays.
    #[env::boxed]
    pub async fn add(&self, path: &Path, size: Option<u64>) -> Result<u32, DriveChangeError> {
        let _guard = self.changing.lock().await;
        let mut next = DriveSet::clone(&self.current());
        let number = next.layout.bays();
        let known = self.settings.bay_at(path, number).and_then(|bay| find(&next, bay.into()).ok());
        if let Some((bay, drive)) = known.map(|bay| (bay.number, bay.drive)) {
            if !next.layout.map.is(drive, DriveState::Draining) {
                return Err(DriveChangeError::Refused(format!("{} is drive {bay} already", path.display())));
            }
            next.layout.map.cancel_drain(drive);
            self.install(next).await?;
            return Ok(bay.into());
        }
        self.check_add()?;
        let id = DriveId(number.into());
        let bay = self.settings.add(number, id, path, size).await?;
        if let Ok(open) = &bay.open {
            open.peer.call(DriveRequest::Fence { writer: self.writer }).await?;
        }
        let map = &mut next.layout.map;
        map.list_tables();
        map.add_drive(DriveInfo {
            id,
            domain: DomainId(id.0),
            weight: weight(bay.size),
            state: DriveState::Up,
        })?;
        map.replace_lost();
        next.bays.push(bay);
        self.install(next).await?;
        tracing::info!(bay = number, path = %path.display(), "drive added");
        Ok(id.0)
    }

    /// Begins to empty a drive, if the others can hold `stored` bytes. One that has failed is removed at once.
    #[env::boxed]
    pub async fn drain(&self, number: u32, stored: u64) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        let mut next = DriveSet::clone(&self.current());
        let drive = find(&next, number)?.drive;
        if !next.serves(drive) && !next.layout.map.is(drive, DriveState::Failed) {
            return Err(DriveChangeError::Refused(format!(
                "drive {number} does not answer; bring it back, or run `plexus drive fail {number}` first"
            )));
        }
        self.check_erasable(drive, Erasure::Remove).await?;
        next.layout.map.drain(&[drive], stored)?;
        self.install_without_removed(next).await
    }

    /// Gives new stripes `scheme`, and has the others re-encoded. They take `stored` bytes then.
    #[env::boxed]
    pub async fn set_protection(&self, scheme: Scheme, stored: u64) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        let mut next = DriveSet::clone(&self.current());
        if next.layout.map.scheme == scheme {
            return Ok(());
        }
        next.layout.map.change_scheme(scheme, stored)?;
        self.install(next).await
    }

    /// Removes and erases the draining drives that hold nothing any more. No request may still use a map in which
    /// they had cells.
    #[env::boxed]
    pub async fn finish_drains(&self) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        let current = self.current();
        let mut next = DriveSet::clone(&current);
        let removed = next.layout.map.finish_drains(|drive| current.layout.has_metadata(drive));
        drop(current);
        if removed.is_empty() { Ok(()) } else { self.install_without_removed(next).await }
    }

    async fn install_without_removed(&self, mut next: DriveSet) -> Result<(), DriveChangeError> {
        let map = &next.layout.map;
        let removed: Vec<_> =
            next.bays.extract_if(.., |bay| map.is(bay.drive, DriveState::Removed)).collect();
        self.install(next).await?;
        for bay in removed {
            bay.close_failed().await;
            if let Ok(open) = bay.open {
                open.close().await;
            }
            self.settings.erase(bay.number, bay.drive).await;
        }
        Ok(())
    }

    /// Changes the cluster map. It returns only when the map in use is the one that a restart would find.
    pub async fn edit_map(&self, edit: impl FnOnce(&mut ClusterMap)) -> Result<(), DriveChangeError> {
        let _guard = self.changing.lock().await;
        let mut next = DriveSet::clone(&self.current());
        edit(&mut next.layout.map);
        if next.layout == self.current().layout {
            return Ok(());
        }
        loop {
            match self.install(next.clone()).await {
                Err(DriveChangeError::DataDirectory(error))
                    if !cluster_map::is_stored(&self.settings.data_dir, &self.current().layout) =>
                {
                    tracing::error!(%error, "cannot save the cluster map; will retry");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                decided => return decided,
            }
        }
    }
}
