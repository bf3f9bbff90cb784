//! The data directory: its cluster identity, its start count, and the lock that admits only one daemon.

use env::durable::{self, FileLock};
use env::{Random, durable::lock};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

/// The file's version while the cluster version is 1.
const VERSION: u32 = 1;
/// Its version from the switch to cluster version 2 on, which older releases refuse. 2 marks a cluster node.
const VERSION_UPGRADED: u32 = 3;
/// Its version once the shards have cluster version 13, which a start needs to know before it opens the drives.
const VERSION_AT_13: u32 = 4;

/// The copy of a single node's state on each of its drives. Format: docs/formats/disks.md.
pub const COPY_FILE: &str = "state";

/// The contents of the file `cluster`. Format: docs/formats/folder.md.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterState {
    version: u32,
    /// The cluster's identity, 32 hexadecimal digits.
    pub cluster: String,
    /// Number of drives that the cluster was created with.
    pub drives: u16,
    /// Data chunks of a stripe.
    pub(crate) data_chunks: u8,
    /// Parity chunks of a stripe.
    pub(crate) parity_chunks: u8,
    /// Starts so far, this one included; the epoch of everything that this run writes.
    pub starts: u64,
    /// A start has completed: from now on the shape is fixed, and an absent drive counts as missing.
    pub complete: bool,
}

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirectoryError {
    /// Another daemon holds the lock.
    #[error("{0}: another plexusd is running on this data directory")]
    InUse(PathBuf),
    /// An I/O operation failed.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// A state file is damaged or has an unknown version.
    #[error("{path}: not a state file of this version: {why}")]
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// The file `cluster` is gone, but the cluster map shows that the directory is not new.
    #[error("{0}: the file is missing from a data directory that is in use; restore it from a backup")]
    Missing(PathBuf),
}

/// The data directory, locked until this is dropped.
pub struct DataDirectory {
    /// Its location.
    pub path: PathBuf,
    /// The contents of its file `cluster`.
    pub state: ClusterState,
    _lock: FileLock,
}

impl DataDirectory {
    /// Locks the directory, creating it if needed, and counts the start durably. `shape` is the number of
    /// drives, data chunks and parity chunks of a new directory; an existing one keeps its own.
    ///
    /// `free_space` runs under the lock, before the first write.
    pub fn open(
        path: &Path,
        shape: (u16, u8, u8),
        random: &dyn Random,
        free_space: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<DataDirectory, DataDirectoryError> {
        let io = |error| DataDirectoryError::Io { path: path.into(), error };
        crate::permissions::create_data_directory(path).map_err(io)?;
        let lock =
            lock(&path.join("lock")).map_err(io)?.ok_or_else(|| DataDirectoryError::InUse(path.into()))?;
        crate::permissions::tighten_data_directory(path);
        // The daemon must start on a full file system, so that clients can free space.
        free_space(path).map_err(io)?;
        let file = path.join("cluster");
        let mut state = match std::fs::read_to_string(&file) {
            Ok(text) => parse(&file, &text)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if crate::cluster_map::file(path).exists() {
                    return Err(DataDirectoryError::Missing(file));
                }
                let mut id = [0; 16];
                random.fill(&mut id);
                let (drives, data_chunks, parity_chunks) = shape;
                let cluster = drive::directory::hex(&id);
                ClusterState {
                    version: VERSION_UPGRADED,
                    cluster,
                    drives,
                    data_chunks,
                    parity_chunks,
                    starts: 0,
                    complete: false,
                }
            }
            Err(error) => return Err(DataDirectoryError::Io { path: file, error }),
        };
        state.starts += 1;
        let data_dir = DataDirectory { path: path.into(), state, _lock: lock };
        data_dir.save()?;
        Ok(data_dir)
    }

    /// The number of drives, data chunks and parity chunks.
    pub fn shape(&self) -> (u16, u8, u8) {
        (self.state.drives, self.state.data_chunks, self.state.parity_chunks)
    }

    /// Gives a directory that is not complete another shape, and drops the layout planned for the old one.
    pub fn reshape(&mut self, shape: (u16, u8, u8)) -> Result<(), DataDirectoryError> {
        assert!(!self.state.complete, "the shape of a complete data directory is fixed");
        let path = crate::cluster_map::file(&self.path);
        match std::fs::remove_file(&path).and_then(|()| durable::sync_parent(&path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(DataDirectoryError::Io { path, error });
            }
            _ => {}
        }
        (self.state.drives, self.state.data_chunks, self.state.parity_chunks) = shape;
        self.save()
    }

    /// Records durably that the first start has completed. Call it before anything is served.
    pub fn mark_complete(&mut self) -> Result<(), DataDirectoryError> {
        if std::mem::replace(&mut self.state.complete, true) { Ok(()) } else { self.save() }
    }

    /// Records durably that `epoch` is in use, so that the next start takes a higher one.
    pub fn count_up_to(&mut self, epoch: u64) -> Result<(), DataDirectoryError> {
        if epoch > self.state.starts {
            save(&self.path, &ClusterState { starts: epoch, ..self.state.clone() })?;
            self.state.starts = epoch;
        }
        Ok(())
    }

    /// Whether the directory has been switched to cluster version 2, or was created with it.
    pub fn is_upgraded(&self) -> bool {
        self.state.version >= VERSION_UPGRADED
    }

    /// Whether the shards are known to have cluster version 13.
    pub fn has_version_13(&self) -> bool {
        self.state.version >= VERSION_AT_13
    }

    /// Makes older releases refuse the directory. Call it before the shards are raised.
    pub fn mark_upgraded(&mut self) -> Result<(), DataDirectoryError> {
        self.raise_version(VERSION_UPGRADED)
    }

    /// Records durably that the shards have cluster version 13. Call it after they have been raised.
    pub fn mark_version_13(&mut self) -> Result<(), DataDirectoryError> {
        self.raise_version(VERSION_AT_13)
    }

    fn raise_version(&mut self, version: u32) -> Result<(), DataDirectoryError> {
        if version > self.state.version {
            save(&self.path, &ClusterState { version, ..self.state.clone() })?;
            self.state.version = version;
        }
        Ok(())
    }

    fn save(&self) -> Result<(), DataDirectoryError> {
        save(&self.path, &self.state)
    }

    /// The cluster's identity.
    pub fn cluster(&self) -> [u8; 16] {
        // Checked when the file was read.
        hex::FromHex::from_hex(&self.state.cluster).unwrap_or_default()
    }
}

fn save(directory: &Path, state: &ClusterState) -> Result<(), DataDirectoryError> {
    let path = directory.join("cluster");
    let text = toml::to_string(state)
        .map_err(|e| DataDirectoryError::Damaged { path: path.clone(), why: e.to_string() })?;
    let text = format!("{}\n{text}", checksum_line(&text));
    durable::replace(&path, text.as_bytes()).map_err(|error| DataDirectoryError::Io { path, error })
}

/// Reads the text of the file `cluster` at `file`.
pub fn parse(file: &Path, text: &str) -> Result<ClusterState, DataDirectoryError> {
    let damaged = |why: String| DataDirectoryError::Damaged { path: file.into(), why };
    // Format 1 has no checksum.
    if let Some((first, rest)) = text.split_once('\n')
        && first.starts_with('#')
        && first != checksum_line(rest)
    {
        return Err(damaged("its checksum is wrong".into()));
    }
    let state: ClusterState = toml::from_str(text).map_err(|e| damaged(e.message().to_owned()))?;
    if ![VERSION, VERSION_UPGRADED, VERSION_AT_13].contains(&state.version) {
        return Err(damaged(format!("version {}", state.version)));
    }
    if state.cluster.len() != 32 || !state.cluster.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(damaged("the cluster's identity is not 32 hexadecimal digits".into()));
    }
    Ok(state)
}

/// A comment, so that format 1 readers skip it.
fn checksum_line(rest: &str) -> String {
    format!("# crc32c {:08x}", crc_fast::crc32_iscsi(rest.as_bytes()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use env::SeededRandom;

    #[test]
    fn cluster_version_13_is_known_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DataDirectory::open(dir.path(), (3, 2, 1), &SeededRandom::new(1), |_| Ok(())).unwrap();
        let mut directory = open();
        assert!(!directory.has_version_13());
        directory.mark_version_13().unwrap();
        directory.mark_upgraded().unwrap();
        drop(directory);
        let directory = open();
        assert!(directory.is_upgraded() && directory.has_version_13());
    }

    #[test]
    fn every_flipped_bit_is_refused_and_a_file_without_a_checksum_opens() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DataDirectory::open(dir.path(), (3, 2, 1), &SeededRandom::new(1), |_| Ok(()));
        open().unwrap();
        let file = dir.path().join("cluster");
        let text = std::fs::read_to_string(&file).unwrap();
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(String::from_utf8(bytes).map_or(true, |text| parse(&file, &text).is_err()), "bit {bit}");
        }
        // What format 1 reads, and what it writes.
        assert!(toml::from_str::<ClusterState>(&text).is_ok());
        std::fs::write(&file, text.split_once('\n').unwrap().1).unwrap();
        assert_eq!(open().unwrap().state.starts, 2);
        assert!(std::fs::read_to_string(&file).unwrap().starts_with("# crc32c "));
    }
}
