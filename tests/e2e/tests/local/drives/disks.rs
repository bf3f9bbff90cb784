//! Whole disks as drives, on loop devices of the test's own. Needs root.

use super::{must_read, write};
use admin::{DiskReport, DiskState, Disks, Health};
use harness::Daemon;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

fn system(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).env("PATH", "/usr/sbin:/usr/bin").output().unwrap();
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A loop device; unmounted and detached when dropped.
struct Loop(String);

impl Loop {
    fn create(image: &Path) -> Loop {
        std::fs::File::create(image).unwrap().set_len(320 << 20).unwrap();
        Loop::attach(image)
    }

    fn attach(image: &Path) -> Loop {
        Loop(system("losetup", &["--find", "--show", image.to_str().unwrap()]))
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let prefix = format!("{} ", self.0);
        for point in mounts.lines().filter_map(|line| line.strip_prefix(&prefix)?.split(' ').next()) {
            drop(Command::new("umount").args(["--lazy", point]).output());
            // This also ends the copies of the mount in other tests' namespaces, which would keep the device.
            drop(std::fs::remove_dir(point));
        }
        drop(Command::new("/usr/sbin/losetup").args(["--detach", &self.0]).output());
    }
}

fn must(daemon: &Daemon, arguments: &[&str]) -> String {
    let output = daemon.plexus(arguments).unwrap();
    assert!(output.status.success(), "{}\n{}", String::from_utf8_lossy(&output.stderr), daemon.log());
    String::from_utf8(output.stdout).unwrap()
}

fn refused(daemon: &Daemon, arguments: &[&str], cause: &str) {
    let output = daemon.plexus(arguments).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains(cause), "{arguments:?}: {errors}");
}

fn report(daemon: &Daemon, disk: &Loop) -> DiskReport {
    let all: Disks = serde_json::from_str(&must(daemon, &["--json", "disk", "list"])).unwrap();
    all.disks.into_iter().find(|report| report.path == disk.0).unwrap()
}

fn until(what: &str, done: impl Fn() -> bool) {
    assert!(
        harness::holds_within(Duration::from_secs(120), Duration::from_millis(100), done),
        "timed out: {what}"
    );
}

fn until_healthy(daemon: &Daemon) {
    until("health", || daemon.status().unwrap().health == Health::Healthy);
}

/// Waits until no image has a loop device. One remains while any process has it open, as a listing of disks does.
fn until_detached(images: &[PathBuf]) {
    let is_detached = |image: &PathBuf| system("losetup", &["-j", image.to_str().unwrap()]).is_empty();
    until("detached disks", || images.iter().all(is_detached));
}

fn require_root() {
    assert!(rustix::process::geteuid().is_root(), "this test makes loop devices, which needs root");
}

#[test]
fn a_setup_without_disks_checks_its_request_and_happens_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut daemon = Daemon::unconfigured(folder.path()).unwrap();
    refused(&daemon, &["status"], "plexus setup");
    refused(&daemon, &["setup", "--size", "200T"], "the size must be");
    refused(&daemon, &["setup", "--size", "64M", "--protection", "2+1"], "does not fit");
    refused(&daemon, &["setup", "--size", "64M", "--recover", "00000000"], "either");
    assert!(daemon.stop().unwrap().success());
    let mut daemon = Daemon::unconfigured(folder.path()).unwrap();
    assert_eq!(must(&daemon, &["setup", "--status"]), "waiting for its disks\n");
    must(&daemon, &["setup", "--size", "64M"]);
    write(&daemon, 0..3);
    refused(&daemon, &["setup", "--size", "64M"], "already");
    daemon.kill().unwrap();
    must_read(&daemon.restart().unwrap(), 0..3);
}

#[test]
fn only_a_confirmed_disk_is_erased_and_never_one_in_use() {
    require_root();
    let folder = tempfile::tempdir().unwrap();
    let [empty, raw, formatted] =
        ["empty", "raw", "formatted"].map(|name| Loop::create(&folder.path().join(name)));
    std::fs::File::options().write(true).open(&raw.0).unwrap().write_all_at(b"precious", 100).unwrap();
    system("mkfs.ext4", &["-q", &formatted.0]);
    let daemon = Daemon::unconfigured(folder.path()).unwrap();
    let states = [&empty, &raw, &formatted].map(|disk| report(&daemon, disk).state);
    assert_eq!(states, [DiskState::Empty, DiskState::Foreign, DiskState::Foreign]);
    refused(&daemon, &["setup", &empty.0, &raw.0], "not empty (unknown data)");
    refused(&daemon, &["setup", &empty.0, &raw.0, &formatted.0, "--erase", &raw.0], "not empty (ext4)");
    refused(&daemon, &["setup", &empty.0, &empty.0], "twice");
    refused(&daemon, &["setup", &empty.0, "--erase", &raw.0], "not among");
    refused(&daemon, &["setup", "/dev/null"], "no whole disk");
    let point = folder.path().join("mounted");
    std::fs::create_dir(&point).unwrap();
    system("mount", &[&formatted.0, point.to_str().unwrap()]);
    refused(&daemon, &["setup", &formatted.0, "--erase", &formatted.0], "in use");
    assert_eq!(report(&daemon, &empty).state, DiskState::Empty, "a refused setup formats nothing");
    must(&daemon, &["setup", &raw.0, "--erase", &raw.0]);
    assert_eq!(report(&daemon, &raw).drive, Some(0));
    refused(&daemon, &["disk", "add", &raw.0, "--erase", &raw.0], "is a drive of this node");
}

#[test]
fn disks_are_found_under_other_names_replaced_added_and_recovered() {
    require_root();
    let folder = tempfile::tempdir().unwrap();
    let images: Vec<PathBuf> = (0..5).map(|number| folder.path().join(format!("disk-{number}"))).collect();
    let disks: Vec<Loop> = images[..3].iter().map(|image| Loop::create(image)).collect();
    let mut daemon = Daemon::unconfigured(&folder.path().join("first")).unwrap();
    assert!(must(&daemon, &["setup", &disks[0].0, &disks[1].0, &disks[2].0]).contains("2+1"));
    write(&daemon, 0..5);
    daemon.stop().unwrap();

    // The machine restarts with its disks in another order, and one is dead.
    drop(disks);
    until_detached(&images);
    let mut disks = vec![Loop::attach(&images[2]), Loop::attach(&images[0])];
    let mut daemon = Daemon::unconfigured(&folder.path().join("first")).unwrap();
    assert_eq!([0, 1].map(|index| report(&daemon, &disks[index]).drive), [Some(2), Some(0)]);
    must_read(&daemon, 0..5);
    disks.extend(images[3..].iter().map(|image| Loop::create(image)));
    refused(&daemon, &["disk", "replace", "0", &disks[2].0], "in service");
    must(&daemon, &["disk", "replace", "1", &disks[2].0]);
    until_healthy(&daemon);
    must(&daemon, &["disk", "add", &disks[3].0]);
    assert_eq!(report(&daemon, &disks[3]).drive, Some(3));
    must(&daemon, &["share", "set", "kept", "--filesystem", "default"]);
    write(&daemon, 5..7);
    let set = report(&daemon, &disks[3]).set.unwrap();
    daemon.stop().unwrap();

    // The system disk is lost. The dead disk returns with its old copy of the state, at first alone.
    drop(disks);
    until_detached(&images);
    let _stale = Loop::attach(&images[1]);
    let daemon = Daemon::unconfigured(&folder.path().join("second")).unwrap();
    refused(&daemon, &["setup", "--recover", &set], "more than half");
    let disks = [0, 2, 3, 4].map(|number| Loop::attach(&images[number]));
    assert_eq!(report(&daemon, &disks[0]).state, DiskState::Plexus);
    refused(&daemon, &["setup", &disks[0].0], "a Plexus drive");
    assert_eq!(must(&daemon, &["setup", "--recover", &set]), "recovered drives: 4\n");
    must_read(&daemon, 0..7);
    assert!(must(&daemon, &["share", "list"]).contains("kept"));
    until_healthy(&daemon);
    must(&daemon, &["fsck"]);
}

#[test]
fn a_failed_setup_reports_its_reason_and_can_be_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let daemon = Daemon::unconfigured(folder.path()).unwrap();
    // The cluster map cannot be written.
    let obstacle = daemon.data().join("cluster-map.new");
    std::fs::create_dir(&obstacle).unwrap();
    refused(&daemon, &["setup", "--size", "64M"], "the setup has failed: ");
    assert!(must(&daemon, &["--json", "setup", "--status"]).contains("cluster-map"));
    std::fs::remove_dir(&obstacle).unwrap();
    must(&daemon, &["setup", "--size", "64M"]);
    write(&daemon, 0..1);
    must_read(&daemon, 0..1);
}

#[test]
fn a_disk_has_two_paths_and_returns_under_a_third_name() {
    require_root();
    let folder = tempfile::tempdir().unwrap();
    let (image, moved) = (folder.path().join("disk"), folder.path().join("moved"));
    let (first, second) = (Loop::create(&image), Loop::attach(&image));
    let mut daemon = Daemon::unconfigured(folder.path()).unwrap();
    refused(&daemon, &["setup", &first.0, &second.0], "named twice");
    must(&daemon, &["setup", &second.0]);
    write(&daemon, 0..2);
    daemon.stop().unwrap();

    // Both paths lose their medium, and the mount stays.
    system("sync", &["--file-system", daemon.data().join("drive-0").to_str().unwrap()]);
    system("cp", &["--sparse=always", image.to_str().unwrap(), moved.to_str().unwrap()]);
    std::fs::File::create(&image).unwrap();
    for path in [&first, &second] {
        system("losetup", &["--set-capacity", &path.0]);
    }
    let _returned = [Loop::attach(&moved), Loop::attach(&moved)];
    let daemon = Daemon::unconfigured(folder.path()).unwrap();
    must_read(&daemon, 0..2);
}

#[test]
#[ignore = "run by the long run large-disk"]
fn a_disk_of_100_tb_is_set_up_written_and_read_after_a_restart() {
    require_root();
    // A file of ext4 cannot be as long as the image.
    let (folder, memory) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
    let images = [memory.path().join("disk")];
    std::fs::File::create(&images[0]).unwrap().set_len(100_000_000_000_000).unwrap();
    let disk = Loop::attach(&images[0]);
    let mut daemon = Daemon::unconfigured(folder.path()).unwrap();
    let begun = std::time::Instant::now();
    let said = must(&daemon, &["setup", &disk.0]);
    println!("{} in {:?}", said.trim(), begun.elapsed());
    assert_eq!(env::block::files::list(&daemon.data().join("drive-0/chunks")).unwrap().len(), 6);
    write(&daemon, 0..5);
    daemon.stop().unwrap();
    drop(disk);
    until_detached(&images);
    let _disk = Loop::attach(&images[0]);
    let daemon = Daemon::unconfigured(folder.path()).unwrap();
    must_read(&daemon, 0..5);
    until_healthy(&daemon);
    must(&daemon, &["fsck"]);
}
