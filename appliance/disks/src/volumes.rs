//! Makes and mounts the file systems of drives. Needs root, and trusts nothing that the daemon sends.

use super::devices::{self, Device, run};
use super::{PRIVATE, ROOT};
use rustix::mount::UnmountFlags;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Larger disks are formatted with clusters of 64 KiB.
const CLUSTERED_ABOVE_BYTES: u64 = 16 << 40;
/// Larger disks have the bitmaps of many block groups side by side.
const PACKED_ABOVE_BYTES: u64 = 1 << 40;

/// Formats the device that the daemon saw as `seen`, mounts it for the user `uid` and returns its UUID.
pub(crate) fn format(seen: &Device, set: &str, uid: u32) -> Result<String, String> {
    let label = devices::label(set).ok_or("invalid set")?;
    let path = &seen.path;
    let same = |device: &Device| Device { smart: seen.smart, ..device.clone() } == *seen;
    let device = devices::list(false)?.into_iter().find(same);
    let device = device.ok_or_else(|| format!("{path} has changed meanwhile; list the disks again"))?;
    if let Some(why) = &device.busy {
        return Err(format!("{path} is in use: {why}"));
    }
    if let Some(old) = &device.volume {
        let point = Path::new(ROOT).join(&old.uuid);
        if let Some(mount) = Mount::at(&point)? {
            mount.remove(&point)?;
        }
    }
    open_exclusively(path).map_err(|error| format!("{path} is in use: {error}"))?;
    check_other_paths(&device)?;
    run("wipefs", &["--all", "--quiet", path])?;
    // A drive has few files, so few inodes keep the formatting of a large disk short.
    let inodes = (device.bytes >> 22).clamp(16_384, 1 << 22).to_string();
    let mut arguments = vec!["-q", "-F", "-T", "default", "-m", "0", "-N", &inodes, "-L", &label];
    // Discarding a large disk can take many minutes.
    arguments.extend(["-E", "nodiscard"]);
    // Allocating the drive writes a bitmap for each block group. These options make them adjacent, and 16 times fewer.
    if device.bytes > PACKED_ABOVE_BYTES {
        arguments.extend(["-G", "256"]);
    }
    if device.bytes > CLUSTERED_ABOVE_BYTES {
        arguments.extend(["-b", "4096", "-O", "bigalloc", "-C", "65536"]);
    }
    arguments.push(path);
    run("mkfs.ext4", &arguments)?;
    let volume = devices::contents(path, device.bytes)?.1;
    let uuid = volume.ok_or_else(|| format!("{path} did not keep what was written to it"))?.uuid;
    mount_device(&device, &uuid, uid)?;
    Ok(uuid)
}

/// Mounts those of the volumes that are present, and returns why the others are not mounted.
pub(crate) fn mount(uuids: &[String], uid: u32) -> Result<Vec<String>, String> {
    let devices = devices::list(false)?;
    let mount = |uuid: &String| {
        if !devices::is_uuid(uuid) {
            return Err("invalid UUID".to_owned());
        }
        let point = Path::new(ROOT).join(uuid);
        if let Some(mount) = Mount::at(&point)?.filter(Mount::has_lost_device) {
            mount.remove(&point)?;
        }
        match devices::with_uuid(&devices, uuid)[..] {
            [device] => mount_device(device, uuid, uid),
            [] => Err(format!("no disk has the UUID {uuid}")),
            _ => Err(format!("several disks have the UUID {uuid}; remove the copy")),
        }
    };
    Ok(uuids.iter().filter_map(|uuid| mount(uuid).err()).collect())
}

/// The mount point belongs to root, so the daemon can neither redirect the mount nor write below a missing disk.
fn mount_device(device: &Device, uuid: &str, uid: u32) -> Result<(), String> {
    let path = &device.path;
    let point = Path::new(ROOT).join(uuid);
    let failed = |error: io::Error| format!("{}: {error}", point.display());
    let number = fs::metadata(path).map_err(|error| format!("{path}: {error}"))?.rdev();
    let number = format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    if let Some(stale) = Mount::at(&point)?.filter(|mount| mount.device != number || mount.is_stopped) {
        stale.remove(&point)?;
    }
    if Mount::at(&point)?.is_none() {
        check_other_paths(device)?;
        for directory in [Path::new(ROOT), &point] {
            fs::create_dir_all(directory).map_err(failed)?;
            fs::set_permissions(directory, PermissionsExt::from_mode(0o755)).map_err(failed)?;
        }
        let options = "noatime,nosuid,nodev,noexec,errors=remount-ro";
        run("mount", &["-t", "ext4", "-o", options, path, &point.to_string_lossy()])?;
    }
    let private_directory: PathBuf = point.join(PRIVATE);
    match DirBuilder::new().mode(0o700).create(&private_directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(error)),
        _ => {}
    }
    // After a new installation the daemon's user may have another id.
    if fs::symlink_metadata(&private_directory).map_err(failed)?.uid() != uid {
        run("chown", &["-R", "-P", "-h", &format!("+{uid}"), &private_directory.to_string_lossy()])?;
    }
    Ok(())
}

/// Fails with `EBUSY` if the device is mounted, even in another mount namespace.
fn open_exclusively(path: &str) -> io::Result<()> {
    File::options().read(true).custom_flags(rustix::fs::OFlags::EXCL.bits() as i32).open(path).map(drop)
}

/// The kernel does not know that two paths lead to one disk, and would let two mounts destroy its file system.
fn check_other_paths(device: &Device) -> Result<(), String> {
    for other in &device.other_paths {
        if open_exclusively(other).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            return Err(format!("{} is in use through its other path {other}", device.path));
        }
    }
    Ok(())
}

/// A mount as the kernel lists it. A file system whose disk has gone may not answer `stat`.
#[derive(PartialEq, Eq, Debug)]
struct Mount {
    /// `MAJOR:MINOR`.
    device: String,
    /// The file system refuses writes, as it does after an error.
    is_stopped: bool,
}

impl Mount {
    fn at(point: &Path) -> Result<Option<Mount>, String> {
        let table =
            fs::read("/proc/self/mountinfo").map_err(|error| format!("cannot list the mounts: {error}"))?;
        Ok(Mount::find(&String::from_utf8_lossy(&table), point))
    }

    /// The uppermost mount at `point` in the text of `mountinfo`.
    fn find(table: &str, point: &Path) -> Option<Mount> {
        table.lines().rev().find_map(|line| {
            let fields: Vec<&str> = line.split(' ').collect();
            let [_, _, device, _, at, .., options] = fields[..] else { return None };
            let is_stopped = options.split(',').any(|it| matches!(it, "ro" | "emergency_ro" | "shutdown"));
            (Path::new(at) == point).then(|| Mount { device: device.to_owned(), is_stopped })
        })
    }

    fn has_lost_device(&self) -> bool {
        match fs::read_to_string(format!("/sys/dev/block/{}/size", self.device)) {
            Ok(sectors) => sectors.trim() == "0",
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// A mount with open files is detached only if its device has gone, because then it cannot write any more.
    fn remove(&self, point: &Path) -> Result<(), String> {
        let flags = if self.has_lost_device() { UnmountFlags::DETACH } else { UnmountFlags::empty() };
        rustix::mount::unmount(point, flags)
            .map_err(|error| format!("cannot unmount {}: {error}", point.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_found_with_its_device_and_state() {
        let table = "30 20 8:16 / /a rw shared:1 - ext4 /dev/sdb rw,errors=remount-ro\n\
                     31 20 8:32 / /b rw - ext4 /dev/sdc rw,errors=remount-ro,shutdown\n";
        let mount = |device: &str, is_stopped| Some(Mount { device: device.to_owned(), is_stopped });
        assert_eq!(Mount::find(table, Path::new("/a")), mount("8:16", false));
        assert_eq!(Mount::find(table, Path::new("/b")), mount("8:32", true));
        assert_eq!(Mount::find(table, Path::new("/c")), None);
    }
}
