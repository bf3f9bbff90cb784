//! Opens a drive's metadata log and metadata store, and replaces a damaged one with an empty one.
//!
//! These are two steps because only all drives together show whether a replica can be refilled. An empty replica
//! does not count until the shards have refilled it.

use super::applied_bytes;
use crate::platform::Platform;
use drive::DriveDirectory;
use drive::headroom::Headroom;
use drive::log::{DriveLog, LogError, LogOptions};
use drive::map::{COPIES, DriveMap, MapOpenError, MapOptions};
use env::durable;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of a drive's log beyond which files are freed: at least, and at most. Live entries of old files are
/// rewritten, and writers wait meanwhile. All shards together need up to the newest 64 MiB.
const LOG_BYTES: (u64, u64) = (64 << 20, 256 << 20);

/// The log and the store of one drive, each open or with the reason why not.
pub(super) struct Stores {
    log: Result<DriveLog, LogError>,
    map: Result<DriveMap, MapOpenError>,
    options: (LogOptions, MapOptions),
    path: PathBuf,
    directory: DriveDirectory,
    platform: Arc<dyn Platform>,
}

impl Stores {
    /// Opens both in the drive directory `path`. `has_chunks` shows that the drive has been in service. Blocks on
    /// the disk.
    pub(super) fn open(
        platform: Arc<dyn Platform>,
        directory: DriveDirectory,
        path: PathBuf,
        cache_bytes: u64,
        has_chunks: bool,
    ) -> Stores {
        let size = directory.identity().size;
        let memtable_bytes = applied_bytes(&Headroom::of(&path, size));
        let purge_bytes = (size / 64).clamp(LOG_BYTES.0, LOG_BYTES.1);
        let options = (
            LogOptions { purge_bytes, ..LogOptions::default() },
            MapOptions { cache_bytes, memtable_bytes, ..MapOptions::default() },
        );
        // A drive is created with both directories, and has a log file before it stores anything.
        let (log_dir, map_dir) = (path.join("log"), path.join("map"));
        let has_served = has_chunks || has_entry(&map_dir.join(COPIES), |_| true) == Some(true);
        let log = match DriveLog::verify_presence(&log_dir) {
            Err(missing) if has_served || is_missing(&log_dir) => Err(missing),
            _ => platform.open_log(&directory, options.0),
        };
        let map = if is_missing(&map_dir) {
            Err(MapOpenError::Damaged { path: map_dir, reason: "the directory is missing".to_owned() })
        } else {
            platform.open_store(&directory, &options.1)
        };
        Stores { log, map, options, path, directory, platform }
    }

    /// The log, if it is undamaged.
    pub(super) fn log(&self) -> Option<&DriveLog> {
        self.log.as_ref().ok().filter(|_| self.is_usable())
    }

    /// The store, if it is undamaged.
    pub(super) fn store(&self) -> Option<&DriveMap> {
        self.map.as_ref().ok().filter(|_| self.is_usable())
    }

    /// Any error but damage keeps the whole drive out of service.
    fn is_usable(&self) -> bool {
        matches!(self.log, Ok(_) | Err(LogError::Damaged(_) | LogError::Lost(_)))
            && matches!(self.map, Ok(_) | Err(MapOpenError::Damaged { .. }))
    }

    /// The damage found, with file and place.
    pub(super) fn damage(&self) -> Vec<String> {
        let log =
            self.log.as_ref().err().filter(|error| matches!(error, LogError::Damaged(_) | LogError::Lost(_)));
        let map = self.map.as_ref().err().filter(|error| matches!(error, MapOpenError::Damaged { .. }));
        log.map(ToString::to_string).into_iter().chain(map.map(ToString::to_string)).collect()
    }

    /// Whether the log has a bad record, lacks its files, or ends before its synced mark.
    pub(super) fn has_damaged_log(&self) -> bool {
        matches!(self.log, Err(LogError::Damaged(_) | LogError::Lost(_)))
    }

    /// Whether the log ends before its synced mark.
    pub(super) fn has_lost_records(&self) -> bool {
        matches!(self.log, Err(LogError::Lost(_)))
    }

    /// Opens the log without the records that it has lost. Blocks on the disk.
    pub(super) fn accept_loss(&mut self) {
        self.log = DriveLog::accept_loss(&self.path.join("log"))
            .and_then(|()| self.platform.open_log(&self.directory, self.options.0));
    }

    /// Both, with an empty one in the place of a damaged one. Blocks on the disk.
    pub(super) fn repaired(self) -> Result<(DriveLog, DriveMap), String> {
        let log = match self.log {
            Err(LogError::Damaged(_) | LogError::Lost(_)) => {
                quarantine(&self.path.join("log"))?;
                self.platform.open_log(&self.directory, self.options.0)
            }
            log => log,
        };
        let map = match self.map {
            Err(MapOpenError::Damaged { .. }) => {
                quarantine(&self.path.join("map"))?;
                self.platform.open_store(&self.directory, &self.options.1)
            }
            map => map,
        };
        Ok((log.map_err(|e| e.to_string())?, map.map_err(|e| e.to_string())?))
    }
}

fn is_missing(dir: &Path) -> bool {
    matches!(dir.try_exists(), Ok(false))
}

/// `None` if the directory cannot be listed.
fn has_entry(dir: &Path, wanted: impl Fn(&Path) -> bool) -> Option<bool> {
    Some(std::fs::read_dir(dir).ok()?.any(|entry| entry.map_or(true, |entry| wanted(&entry.path()))))
}

/// Renames `dir` to `dir.damaged`, replacing an earlier one, unless there is nothing in it to keep.
fn quarantine(dir: &Path) -> Result<(), String> {
    if is_missing(dir) || has_entry(dir, |_| true) == Some(false) {
        return Ok(());
    }
    let kept = dir.with_extension("damaged");
    let cleared = match std::fs::remove_dir_all(&kept) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        cleared => cleared,
    };
    cleared
        .and_then(|()| std::fs::rename(dir, &kept))
        .and_then(|()| durable::sync_parent(&kept))
        .map_err(|error| format!("{} is damaged and cannot be renamed: {error}", dir.display()))
}
