//! Finds drives of different failure domains that are on one device.
//!
//! Partitions, logical volumes, loop devices, Btrfs subvolumes and ZFS datasets count as the disk or pool below
//! them, and so do the paths to one disk and the namespaces of one NVMe device. Nodes that run on one kernel are
//! compared too. What a hypervisor or a RAID controller hides is not seen.

use super::peers::Question;
use super::{Front, State};
use admin::{ControlError, Drive, DriveState, SharedDevices};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);
/// How many stacked devices are followed.
const LAYERS_MAX: u32 = 8;

/// Held during a check, so that a hung disk blocks only one thread.
static CHECKING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(super) async fn report(Front { state, daemon }: &Front) -> Result<SharedDevices, ControlError> {
    let mut by_node = BTreeMap::<Option<u32>, Vec<Drive>>::new();
    for drive in daemon.drives().await?.drives {
        if !matches!(drive.state, DriveState::Failed | DriveState::Missing) {
            by_node.entry(state.node().and(drive.node)).or_default().push(drive);
        }
    }
    let nodes = if state.node().is_some() { daemon.nodes().await?.nodes } else { Vec::new() };
    let mut checks = Vec::new();
    for (node, drives) in &by_node {
        checks.push(on_node(state, *node, drives.iter().map(|drive| drive.path.clone()).collect()));
    }
    let found = join_all(checks).await;
    // The failure domains and the drives on each device.
    let mut devices = BTreeMap::<String, (BTreeSet<String>, BTreeSet<u32>)>::new();
    let mut unchecked = Vec::new();
    for ((node, drives), found) in by_node.into_iter().zip(found) {
        let label = nodes.iter().find(|it| Some(it.id) == node).and_then(|it| it.domain.as_ref());
        // A label of only a zone leaves the node a domain of its own.
        let label = label.filter(|label| !label.ends_with('/'));
        let mut found = found.unwrap_or_default().into_iter();
        for drive in drives {
            let domain =
                label.map_or_else(|| node.unwrap_or(drive.id).to_string(), |it| format!("label {it}"));
            let below = found.next().unwrap_or_default();
            unchecked.extend(below.is_empty().then_some(drive.id));
            for device in below {
                let (domains, ids) = devices.entry(device).or_default();
                domains.insert(domain.clone());
                ids.insert(drive.id);
            }
        }
    }
    let shared = devices.into_values().filter(|(domains, _)| domains.len() > 1);
    let groups: BTreeSet<Vec<u32>> = shared.map(|(_, ids)| ids.into_iter().collect()).collect();
    Ok(SharedDevices { groups: groups.into_iter().collect(), unchecked })
}

async fn on_node(state: &State, node: Option<u32>, paths: Vec<String>) -> Option<Vec<Vec<String>>> {
    match (&state.peers, node) {
        (Some(peers), Some(id)) if id != peers.node.id() => peers.ask(id, Question::Devices { paths }).await,
        _ => of_paths(paths).await,
    }
}

/// The devices below each path on this machine, under names that no other machine uses.
pub(super) async fn of_paths(paths: Vec<String>) -> Option<Vec<Vec<String>>> {
    let checking = tokio::time::timeout(TIMEOUT, CHECKING.lock()).await.ok()?;
    let check = move || {
        let _checking = checking;
        let boot =
            fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_else(|_| super::host_name());
        let of_path = |path: &String| -> Vec<String> {
            below_file(Path::new(path), LAYERS_MAX).iter().map(|it| format!("{} {it}", boot.trim())).collect()
        };
        paths.iter().map(of_path).collect::<Vec<_>>()
    };
    tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(check)).await.ok()?.ok()
}

fn in_sysfs(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)).into()
}

fn below_file(path: &Path, layers: u32) -> Vec<String> {
    let (Ok(path), Ok(file)) = (path.canonicalize(), path.metadata()) else { return Vec::new() };
    let mut device = if file.file_type().is_block_device() { file.rdev() } else { file.dev() };
    // Each subvolume and dataset has a device number of its own, with the major number 0.
    if rustix::fs::major(device) == 0 {
        let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
        match mount_of(&String::from_utf8_lossy(&mounts), &path) {
            Some((source, "zfs")) => {
                return source.split('/').take(1).map(|pool| format!("zfs {pool}")).collect();
            }
            Some((source, _)) if source.starts_with("/dev/") => match fs::metadata(source) {
                Ok(node) if node.file_type().is_block_device() => device = node.rdev(),
                _ => return vec![source.to_owned()],
            },
            _ => {}
        }
    }
    below_device(in_sysfs(device), layers)
}

/// The source and the type of the innermost mount that holds `path`.
fn mount_of<'a>(mounts: &'a str, path: &Path) -> Option<(&'a str, &'a str)> {
    let parse = |line: &'a str| {
        let mut fields = line.split(' ');
        let (source, at, kind) = (fields.next()?, fields.next()?.replace("\\040", " "), fields.next()?);
        path.starts_with(&at).then_some((at.len(), (source, kind)))
    };
    mounts.lines().filter_map(parse).max_by_key(|(length, _)| *length).map(|(_, mount)| mount)
}

/// `link` leads to a block device's directory in sysfs.
fn below_device(link: PathBuf, layers: u32) -> Vec<String> {
    let mut disk = link.canonicalize().unwrap_or(link);
    if disk.join("partition").exists() {
        disk.pop();
    }
    let mut below = Vec::new();
    if let Some(layers) = layers.checked_sub(1) {
        for member in fs::read_dir(disk.join("slaves")).into_iter().flatten().flatten() {
            below.extend(below_device(member.path(), layers));
        }
        if let Ok(file) = fs::read_to_string(disk.join("loop/backing_file")) {
            below.extend(below_file(Path::new(file.trim_end()), layers));
        }
    }
    if below.is_empty() {
        let identity = env::device::nvme_subsystem(&disk).or_else(|| env::device::identity(&disk));
        below.push(identity.unwrap_or_else(|| disk.display().to_string()));
    }
    below
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_on_a_partition_counts_as_its_disk() {
        let sysfs = tempfile::tempdir().unwrap();
        let at = |name: &str| sysfs.path().join(name);
        for name in ["sda/sda1/partition", "sda/sda2/partition", "sdb", "dm-0/slaves"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        std::os::unix::fs::symlink(at("sda/sda2"), at("dm-0/slaves/sda2")).unwrap();
        let [volume, partition, other] =
            ["dm-0", "sda/sda1", "sdb"].map(|it| below_device(at(it), LAYERS_MAX));
        assert_eq!(volume, partition);
        assert_ne!(volume, other);
    }

    #[test]
    fn two_paths_count_as_one_disk() {
        let sysfs = tempfile::tempdir().unwrap();
        let [first, second] = ["sda", "sdb"].map(|name| {
            let disk = sysfs.path().join(name);
            fs::create_dir_all(disk.join("device")).unwrap();
            fs::write(disk.join("device/wwid"), "naa.5000c5001\n").unwrap();
            below_device(disk, LAYERS_MAX)
        });
        assert_eq!(first, second);
    }

    #[test]
    fn the_innermost_mount_decides() {
        let mounts = "/dev/sda1 / btrfs rw 0 0\ntank/a /my\\040pool zfs rw 0 0\n";
        assert_eq!(mount_of(mounts, Path::new("/my pool/drive-0")), Some(("tank/a", "zfs")));
        assert_eq!(mount_of(mounts, Path::new("/my pool2")), Some(("/dev/sda1", "btrfs")));
    }
}
