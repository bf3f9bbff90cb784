//! The kernel's mount table, which is a node's only state. Reading it never waits for a server.

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use tonic::{Result, Status};

pub(crate) fn failed(action: &str, path: &Path, error: impl Display) -> Status {
    Status::internal(format!("cannot {action} {}: {error}", path.display()))
}

/// The path as the mount table shows it. Its last component, which may be a dead mount, is not touched.
pub(crate) fn resolve(path: &str) -> Result<PathBuf> {
    let path = Path::new(path);
    let Some((parent, name)) = path.parent().zip(path.file_name()).filter(|_| path.is_absolute()) else {
        return Err(Status::invalid_argument(format!("{path:?} is not the absolute path of a mount point")));
    };
    match parent.canonicalize() {
        Ok(parent) => Ok(parent.join(name)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(path.into()),
        Err(error) => Err(failed("resolve", parent, error)),
    }
}

/// The flags of the volume's mount at a path. Any other mount there is an error.
pub(crate) fn find(volume: &str, path: &Path) -> Result<Option<MountFlags>> {
    let table = Path::new("/proc/self/mounts");
    let table = std::fs::read(table).map_err(|error| failed("read", table, error))?;
    let escape = |c| if " \t\n\\".contains(c) { format!("\\{:03o}", u32::from(c)) } else { String::from(c) };
    let escaped: String = path.to_string_lossy().chars().map(escape).collect();
    for line in String::from_utf8_lossy(&table).lines().rev() {
        let [source, target, _, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        if target != escaped {
            continue;
        }
        if !source.strip_suffix(volume).is_some_and(|rest| rest == "plexus:" || rest.ends_with(":/")) {
            return Err(Status::already_exists(format!(
                "{source} is mounted at {target}, not volume {volume}"
            )));
        }
        let flag = |option| match option {
            "ro" => MountFlags::RDONLY,
            "nosuid" => MountFlags::NOSUID,
            "nodev" => MountFlags::NODEV,
            "noexec" => MountFlags::NOEXEC,
            _ => MountFlags::empty(),
        };
        return Ok(Some(options.split(',').map(flag).collect()));
    }
    Ok(None)
}

/// The FUSE mounts in the directory that the kubelet names after the driver.
pub(crate) fn staged_through_fuse() -> std::io::Result<Vec<PathBuf>> {
    let table = std::fs::read("/proc/self/mounts")?;
    let staged = |line: &str| {
        let target = line.strip_prefix("plexus:")?.split(' ').nth(1)?;
        target.contains("/csi.plexus/").then(|| target.replace("\\040", " ").into())
    };
    Ok(String::from_utf8_lossy(&table).lines().filter_map(staged).collect())
}

/// Ends a FUSE mount even while it is in use. Its bind mounts fail from then on.
pub(crate) fn abort(path: &Path) {
    match rustix::mount::unmount(path, UnmountFlags::FORCE | UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
        Err(error) => eprintln!("cannot unmount {}: {error}", path.display()),
    }
}

/// Whether a mount has lost its FUSE process, its token or its export.
pub(crate) fn is_dead(path: &Path) -> bool {
    matches!(
        rustix::fs::statvfs(path),
        Err(Errno::NOTCONN | Errno::CONNABORTED | Errno::ACCESS | Errno::STALE)
    )
}

/// Succeeds also if nothing is mounted there.
pub(crate) fn unmount(volume: &str, path: &Path) -> Result<()> {
    while find(volume, path)?.is_some() {
        rustix::mount::unmount(path, UnmountFlags::NOFOLLOW)
            .map_err(|error| failed("unmount", path, error))?;
    }
    Ok(())
}

/// Creates a mount point. A symbolic link would put the mount where `find` does not look.
pub(crate) fn create_point(path: &Path) -> Result<()> {
    if path.is_symlink() {
        return Err(Status::invalid_argument(format!("{} is a symbolic link", path.display())));
    }
    std::fs::create_dir_all(path).map_err(|error| failed("create", path, error))
}

/// Removes an empty mount point. That also unmounts the copies that other mount namespaces have.
pub(crate) fn remove_point(path: &Path) -> Result<()> {
    match std::fs::remove_dir(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove", path, error)),
        _ => Ok(()),
    }
}

/// Binds with other flags. A remount does not propagate to the host, so it is done on a temporary mount first.
pub(crate) fn bind_with(source: &Path, target: &Path, flags: MountFlags) -> Result<()> {
    let temporary = &std::env::temp_dir().join(format!("plexus-csi.{}", crate::names::random()?));
    create_point(temporary)?;
    let bound = rustix::mount::mount_bind(source, temporary).and_then(|()| {
        let bound = rustix::mount::mount_remount(temporary, MountFlags::BIND | flags, "")
            .and_then(|()| rustix::mount::mount_bind(temporary, target));
        bound.and(rustix::mount::unmount(temporary, UnmountFlags::DETACH))
    });
    bound.map_err(|error| failed("mount at", target, error)).and(remove_point(temporary))
}
