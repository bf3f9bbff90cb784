//! Drives that fail in part, under a real core.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::core::Core;
use config::Config;
use control::folder::Folder;
use drive::Writer;
use env::SystemRandom;
use node::bays::OpenDrive;
use node::drives::{DriveChangeError, Now};
use node::wires::Wires;
use node::{headrooms, shards};
use std::sync::Arc;
use tempfile::TempDir;

async fn core(drives: u16, parity: u8) -> (TempDir, Core) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config { drives, ..Config::default() };
    config.drive_size.0 = 64 << 20;
    let mut folder =
        Folder::open(dir.path(), (drives, 1 + parity, parity), &SystemRandom, headrooms::make_way).unwrap();
    let core = Core::open(&mut folder, &config, &Wires::Local, Arc::new(SystemRandom)).await.unwrap();
    (dir, core)
}

/// Whether seats move, of so many drives with so much parity, when the first of them fail so.
async fn seats_move(drives: u16, parity: u8, failing: usize, fail: fn(&OpenDrive)) -> bool {
    let (_dir, core) = core(drives, parity).await;
    let before = core.drives.now();
    before.bays[..failing].iter().for_each(|bay| fail(bay.open.as_ref().unwrap()));
    core.drives.reseat().await.unwrap();
    assert_eq!(core.files.filesystems().await.unwrap().len(), 1, "the names are gone");
    let have_moved = core.drives.now().recorded != before.recorded;
    core.close().await.unwrap();
    have_moved
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_is_not_replaced_by_an_empty_one() {
    let both = |drive: &OpenDrive| {
        drive.log_failed();
        drive.map_failed();
    };
    assert!(!seats_move(2, 0, 1, both).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn seats_move_only_while_those_that_stay_are_enough() {
    for fail in [OpenDrive::log_failed, OpenDrive::map_failed] {
        assert!(seats_move(5, 1, 1, fail).await);
        assert!(!seats_move(5, 1, 2, fail).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_copy_is_given_up_while_it_is_not_known_which_are_whole() {
    let (_dir, core) = core(5, 1).await;
    shards::close(core.drives.shards()).await.unwrap();
    assert!(matches!(core.drives.fail(1).await, Err(DriveChangeError::WouldLose(1, _))));
    core.drives.fail(4).await.expect("it has no seat");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drive_that_cannot_be_fenced_is_left_out() {
    let (_dir, core) = core(5, 1).await;
    let mut now = Now::clone(&core.drives.now());
    now.bays[4].open.as_ref().unwrap().chunks.close().await;
    now.fence(Writer { id: 1, epoch: 9 }).await.unwrap();
    assert_eq!(now.peers().len(), 4);
    assert!(now.fence(Writer { id: 1, epoch: 8 }).await.is_err(), "a later life has been there");
}
