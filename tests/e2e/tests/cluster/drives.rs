//! The drives of cluster nodes: replacing them, foreign ones, and recovering a node from them.

use crate::cluster::fixture::{Fixture, options, refused};
use admin::{DriveFault, DriveState, Health};
use harness::{Cluster, ClusterOptions};
use std::fs;
use std::process::Command;

#[test]
fn a_failed_drive_is_replaced_and_rebuilt() {
    let mut fixture = Fixture::start("");
    fixture.healthy(1);
    // The owner's drive also holds the replica that leads the shards.
    let owner = fixture.owner().unwrap();
    let other = owner % 3 + 1;
    let (id, drive) = (owner as u32 * 100, (owner * 100).to_string());
    refused(&fixture, other, &["drive", "replace", &drive], "is in service");
    refused(&fixture, other, &["drive", "fail", "7"], "there is no drive 7");
    fixture.plexus(other, &["drive", "fail", &drive]).unwrap();
    assert_eq!(fixture.wait_drive(other, id, DriveState::Failed).node, Some(owner as u32));
    refused(&fixture, other, &["drive", "fail", &(other * 100).to_string()], "data would be lost");
    fixture.wait_status(owner, |status| status.health == Health::Degraded).unwrap();
    fixture.write(owner);
    fixture.plexus(other, &["drive", "replace", &drive]).unwrap();
    fixture.healthy(owner);
    fixture.kill(other).unwrap();
    fixture.verify(owner);
}

#[test]
#[ignore = "run by the long run slow"]
fn a_node_with_two_drives_rebuilds_one_on_the_other() {
    let mut fixture = Fixture::start("drives = 2");
    fixture.healthy(1);
    fixture.plexus(1, &["drive", "fail", "200"]).unwrap();
    fixture.wait_drive(1, 200, DriveState::Failed);
    fixture.healthy(2);
    fixture.kill(3).unwrap();
    fixture.verify(2);
}

#[test]
#[ignore = "run by the long run slow"]
fn a_node_starts_without_a_drive_that_it_cannot_format() {
    let mut fixture = Fixture::start("drives = 2");
    fixture.healthy(1);
    fixture.plexus(1, &["drive", "fail", "201"]).unwrap();
    fixture.healthy(1);
    let bay = fixture.node(2).data().join("drive-1");
    fs::remove_dir_all(&bay).unwrap();
    fs::create_dir_all(bay.join("chunks/in-the-way")).unwrap();
    refused(&fixture, 1, &["drive", "replace", "201"], "drive-1");
    fixture.kill(2).unwrap();
    fixture.restart(2).unwrap();
    fixture.healthy(2);
    fixture.verify(2);
}

#[test]
fn a_foreign_drive_is_neither_used_nor_erased() {
    let mut fixture = Fixture::start("");
    let shape = ClusterOptions { nodes: 1, ..options("") };
    let mut stranger = Cluster::unformed(&fixture.scratch.path().join("stranger"), &shape).unwrap();
    stranger.plexus(1, &["filesystem", "create", "precious"]).unwrap();
    stranger.stop(1).unwrap();
    fixture.kill(3).unwrap();
    let [own, foreign] = [fixture.node(3), stranger.node(1)].map(|node| node.data().join("drive-0"));
    fs::remove_dir_all(&own).unwrap();
    fs::rename(&foreign, &own).unwrap();
    fixture.restart(3).unwrap();
    let is_foreign = |fault: &DriveFault| fault.drive == 300 && fault.reason.contains("a drive of cluster");
    let status = fixture.wait_status(1, |status| status.drive_faults.iter().any(is_foreign)).unwrap();
    assert_eq!(status.health, Health::Degraded);
    fixture.verify(3);
    refused(&fixture, 1, &["drive", "replace", "300"], "empty the directory first");

    fs::rename(&own, &foreign).unwrap();
    stranger.restart(1).unwrap();
    assert!(stranger.plexus(1, &["filesystem", "list"]).unwrap().contains("precious"));
    fixture.healthy(3);
}

#[test]
fn all_nodes_restart_after_a_shutdown_after_a_crash_and_from_their_drives_alone() {
    let mut fixture = Fixture::start("");
    for (crashes, keeps_only_drives) in [(false, false), (true, false), (true, true)] {
        for node in 1..=3 {
            if crashes { fixture.kill(node) } else { fixture.stop(node) }.unwrap();
            for entry in fs::read_dir(fixture.node(node).data()).unwrap().map(Result::unwrap) {
                if keeps_only_drives && !entry.file_name().to_string_lossy().starts_with("drive-") {
                    fs::remove_file(entry.path()).unwrap();
                }
            }
        }
        (1..=3).for_each(|node| fixture.respawn(node).unwrap());
        (1..=3).for_each(|node| fixture.wait_ready(node).unwrap());
        fixture.healthy(2);
        fixture.write(3);
    }
    let mount = fixture.mount(1, &fixture.scratch.path().join("mount")).unwrap();
    assert_eq!(fs::metadata(mount.at.join("buckets/bucket/0")).unwrap().len(), 100);
}

#[test]
#[ignore = "run by the long run slow"]
fn a_node_that_is_restored_from_an_older_copy_gets_its_chunks_and_log_back() {
    let mut fixture = Fixture::start("");
    fixture.healthy(1);
    let owner = fixture.owner().unwrap();
    let (restored, other) = (owner % 3 + 1, (owner + 1) % 3 + 1);
    let (data, copy) = (fixture.node(restored).data().to_owned(), fixture.scratch.path().join("copy"));
    fixture.stop(restored).unwrap();
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    fixture.restart(restored).unwrap();
    fixture.healthy(owner);
    fixture.write(owner);
    fixture.kill(restored).unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
    fixture.restart(restored).unwrap();
    fixture.healthy(owner);
    fixture.kill(other).unwrap();
    fixture.write(restored);
    fixture.verify(restored);
}
