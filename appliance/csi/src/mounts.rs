//! The kernel's mount table, which is a node's only state. Reading it never waits for a server.

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use tonic::{Result, Status};

const TABLE: &str = "/proc/self/mounts";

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

struct Mount {
    source: String,
    target: String,
    flags: MountFlags,
}

fn parse(line: &str) -> Option<Mount> {
    let [source, target, _, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
    // The backslash comes last, so that it cannot begin another escape.
    let target =
        target.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\");
    let flag = |option| match option {
        "ro" => MountFlags::RDONLY,
        "nosuid" => MountFlags::NOSUID,
        "nodev" => MountFlags::NODEV,
        "noexec" => MountFlags::NOEXEC,
        _ => MountFlags::empty(),
    };
    Some(Mount { source: source.to_owned(), target, flags: options.split(',').map(flag).collect() })
}

fn table() -> std::io::Result<Vec<Mount>> {
    Ok(String::from_utf8_lossy(&std::fs::read(TABLE)?).lines().filter_map(parse).collect())
}

/// The flags of the volume's mount at a path. Any other mount there is an error.
pub(crate) fn find(volume: &str, path: &Path) -> Result<Option<MountFlags>> {
    let mounts = table().map_err(|error| failed("read", Path::new(TABLE), error))?;
    let topmost = mounts.into_iter().rfind(|it| it.target == path.to_string_lossy());
    let Some(Mount { source, target, flags }) = topmost else { return Ok(None) };
    if !source.strip_suffix(volume).is_some_and(|rest| rest == "plexus:" || rest.ends_with(":/")) {
        return Err(Status::already_exists(format!("{source} is mounted at {target}, not volume {volume}")));
    }
    Ok(Some(flags))
}

/// The FUSE mounts in the directory that the kubelet names after the driver.
pub(crate) fn staged_through_fuse() -> std::io::Result<Vec<PathBuf>> {
    let is_staged = |it: &Mount| it.source.starts_with("plexus:") && it.target.contains("/csi.plexus/");
    Ok(table()?.into_iter().filter(is_staged).map(|it| PathBuf::from(it.target)).collect())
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
