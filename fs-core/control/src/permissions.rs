//! Keeps stored data from the other users of this machine.
//!
//! The daemon runs under its own umask, which also covers the files that libraries create. What an earlier
//! release or the administrator created is tightened at start. The data directory stays searchable and
//! foreign files in it keep their modes: it may hold a certificate that other users' clients read.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// All permissions of the group and of others.
const NOT_OWNER: u32 = 0o077;
/// The write permissions among them.
const NOT_OWNER_WRITE: u32 = 0o022;
/// Marks a directory that is shared on purpose, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// The private files of the data directory. Those with secrets were always created so, but a copy or a restore
/// may have widened their modes.
const DATA_FILES: &[&str] = &[
    "lock",
    "cluster",
    "cluster-map",
    "cluster-key",
    "encryption.key",
    "node",
    "authority",
    "mount-tokens",
    "replications",
    "replicas",
    "exports",
    "trusted",
    "mounts",
    "head-session",
    "delegated",
    "delegated.directories",
    "admin.token",
    "admin-certificate-key.pem",
    "administrators",
    "api-tokens",
    "alert-sinks",
    "first-password",
    "sessions",
    "events",
    "events-access",
    "s3-keys",
    "imports",
    "s3-certificate-key.pem",
    "users",
    "groups",
    "shares",
];
/// What a drive keeps in its directory.
const DRIVE_ENTRIES: [&str; 7] = ["identity", "node", "lock", "chunks", drive::headroom::FILE, "log", "map"];

/// Makes whatever this process creates from now on private to its user.
pub fn set_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(NOT_OWNER));
}

/// Creates the data directory and its missing parents, searchable by everyone.
pub fn create_data_directory(path: &Path) -> io::Result<()> {
    let missing: Vec<_> =
        path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    fs::create_dir_all(path)?;
    for dir in missing {
        let mode = if dir == path { 0o711 } else { 0o755 };
        warn_on_failure(dir, fs::set_permissions(dir, Permissions::from_mode(mode)));
    }
    Ok(())
}

/// Tightens the data directory and every drive in it, in service or not.
pub(crate) fn tighten_data_directory(path: &Path) {
    remove_permissions(path, NOT_OWNER_WRITE);
    for name in DATA_FILES {
        remove_permissions(&path.join(name), NOT_OWNER);
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let bay = name.to_str().and_then(|name| name.strip_prefix("drive-"));
        if bay.is_some_and(|bay| bay.parse::<u16>().is_ok()) {
            tighten_drive(&entry.path());
        }
    }
}

/// Tightens a drive's directory, wherever a symbolic link leads. Its entries are tightened too, since the
/// directory may be a mount point that the daemon does not own, and an entry may be a link itself.
pub fn tighten_drive(path: &Path) {
    remove_permissions(path, NOT_OWNER);
    for name in DRIVE_ENTRIES {
        tighten_tree(&path.join(name));
    }
    for (_, file) in env::block::files::list(&path.join("chunks")).unwrap_or_default() {
        remove_permissions(&file, NOT_OWNER);
    }
}

/// Follows a symbolic link at `path`, but none below it.
fn tighten_tree(path: &Path) {
    remove_permissions(path, NOT_OWNER);
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
            tighten_tree(&entry.path());
        }
    }
}

/// What cannot be examined is left to the code that opens it, which reports the cause.
fn remove_permissions(path: &Path, bits: u32) {
    let Ok(metadata) = fs::metadata(path) else { return };
    let mode = metadata.permissions().mode() & 0o7777;
    let ours = metadata.is_file() || (metadata.is_dir() && mode & STICKY == 0);
    if ours && mode & bits != 0 {
        warn_on_failure(path, fs::set_permissions(path, Permissions::from_mode(mode & !bits)));
    }
}

/// A failure does not stop the start: a read-only drive must not take the others down.
fn warn_on_failure(path: &Path, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(path = %path.display(), %error, "mode not changed: check other users' access to it");
    }
}
