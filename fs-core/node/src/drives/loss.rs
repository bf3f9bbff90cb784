//! A single node's record of lost stripes, and its check before a failed drive is erased.

use super::{DriveChangeError, DriveManager};
use crate::bays::{BayError, DriveSettings};
use crate::lost_stripes::{self, LostEdit, LostStripes};
use control::snapshot;
use control::topology::outage::Erasure;
use types::DriveId;

pub(super) fn load(settings: &DriveSettings) -> LostStripes {
    lost_stripes::decode(&std::fs::read(settings.data_dir.join(lost_stripes::NAME)).unwrap_or_default())
}

impl DriveManager {
    /// The stripes that are recorded as damaged beyond repair.
    pub fn lost_stripes(&self) -> LostStripes {
        self.lost_stripes.read().clone()
    }

    /// Changes that record durably.
    pub async fn edit_lost_stripes(&self, edit: &LostEdit<'_>) -> Result<(), BayError> {
        let _guard = self.changing.lock().await;
        let mut lost = self.lost_stripes();
        edit(&mut lost);
        if lost != *self.lost_stripes.read() {
            let path = self.settings.data_dir.join(lost_stripes::NAME);
            env::durable::replace(&path, &snapshot::encode(&lost))
                .map_err(|error| BayError::Io { path, error })?;
            *self.lost_stripes.write() = lost;
        }
        Ok(())
    }

    pub(super) async fn check_erasable(
        &self,
        drive: DriveId,
        erasure: Erasure,
    ) -> Result<(), DriveChangeError> {
        let current = self.current();
        let has_losses = !self.lost_stripes().is_empty();
        match erasure.objection(&current.layout.map, drive, has_losses, |other| current.serves(other)) {
            Some(why) if self.store.is_source(drive).await => Err(DriveChangeError::Refused(why)),
            _ => Ok(()),
        }
    }
}
