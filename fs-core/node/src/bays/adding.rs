//! Adds bays in directories of the administrator's choice, erases removed ones, and grows drives.
//!
//! An added bay is a symbolic link `drive-N` in the data directory, so it needs no configuration.

use super::{Bay, BayError, DriveSettings};
use drive::headroom::Headroom;
use drive::{DriveDirectory, DriveIdentity, IdentityError};
use env::block::files;
use env::{Engine, Random, durable};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use types::{DriveId, Feature};

/// An empty file in an added bay. The option `drive_size` does not apply to such a drive.
const ADDED: &str = "added";
/// What a directory may hold and still count as empty.
const HARMLESS: [&str; 3] = ["lost+found", "lock", ADDED];
/// The limits of the option `drive_size`.
const SIZES: std::ops::RangeInclusive<u64> = 64 << 20..=256 << 40;
/// The part of its own file system that a drive takes by default. Metadata need the rest.
const DEFAULT_PERCENT: u64 = 90;

impl DriveSettings {
    /// The bay among the first `bays` that is the directory `path`.
    pub(crate) fn bay_at(&self, path: &Path, bays: u16) -> Option<u16> {
        let path = path.canonicalize().ok()?;
        (0..bays).find(|bay| self.path(*bay).canonicalize().is_ok_and(|own| own == path))
    }

    /// Makes `path` the new bay `number`, and creates `drive` in it. No cluster map may have had that id.
    pub(crate) async fn add(
        &self,
        number: u16,
        drive: DriveId,
        path: &Path,
        size: Option<u64>,
    ) -> Result<Bay, BayError> {
        let unsuitable = |why: &str| BayError::Unsuitable { path: path.into(), why: why.to_owned() };
        let io = |error| BayError::Io { path: path.into(), error };
        if !path.is_absolute() {
            return Err(unsuitable("the path must be absolute"));
        }
        if size.is_some_and(|size| !SIZES.contains(&size)) {
            return Err(unsuitable("a drive has 64M to 256T"));
        }
        let link = self.path(number);
        let (target, own) = (
            resolved(path).map_err(|error| unsuitable(&error.to_string()))?,
            self.data_dir.canonicalize().map_err(io)?,
        );
        let is_in_place = target == own.join(format!("drive-{number}"));
        let is_bay = |dir: &Path| dir.join("identity").exists() && dir.join("chunks").exists();
        if target.ancestors().skip(1).any(is_bay) || (target.parent() == Some(&own) && !is_in_place) {
            return Err(unsuitable("choose a directory outside of the data directory and the other drives"));
        }
        match std::fs::create_dir(&target) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(unsuitable(&error.to_string()));
            }
            _ => durable::sync_parent(&target).map_err(io)?,
        }
        // An interrupted attempt may have left the link, and all or a part of the drive.
        let is_linked = link.read_link().is_ok_and(|to| to == target);
        let is_repeated = is_linked || (is_in_place && target.join(ADDED).exists());
        if is_linked || is_in_place {
            self.check_unused(number, drive).await?;
            self.clear_if(number, drive).await?;
        }
        let chunks = files::list(&target.join("chunks")).map_err(|error| unsuitable(&error.to_string()))?;
        let is_of_drive = |name: &str| {
            ["log", "map", "identity.new"].contains(&name)
                || chunks.iter().any(|(_, file)| file.ends_with(name))
        };
        let is_partial = |name: &str| is_repeated && !is_bay(&target) && is_of_drive(name);
        for entry in std::fs::read_dir(&target).map_err(|error| unsuitable(&error.to_string()))? {
            let name = entry.map_err(io)?.file_name();
            if !name.to_str().is_some_and(|name| HARMLESS.contains(&name) || is_partial(name)) {
                return Err(BayError::Occupied {
                    path: path.into(),
                    why: "a new drive needs an empty directory".to_owned(),
                });
            }
        }
        let bytes = self.size_in(&target, size)?;
        std::fs::write(target.join(ADDED), []).map_err(|error| unsuitable(&error.to_string()))?;
        if !is_in_place && !is_linked {
            if link.is_symlink() {
                std::fs::remove_file(&link).map_err(io)?;
            }
            let linked =
                std::os::unix::fs::symlink(&target, &link).and_then(|()| durable::sync_parent(&link));
            linked.map_err(|error| BayError::Io { path: link, error })?;
        }
        DriveSettings { bytes, ..self.clone() }.create(number, drive).await
    }

    /// Fails if the bay holds `drive` with chunks. No cluster map has had that id, unless this node's map is an old copy.
    #[env::boxed]
    pub(crate) async fn check_unused(&self, number: u16, drive: DriveId) -> Result<(), BayError> {
        let path = self.path(number);
        let (devices, random) = (self.platform.devices(), &*self.random);
        let Ok((_, store)) = DriveDirectory::open(&path, &self.cluster, drive, devices, random).await else {
            return Ok(());
        };
        let has_chunks = store.stat().chunks > 0;
        store.close().await;
        store.release();
        if has_chunks {
            let why = "a drive with data is there, which the cluster map does not list".to_owned();
            return Err(BayError::Occupied { path, why });
        }
        Ok(())
    }

    /// The size of a new drive in `dir`, if there is space for it in place of a partially created one.
    fn size_in(&self, dir: &Path, wanted: Option<u64>) -> Result<u64, BayError> {
        let io = |error| BayError::Io { path: dir.into(), error };
        let free = env::space::free(dir).map_err(io)? + chunk_file_bytes(dir);
        let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).map_err(io);
        let is_mount_point = device(dir)? != device(&dir.join(".."))?;
        let most = free.saturating_sub(2 * Headroom::of(dir, wanted.unwrap_or(free)).whole);
        let whole = ((most / 100 * DEFAULT_PERCENT) >> 20 << 20).clamp(*SIZES.start(), *SIZES.end());
        let bytes = wanted.unwrap_or(if is_mount_point { whole } else { self.bytes });
        if bytes <= most {
            return Ok(bytes);
        }
        let why = format!(
            "no space for a drive of {} MiB and its metadata; at most {} MiB fit",
            bytes >> 20,
            most >> 20
        );
        Err(BayError::Unsuitable { path: dir.into(), why })
    }

    /// Erases the bay if it holds exactly this drive. Returns whether it did.
    async fn clear_if(&self, number: u16, drive: DriveId) -> Result<bool, BayError> {
        let cluster = drive::directory::hex(&self.cluster);
        let is_there = DriveIdentity::read(&self.path(number))
            .is_ok_and(|it| it.cluster == cluster && it.drive == drive.0);
        if is_there {
            self.clear(number, |_| true).await?;
        }
        Ok(is_there)
    }

    /// Erases a drive that has been removed and closed, and unlinks its bay. A failure is only logged.
    pub(crate) async fn erase(&self, number: u16, drive: DriveId) {
        let bay = self.path(number);
        match self.clear_if(number, drive).await {
            Ok(true) => {
                let _ = [ADDED, "lock"].map(|name| std::fs::remove_file(bay.join(name)));
                // It fails for a link and for a mount point.
                let _ = std::fs::remove_dir(&bay);
                tracing::info!(bay = number, "drive removed and erased");
            }
            Ok(false) => {}
            Err(error) => {
                return tracing::warn!(bay = number, %error, "the removed drive could not be erased");
            }
        }
        if bay.is_symlink() {
            let _ = std::fs::remove_file(&bay);
        }
    }
}

/// `path` without links. Its last component need not exist.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
            Ok(parent.canonicalize()?.join(name))
        }
        (resolved, _) => resolved,
    }
}

/// The space that the files of chunks take in the drive's directory `dir`, with that of an interrupted allocation.
pub fn chunk_file_bytes(dir: &Path) -> u64 {
    let files = files::list(&dir.join("chunks")).unwrap_or_default();
    let found = files.iter().filter_map(|(_, file)| file.metadata().ok());
    // XFS sets the length only when the allocation ends.
    found.map(|file| file.len().max(file.blocks() * 512)).sum()
}

/// Finishes an interrupted growth if the chunk store has recorded it, and undoes it otherwise. Returns the drive's size.
async fn settle_growth(path: &Path, size: u64, random: &dyn Random) -> Result<u64, IdentityError> {
    // Growing to the present size only copies the recorded size into the identity.
    DriveDirectory::grow(path, size, Engine::Auto, random).await?;
    let (size, chunks) = (DriveIdentity::read(path)?.size, path.join("chunks"));
    let resized = files::file_bytes_max(&chunks, size).and_then(|most| files::resize(&chunks, size, most));
    resized.map(|()| size).map_err(|error| IdentityError::Io { path: chunks, error })
}

/// Grows the smaller drives that `cluster` was created with to `bytes`, before they are opened. A drive that cannot
/// grow is logged and keeps its size. The release of `cluster_version` must still be able to open the drives.
#[env::boxed]
pub async fn grow_drives(
    data_dir: &Path,
    cluster: &[u8; 16],
    bytes: u64,
    cluster_version: u32,
    random: &dyn Random,
) {
    for entry in std::fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_bay = entry
            .file_name()
            .to_str()
            .and_then(|name| name.strip_prefix("drive-")?.parse::<u16>().ok())
            .is_some();
        let Some(mut found) =
            DriveIdentity::read(&path).ok().filter(|_| is_bay && !path.join(ADDED).exists())
        else {
            continue;
        };
        if found.cluster != drive::directory::hex(cluster) {
            continue;
        }
        let (drive, held) = (path.display(), chunk_file_bytes(&path));
        let available = env::space::free(&path).map(|free| free + held);
        // The file system's own records of the files take far less than 1 %.
        if held > found.size + found.size / 100 {
            match settle_growth(&path, found.size, random).await {
                Ok(size) => found.size = size,
                Err(error) => tracing::warn!(%error, "cannot undo the interrupted growth of {drive}"),
            }
        }
        let (old, new) = (found.size >> 20, bytes >> 20);
        if old == new {
            continue;
        }
        let refusal = if new < old {
            Some("a drive cannot shrink".to_owned())
        } else if !Feature::LayoutChanges.is_in(cluster_version) {
            Some("run `plexus upgrade finish` first, then restart".to_owned())
        } else if !Feature::DriveFiles.is_in(cluster_version)
            && !files::file_bytes_max(&path.join("chunks"), bytes).is_ok_and(|most| bytes <= most)
        {
            Some("this size needs several files; run `plexus upgrade finish` first, then restart".to_owned())
        } else if available.is_ok_and(|available| available < bytes + Headroom::of(&path, bytes).whole) {
            Some("its file system has too little space".to_owned())
        } else {
            tracing::info!("growing {drive} to {new} MiB; the start waits for it");
            DriveDirectory::grow(&path, bytes, Engine::Auto, random)
                .await
                .err()
                .map(|error| error.to_string())
        };
        match refusal {
            None => tracing::info!("{drive} has grown from {old} MiB to {new} MiB"),
            Some(why) => {
                tracing::warn!("ignoring `drive_size` = {new} MiB: {drive} keeps its {old} MiB: {why}")
            }
        }
    }
}
