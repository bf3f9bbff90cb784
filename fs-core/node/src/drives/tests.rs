//! Partial drive failures under real shards.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod faulty;

pub(super) use faulty::FaultyPlatform;

use super::{DriveChangeError, DriveManager, DriveSet};
use crate::bays::{DriveSettings, OpenDrive};
use crate::platform::{Platform, SystemPlatform};
use crate::{headrooms, shards};
use control::cluster_map::{self, SHARDS};
use control::data_directory::DataDirectory;
use drive::{ChunkStore, Incarnation, Writer};
use env::SystemRandom;
use env::sim::SimDisk;
use metadata::Member;
use std::sync::Arc;
use tempfile::TempDir;
use types::{DriveId, NEWEST_VERSION};

async fn start(drives: u16, parity: u8) -> (TempDir, DriveManager) {
    start_on(Arc::new(SystemPlatform), drives, parity).await
}

pub(super) async fn start_on(
    platform: Arc<dyn Platform>,
    drives: u16,
    parity: u8,
) -> (TempDir, DriveManager) {
    let (dir, shape) = (tempfile::tempdir().unwrap(), (drives, 1 + parity, parity));
    let directory =
        DataDirectory::open(dir.path(), shape, &SystemRandom, headrooms::release_for_startup).unwrap();
    let settings = DriveSettings {
        data_dir: directory.path.clone(),
        cluster: directory.cluster(),
        bytes: 64 << 20,
        cache_bytes: 4 << 20,
        random: Arc::new(SystemRandom),
        platform,
        split_gate: drive::SplitGate::opened(),
    };
    let layout = cluster_map::load_or_plan(&directory, settings.bytes).unwrap();
    let set = DriveSet::open(layout, &settings, false).await.unwrap();
    (dir, DriveManager::start(set, settings, 1, NEWEST_VERSION).await.unwrap())
}

/// Whether replicas move when `fail` is applied to the first `failing` drives.
async fn replicas_move(drives: u16, parity: u8, failing: usize, fail: fn(&OpenDrive)) -> bool {
    let (_dir, manager) = start(drives, parity).await;
    let before = manager.current();
    before.bays[..failing].iter().for_each(|bay| fail(bay.open.as_ref().unwrap()));
    manager.move_failed_replicas().await.unwrap();
    // An empty replica would have the first version.
    let versions: Vec<_> = manager.shards().members().map(|(_, shard)| shard.cluster_version()).collect();
    assert_eq!(versions, [Some(NEWEST_VERSION); SHARDS as usize], "the metadata is lost");
    let have_moved = manager.current().layout != before.layout;
    manager.close().await.unwrap();
    have_moved
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_replica_is_not_replaced_by_an_empty_one() {
    let both = |drive: &OpenDrive| {
        drive.mark_log_failed();
        drive.mark_store_failed();
    };
    assert!(!replicas_move(2, 0, 1, both).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_move_only_if_enough_remain() {
    for fail in [OpenDrive::mark_log_failed, OpenDrive::mark_store_failed] {
        assert!(replicas_move(5, 1, 1, fail).await);
        assert!(!replicas_move(5, 1, 2, fail).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_replica_is_removed_while_their_status_is_unknown() {
    let (_dir, manager) = start(5, 1).await;
    shards::close(manager.shards()).await.unwrap();
    assert!(matches!(manager.fail(1).await, Err(DriveChangeError::WouldLoseData(1, _))));
    manager.fail(4).await.expect("it holds no replica");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drive_that_cannot_be_fenced_is_left_out() {
    let (_dir, manager) = start(5, 1).await;
    let mut current = DriveSet::clone(&manager.current());
    current.bays[4].open.as_ref().unwrap().chunks.close().await;
    current.fence(Writer { id: 1, epoch: 9 }).await.unwrap();
    assert_eq!(current.peers().len(), 4);
    assert!(current.fence(Writer { id: 1, epoch: 8 }).await.is_err(), "a later epoch has fenced the drives");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_drive_whose_writes_fail_is_replaced_at_the_first_attempt() {
    let (_dir, manager) = start(5, 1).await;
    let disk = SimDisk::new(1, 64 << 20);
    ChunkStore::format(&disk.file(), DriveId(4), Incarnation([1; 16]), &SystemRandom).await.unwrap();
    let broken = ChunkStore::open(disk.file(), &SystemRandom).await.unwrap();
    disk.cut_power();
    assert!(broken.fence(Writer { id: 1, epoch: 1 }).await.is_err());
    {
        let mut current = manager.current.write();
        let open = Arc::make_mut(&mut *current).bays[4].open.as_mut().unwrap();
        Arc::get_mut(open).unwrap().chunks = Arc::new(broken);
    }
    manager.replace(4, false).await.unwrap();
    assert!(manager.current().bays[4].serves());
    manager.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_fails_when_a_log_fails_during_a_move() {
    // The log fails before the first shard has its joint configuration, or after the last one has it.
    for opened in [0, SHARDS as usize] {
        let platform = Arc::new(FaultyPlatform::default());
        let (_dir, manager) = start_on(platform.clone(), 4, 1).await;
        let logs = manager.current().layout.log_replicas.clone();
        manager.drain(logs[0].drive.0, 0).await.unwrap();
        let failing = manager.current().placed_drive(&logs[1]).unwrap().clone();
        *platform.close_in_move.lock() = Some((opened, failing));
        let has_ended = std::sync::atomic::AtomicBool::new(false);
        let moving = async {
            let moved = manager.settle_replicas().await;
            has_ended.store(true, std::sync::atomic::Ordering::Relaxed);
            moved
        };
        let commands = async {
            while !has_ended.load(std::sync::atomic::Ordering::Relaxed) {
                raise_all(&manager).await;
            }
        };
        let (moved, ()) = tokio::join!(moving, commands);
        assert!(platform.close_in_move.lock().is_none(), "no log has moved: {moved:?}");
        raise_all(&manager).await;
        manager.close().await.unwrap();
    }
}

/// Logs a command in each shard.
pub(super) async fn raise_all(manager: &DriveManager) {
    let raised = manager.shards().members().map(|(_, shard)| shard.raise_cluster_version(NEWEST_VERSION));
    futures_util::future::try_join_all(raised).await.unwrap();
}
