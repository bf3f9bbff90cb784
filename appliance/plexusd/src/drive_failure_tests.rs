//! Partial drive failures under a real core.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::core::Core;
use config::Config;
use control::data_directory::DataDirectory;
use drive::Writer;
use env::SystemRandom;
use node::bays::OpenDrive;
use node::drives::{DriveChangeError, DriveSet};
use node::{headrooms, shards};
use std::sync::Arc;
use tempfile::TempDir;

async fn core(drives: u16, parity: u8) -> (TempDir, Core) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config { drives, ..Config::default() };
    config.drive_size.0 = 64 << 20;
    let data_dir = DataDirectory::open(
        dir.path(),
        (drives, 1 + parity, parity),
        &SystemRandom,
        headrooms::release_for_startup,
    )
    .unwrap();
    let core = Core::open(&data_dir, &config, Arc::new(SystemRandom)).await.unwrap();
    (dir, core)
}

/// Whether replicas move when `fail` is applied to the first `failing` drives.
async fn replicas_move(drives: u16, parity: u8, failing: usize, fail: fn(&OpenDrive)) -> bool {
    let (_dir, core) = core(drives, parity).await;
    let before = core.drives.current();
    before.bays[..failing].iter().for_each(|bay| fail(bay.open.as_ref().unwrap()));
    core.drives.move_failed_replicas().await.unwrap();
    assert_eq!(core.files.filesystems().await.unwrap().len(), 1, "the metadata is lost");
    let have_moved = core.drives.current().layout != before.layout;
    core.close().await.unwrap();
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
    let (_dir, core) = core(5, 1).await;
    shards::close(core.drives.shards()).await.unwrap();
    assert!(matches!(core.drives.fail(1).await, Err(DriveChangeError::WouldLoseData(1, _))));
    core.drives.fail(4).await.expect("it holds no replica");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drive_that_cannot_be_fenced_is_left_out() {
    let (_dir, core) = core(5, 1).await;
    let mut current = DriveSet::clone(&core.drives.current());
    current.bays[4].open.as_ref().unwrap().chunks.close().await;
    current.fence(Writer { id: 1, epoch: 9 }).await.unwrap();
    assert_eq!(current.peers().len(), 4);
    assert!(current.fence(Writer { id: 1, epoch: 8 }).await.is_err(), "a later epoch has fenced the drives");
}
