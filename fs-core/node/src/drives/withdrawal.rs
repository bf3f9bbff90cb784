//! Drives that hold no live metadata replica for a while, because they hang or their file system is full.
//!
//! A withdrawn drive is treated like one that is absent at a start: its replicas move if another drive can take them,
//! and otherwise catch up when it returns. Its chunks stay in use.

use super::{DriveChangeError, DriveManager, DriveSet};
use crate::bays::Bay;
use crate::shards;
use control::cluster_map::ReplicaPlacement;
use metadata::{MIRRORED_LOGS, ReplicaStatus, StoreState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use types::DriveId;

/// Why a drive is withdrawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Withdrawal {
    Hung,
    Full,
    /// The drive works again, and waits for [`DriveManager::readmit_drives`].
    Recovered,
}

/// The watchdog's decisions.
#[derive(Default)]
pub(super) struct Withdrawals {
    pub(super) drives: Mutex<BTreeMap<DriveId, Withdrawal>>,
    /// A drive is late, and may be withdrawn within seconds.
    pub(super) is_undecided: AtomicBool,
}

impl DriveSet {
    pub(super) fn withdrawal(&self, drive: DriveId) -> Option<Withdrawal> {
        self.withdrawals.drives.lock().get(&drive).copied()
    }

    pub(super) fn takes_metadata(&self, bay: &Bay) -> bool {
        bay.serves() && self.withdrawal(bay.drive).is_none()
    }

    /// Whether all `shards` have a write quorum of their log and a complete store on the drives that `stays` accepts.
    pub(super) fn has_enough_on(&self, shards: &[ReplicaStatus], stays: impl Fn(DriveId) -> bool) -> bool {
        let incarnations = |placements: &[ReplicaPlacement], is_store: bool| {
            let staying = placements.iter().filter(|at| stays(at.drive)).filter_map(|at| {
                let open = self.placed_drive(at)?;
                let works =
                    if is_store { open.has_store() && !open.map.has_failed() } else { open.has_log() };
                works.then(|| open.incarnation(at.since))
            });
            staying.collect::<Vec<u128>>()
        };
        let logs = incarnations(&self.layout.log_replicas, false);
        let stores = incarnations(&self.layout.store_replicas, true);
        shards.iter().all(|shard| {
            let in_service =
                shard.log_replicas.iter().filter(|log| log.takes_part && logs.contains(&log.incarnation));
            let mut whole =
                shard.stores.iter().filter(|it| matches!(it.state, StoreState::Primary | StoreState::Whole));
            in_service.count() >= self.log_quorum() && whole.any(|store| stores.contains(&store.incarnation))
        })
    }

    /// Describes the drive's hang, if it is withdrawn for one.
    pub(super) fn hang_fault(&self, drive: DriveId) -> Option<String> {
        let reason = "it stopped answering, and holds no metadata until it has worked for a while";
        (self.withdrawal(drive) == Some(Withdrawal::Hung)).then(|| reason.to_owned())
    }
}

impl DriveManager {
    /// Whether replicas should not move yet, because the shards might be reopened on a drive that hangs. A mirror does
    /// not wait: the loss of one half must be recorded at once.
    pub(crate) fn awaits_watchdog(&self) -> bool {
        let current = self.current();
        current.withdrawals.is_undecided.load(Ordering::Relaxed)
            && current.layout.log_replicas.len() != MIRRORED_LOGS
    }

    /// Takes back the withdrawn drives that work again. The replicas that are still assigned to them catch up.
    pub(crate) async fn readmit_drives(&self) -> Result<(), DriveChangeError> {
        let has_recovered =
            self.current().withdrawals.drives.lock().values().any(|it| *it == Withdrawal::Recovered);
        if !has_recovered {
            return Ok(());
        }
        let _guard = self.changing.lock().await;
        self.check_in_charge()?;
        // A mirror's outdated log must not count, also if an earlier attempt to record that has failed.
        self.isolate_mirror_half().await?;
        let current = self.current();
        let before = current.incarnations();
        current.withdrawals.drives.lock().retain(|_, it| *it != Withdrawal::Recovered);
        // A mirror's log replica counts again once it is refilled, so its next loss must be recorded too.
        self.invalidated.store(u64::MAX, Ordering::Relaxed);
        if current.incarnations() == before {
            return Ok(());
        }
        let configs = current.shard_configs().map_err(DriveChangeError::Shard)?;
        shards::reopen(&self.shards, configs).await.map_err(DriveChangeError::Shard)
    }
}
