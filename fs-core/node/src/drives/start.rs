//! Starts the shards and the stripe store on open drives, and detects when only another start can help them.

use super::{DriveManager, DriveSet, loss};
use crate::bays::{Bay, DriveSettings};
use crate::shards;
use data::{StripeStore, StripeStoreConfig};
use drive::Writer;
use drive::headroom::Headroom;
use env::SystemClock;
use std::sync::Arc;

/// A store that ran out of space is reopened when this fraction of the headroom is free: enough for a few tables.
const HEADROOM_DIVISOR: u64 = 2;

impl DriveManager {
    /// Fences earlier epochs, recovers the shards, and raises them to at least the cluster version `version`.
    #[env::boxed]
    pub async fn start(
        drives: DriveSet,
        settings: DriveSettings,
        epoch: u32,
        version: u32,
    ) -> Result<DriveManager, String> {
        let (mut drives, writer) = (drives, Writer { id: 1, epoch: epoch.into() });
        drives.fence(writer).await.map_err(|error| error.to_string())?;
        let (map, peers, random) = (drives.layout.map.clone(), drives.peers(), settings.random.clone());
        let store = StripeStore::open(StripeStoreConfig { map, peers, writer, random })
            .map_err(|error| error.to_string())?;
        let shards =
            shards::open(&drives, &settings, epoch, Arc::new(SystemClock::new())).await.map_err(|error| {
                let kept = drives.bays.iter().flat_map(Bay::quarantined);
                kept.fold(error.to_string(), |text, dir| {
                    format!("{text}; keep the damaged replica {}", dir.display())
                })
            })?;
        shards.raise_cluster_version(version).await.map_err(|error| error.to_string())?;
        Ok(DriveManager {
            lost_stripes: loss::load(&settings).into(),
            settings,
            writer,
            store,
            shards,
            current: Arc::new(drives).into(),
            changing: Default::default(),
            changed: Default::default(),
            is_retired: false.into(),
            invalidated: u64::MAX.into(),
        })
    }

    /// Whether a shard has stopped, and a metadata store has failed on a drive that works and has space.
    pub(crate) async fn failed_store_can_reopen(&self) -> bool {
        let failed: Vec<Headroom> = self
            .current()
            .store_drives()
            .filter(|(open, _)| open.map.has_failed())
            .map(|(_, headroom)| headroom)
            .collect();
        if failed.is_empty() || shards::replica_status(&self.shards).is_some() {
            return false;
        }
        // A file system may take minutes to answer.
        let has_space = move || {
            failed.iter().any(|it| it.left().is_ok_and(|left| left.bytes >= it.whole / HEADROOM_DIVISOR))
        };
        self.settings.platform.workers().blocking(has_space).await.unwrap_or(false)
    }
}
