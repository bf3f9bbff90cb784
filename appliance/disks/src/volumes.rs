//! Makes and mounts the file systems of drives. Needs root, and trusts nothing that the daemon sends.

use super::devices::{self, Device, run};
use super::{PRIVATE, ROOT};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Formats the device that the daemon saw as `seen`, mounts it for the user `uid` and returns its UUID.
pub(crate) fn format(seen: &Device, set: &str, uid: u32) -> Result<String, String> {
    let label = devices::label(set).ok_or("invalid set")?;
    let path = &seen.path;
    let same = |device: &Device| Device { smart: seen.smart, ..device.clone() } == *seen;
    let device = devices::list(false)?.into_iter().find(same);
    let device = device.ok_or_else(|| format!("{path} has changed meanwhile; list the disks again"))?;
    if let Some(why) = device.busy {
        return Err(format!("{path} is in use: {why}"));
    }
    if let Some(point) = device.volume.map(|old| Path::new(ROOT).join(old.uuid))
        && is_mounted(&point)
    {
        run("umount", &[&point.to_string_lossy()])?;
    }
    // This also finds mounts in other namespaces.
    let exclusive =
        File::options().read(true).custom_flags(rustix::fs::OFlags::EXCL.bits() as i32).open(path);
    drop(exclusive.map_err(|error| format!("{path} is in use: {error}"))?);
    run("wipefs", &["--all", "--quiet", path])?;
    // A drive has few files, so few inodes keep the formatting of a large disk short.
    let inodes = (device.bytes >> 22).clamp(16_384, 1 << 22).to_string();
    run("mkfs.ext4", &["-q", "-F", "-T", "default", "-m", "0", "-N", &inodes, "-L", &label, path])?;
    let volume = devices::contents(path, device.bytes)?.1;
    let uuid = volume.ok_or_else(|| format!("{path} did not keep what was written to it"))?.uuid;
    mount_device(path, &uuid, uid)?;
    Ok(uuid)
}

/// Mounts those of the volumes that are present, and returns why the others are not mounted.
pub(crate) fn mount(uuids: &[String], uid: u32) -> Result<Vec<String>, String> {
    let devices = devices::list(false)?;
    let mount = |uuid: &String| {
        let has_it = |device: &&Device| device.volume.as_ref().is_some_and(|volume| volume.uuid == *uuid);
        match devices.iter().filter(has_it).collect::<Vec<_>>()[..] {
            [device] => mount_device(&device.path, uuid, uid),
            [] => Err(format!("no disk has the UUID {uuid}")),
            _ => Err(format!("several disks have the UUID {uuid}; remove the copy")),
        }
    };
    Ok(uuids.iter().filter_map(|uuid| mount(uuid).err()).collect())
}

/// The mount point belongs to root, so the daemon can neither redirect the mount nor write below a missing disk.
fn mount_device(path: &str, uuid: &str, uid: u32) -> Result<(), String> {
    let point = Path::new(ROOT).join(uuid);
    let failed = |error: io::Error| format!("{}: {error}", point.display());
    if !is_mounted(&point) {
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

fn is_mounted(point: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    device(point).is_some_and(|own| Some(own) != device(Path::new(ROOT)))
}
