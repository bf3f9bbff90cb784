//! Opens a drive's metadata log and metadata store, and replaces a damaged one with an empty one.
//!
//! These are two steps because only all drives together show whether a replica can be refilled. An empty replica
//! does not count until the shards have refilled it.

use super::applied_bytes;
use drive::DriveDirectory;
use drive::headroom::Headroom;
use drive::log::{DriveLog, LogError, LogOptions};
use drive::map::{DriveMap, MapOpenError, MapOptions};
use env::durable;
use std::io;
use std::path::{Path, PathBuf};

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
}

impl Stores {
    /// Opens both in the drive directory `path`. Blocks on the disk.
    pub(super) fn open(directory: DriveDirectory, path: PathBuf, cache_bytes: u64) -> Stores {
        let size = directory.identity().size;
        let memtable_bytes = applied_bytes(&Headroom::of(&path, size));
        let purge_bytes = (size / 64).clamp(LOG_BYTES.0, LOG_BYTES.1);
        let options = (
            LogOptions { purge_bytes, ..LogOptions::default() },
            MapOptions { cache_bytes, memtable_bytes, ..MapOptions::default() },
        );
        let (log, map) = (directory.open_log(options.0), directory.open_map(&options.1));
        Stores { log, map, options, path, directory }
    }

    /// Whether the log can be a source for refilling another.
    pub(super) fn has_log(&self) -> bool {
        self.is_usable() && self.log.as_ref().is_ok_and(|log| !log.shards().is_empty())
    }

    /// Whether the store can be a source for rebuilding another.
    pub(super) fn has_store(&self) -> bool {
        self.is_usable() && self.map.as_ref().is_ok_and(|map| !map.shards().is_empty())
    }

    /// Any error but damage keeps the whole drive out of service.
    fn is_usable(&self) -> bool {
        matches!(self.log, Ok(_) | Err(LogError::Damaged(_)))
            && matches!(self.map, Ok(_) | Err(MapOpenError::Damaged { .. }))
    }

    /// The damage found, with file and place.
    pub(super) fn damage(&self) -> Vec<String> {
        let log = self.log.as_ref().err().filter(|error| matches!(error, LogError::Damaged(_)));
        let map = self.map.as_ref().err().filter(|error| matches!(error, MapOpenError::Damaged { .. }));
        log.map(ToString::to_string).into_iter().chain(map.map(ToString::to_string)).collect()
    }

    /// Both, with an empty one in the place of a damaged one. Blocks on the disk.
    pub(super) fn repaired(self) -> Result<(DriveLog, DriveMap), String> {
        let log = match self.log {
            Err(LogError::Damaged(_)) => {
                quarantine(&self.path.join("log"))?;
                self.directory.open_log(self.options.0)
            }
            log => log,
        };
        let map = match self.map {
            Err(MapOpenError::Damaged { .. }) => {
                quarantine(&self.path.join("map"))?;
                self.directory.open_map(&self.options.1)
            }
            map => map,
        };
        Ok((log.map_err(|e| e.to_string())?, map.map_err(|e| e.to_string())?))
    }
}

/// Renames `dir` to `dir.damaged`, replacing an earlier one.
fn quarantine(dir: &Path) -> Result<(), String> {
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
