//! Scrubs the metadata stores on this node's drives, and has a voter's damaged store rebuilt.
//!
//! On a standalone node, the drive manager does the rebuilding. A damaged store that nothing could replace stays in use.

use super::voters::{self, OpenSet};
use super::{DRIVE_TIMEOUT, Local, drive_replicas};
use crate::bays::Bay;
use crate::cluster_node::{ClusterNode, DriveReport, NodeError};
use control::topology::{Topology, drive_number};
use drive::map::{DriveMap, StoreDamage};
use env::Running;
use futures_util::FutureExt;
use metadata::MetadataError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use types::{DriveId, ShardId};

/// The delay before the first pass.
const FIRST: Duration = Duration::from_secs(600);
/// The interval of the checks for damage.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The lowest rate of a pass over one drive, in bytes per second.
const RATE_MIN: f64 = 16.0 * 1024.0 * 1024.0;
/// The stores that are rebuilt on one drive in one run. After that the replica moves to another drive.
const REBUILDS_MAX: usize = 16;

/// Reads every store on the node's drives within each `period`, until the task is aborted. Zero turns that off.
pub async fn scrub_stores(node: Arc<ClusterNode>, period: Duration) {
    if period.is_zero() {
        return;
    }
    let (mut due, mut passes) = (Instant::now() + FIRST.min(period / 8), BTreeMap::new());
    loop {
        sleep(POLL_INTERVAL.min(period / 8)).await;
        if Instant::now() >= due {
            due = Instant::now() + period / 2;
            start_passes(&node, &mut passes, period / 4);
        }
        let sets = node.replicas.borrow().clone();
        for set in sets {
            if let Err(error) = Box::pin(rebuild(&node, &set)).await {
                tracing::warn!(%error, "cannot rebuild a damaged metadata store");
            }
        }
    }
}

/// Each drive gets a thread, since it may hang.
fn start_passes(node: &ClusterNode, passes: &mut BTreeMap<DriveId, Running>, duration: Duration) {
    passes.retain(|_, pass| pass.clone().ended().now_or_never().is_none());
    let bays: Vec<Bay> = match node.drive_manager() {
        Ok(manager) => manager.current().bays.clone(),
        Err(_) => node.local.bays.read().values().cloned().collect(),
    };
    for bay in bays {
        let Ok(open) = &bay.open else { continue };
        if passes.contains_key(&bay.drive) || !open.has_store() {
            continue;
        }
        match node.settings.platform.workers().start("store-scrub", pass(open.map.clone(), duration)) {
            Ok(running) => drop(passes.insert(bay.drive, running)),
            Err(error) => tracing::warn!(%error, "cannot start a thread for scrubbing a metadata store"),
        }
    }
}

async fn pass(stores: DriveMap, duration: Duration) {
    let tables = stores.tables();
    // The pass must not keep a closed drive.
    drop(stores);
    let total: u64 = tables.iter().map(|table| table.bytes).sum();
    let rate = (total as f64 / duration.as_secs_f64()).max(RATE_MIN);
    for table in tables {
        let begun = Instant::now();
        if table.verify() {
            sleep(Duration::from_secs_f64(table.bytes as f64 / rate).saturating_sub(begun.elapsed())).await;
            env::share::yield_to_applications(table.bytes).await;
        }
    }
}

/// The damage in the stores that `set` has on a drive.
fn damage_of(node: &ClusterNode, set: &OpenSet, drive: DriveId) -> Vec<StoreDamage> {
    let Some(open) = node.local.drive(drive).filter(|open| open.has_store()) else { return Vec::new() };
    let mut damage = open.map.damage();
    damage.retain(|it| !it.is_deleted && set.assignment.shards.contains(&it.shard));
    damage
}

/// Whether the voter, when it is opened again, has a store that can replace the one on `damaged`.
fn can_refill(node: &ClusterNode, set: &OpenSet, damaged: DriveId) -> bool {
    let voter = set.assignment.voter;
    // Once its replicas are released, it keeps only the one on its own drive.
    let is_released = node.topology().drive_replicas(voter).is_none_or(|all| all.is_released);
    let is_intact = |other: DriveId| {
        other != damaged
            && (!is_released || other == voter.drive)
            && node.local.drive(other).is_some_and(|open| open.has_store())
            && damage_of(node, set, other).is_empty()
    };
    drive_replicas::survey(node).stores.into_iter().any(is_intact)
}

/// Refills a damaged store from another drive of the voter, or else has the owner replace the voter.
async fn rebuild(node: &Arc<ClusterNode>, set: &OpenSet) -> Result<(), NodeError> {
    let drives: Vec<DriveId> = match node.local.drive_replicas.lock().as_ref() {
        Some(placed) => placed.stores.iter().map(|at| at.drive).collect(),
        None => vec![set.assignment.voter.drive],
    };
    let damaged = drives.into_iter().find(|drive| !damage_of(node, set, *drive).is_empty());
    let Some((drive, open)) = damaged.and_then(|drive| Some((drive, node.local.drive(drive)?))) else {
        return Ok(());
    };
    let (damage, is_worn) = (damage_of(node, set, drive), open.map.damage().len() > REBUILDS_MAX);
    if !can_refill(node, set, drive) && !set.replicas.can_be_spared().await {
        return Ok(());
    }
    let running = node.local.running.lock().await;
    if node.replicas.borrow().iter().all(|it| it.serial != set.serial) {
        return Ok(());
    }
    let has_copy = can_refill(node, set, drive);
    if !has_copy && !set.replicas.begin_leaving().await {
        return Ok(());
    }
    tracing::warn!(drive = drive_number(drive), "rebuilding a damaged metadata store");
    // The log has whatever a failed close has not stored.
    let _ = voters::close(node, |it| it.serial == set.serial).await;
    if !has_copy {
        // The store stays until the new voter erases it, so a restart brings this one back if another fails first.
        let error = MetadataError::Damaged("scrubbing has found damage in its store".to_owned());
        voters::report_failure(node, &set.assignment, is_worn, &error);
        node.local.replaced_stores.lock().extend(damage.into_iter().map(|it| it.reason));
        return Ok(());
    }
    let stores = open.map.clone();
    let delete = move || damage.iter().try_for_each(|it| stores.keep_only(it.shard, None));
    let deleted = timeout(DRIVE_TIMEOUT, node.settings.platform.workers().blocking(delete)).await;
    if is_worn || !matches!(deleted, Ok(Ok(Ok(())))) {
        open.mark_store_failed();
    }
    drop(running);
    node.converge_working_drives().await
}

/// Whether a voter of `node` may need the store of `shard` on `drive`. A voter that moves leaves its stores behind.
fn is_assigned(topology: &Topology, node: u32, drive: DriveId, shard: ShardId) -> bool {
    topology.assignments(node).iter().filter(|it| it.shards.contains(&shard)).any(|it| {
        it.voter.drive == drive || topology.drive_replicas(it.voter).is_some_and(|all| !all.is_released)
    })
}

impl Local {
    /// See [`DriveReport::damage`].
    pub(super) fn damage_on(&self, bay: &Bay, topology: &Topology, node: u32) -> Vec<String> {
        let is_unused = bay.open.as_ref().is_ok_and(|open| !open.has_store());
        let describe = |damage: StoreDamage| {
            let is_left_behind = !is_assigned(topology, node, bay.drive, damage.shard);
            let is_replaced = is_left_behind || self.replaced_stores.lock().contains(&damage.reason);
            let state = if is_unused || is_replaced || damage.is_deleted { "" } else { DriveReport::IN_USE };
            format!("{}{state}", damage.reason)
        };
        bay.damage.iter().cloned().chain(bay.store_damage().into_iter().map(describe)).collect()
    }
}
