//! Data directories written by earlier releases open whole, take more writes, and survive a restart.

use harness::{program, repository};
use std::process::Command;

fn check(name: &str) {
    run(&["fixture.py", "check"], name);
}

fn run(script: &[&str], name: &str) {
    let fixtures = repository().join("tests/fixtures");
    let output = Command::new("python3")
        .arg("-B")
        .arg(fixtures.join(script[0]))
        .args(&script[1..])
        .arg(program("plexusd").unwrap().parent().unwrap())
        .arg(fixtures.join(format!("{name}.tar.xz")))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains("items match"), "{text}");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_1_one_drive_stopped() {
    check("format-1/one-drive-stopped");
}

#[test]
fn format_1_one_drive_killed() {
    check("format-1/one-drive-killed");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_1_protected_stopped() {
    check("format-1/4+2-stopped");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_1_protected_killed() {
    check("format-1/4+2-killed");
}

#[test]
#[ignore = "run by the long run slow"]
fn earlier_formats_take_quotas() {
    for name in ["format-1/one-drive-killed", "format-3/grown-killed"] {
        run(&["quotas.py"], name);
    }
}

#[test]
#[ignore = "run by the long run slow"]
fn format_2_cluster_stopped() {
    check("format-2/cluster-stopped");
}

#[test]
fn format_2_cluster_killed() {
    check("format-2/cluster-killed");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_3_grown_stopped() {
    check("format-3/grown-stopped");
}

#[test]
fn format_3_grown_killed() {
    check("format-3/grown-killed");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_3_cluster_stopped() {
    check("format-3/cluster-stopped");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_3_cluster_killed() {
    check("format-3/cluster-killed");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_4_grown_stopped() {
    check("format-4/grown-stopped");
}

#[test]
fn format_4_grown_killed() {
    check("format-4/grown-killed");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_4_cluster_stopped() {
    check("format-4/cluster-stopped");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_4_cluster_killed() {
    check("format-4/cluster-killed");
}

#[test]
fn format_5_owners_killed() {
    check("format-5/owners-killed");
}

#[test]
fn format_6_buffered_killed() {
    check("format-6/buffered-killed");
}

#[test]
fn format_7_recovered_killed() {
    check("format-7/recovered-killed");
}

#[test]
fn format_8_office_killed() {
    check("format-8/office-killed");
}

#[test]
fn format_9_founder_killed() {
    check("format-9/founder-killed");
}

#[test]
fn format_10_groups_killed() {
    check("format-10/groups-killed");
}

#[test]
fn format_11_replica_killed() {
    check("format-11/replica-killed");
}

#[test]
fn format_12_existing_killed() {
    check("format-12/existing-killed");
}

#[test]
fn format_13_zones_killed() {
    check("format-13/zones-killed");
}

#[test]
fn format_14_identities_killed() {
    check("format-14/identities-killed");
}

#[test]
#[ignore = "run by the long run slow"]
fn format_14_aged_killed() {
    check("format-14/aged-killed");
}

#[test]
#[ignore = "run by the long run growth"]
fn growth_after_finishing_the_upgrade() {
    for name in ["format-1/one-drive-killed", "format-1/4+2-killed", "format-2/cluster-killed"] {
        run(&["grow.py"], name);
    }
}
