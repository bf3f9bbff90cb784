//! The data directory: its cluster identity, its start count, and the lock that admits only one daemon.

use env::durable::{self, FileLock};
use env::{Random, durable::lock};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

const VERSION: u32 = 1;

/// The contents of the file `cluster`. Format: docs/formats/folder.md.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterState {
    version: u32,
    /// The cluster's identity, 32 hexadecimal digits.
    cluster: String,
    /// Number of drives that the cluster was created with.
    pub drives: u16,
    /// Data chunks of a stripe.
    pub(crate) data_chunks: u8,
    /// Parity chunks of a stripe.
    pub(crate) parity_chunks: u8,
    /// Starts so far, this one included; the epoch of everything that this run writes.
    pub starts: u64,
    /// All drives have been created: from now on an absent drive counts as missing.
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
    /// The drive count or protection differs from the stored one.
    #[error(
        "{path}: was made with {was}, not with {wanted}; use the same values, or another --data directory"
    )]
    ShapeMismatch {
        /// The file or directory.
        path: PathBuf,
        /// The stored drive count and protection.
        was: String,
        /// The configured drive count and protection.
        wanted: String,
    },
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
    /// drives, data chunks and parity chunks.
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
                let mut id = [0; 16];
                random.fill(&mut id);
                let (drives, data_chunks, parity_chunks) = shape;
                let cluster = drive::directory::hex(&id);
                ClusterState {
                    version: VERSION,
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
        let was = (state.drives, state.data_chunks, state.parity_chunks);
        if was != shape {
            return Err(DataDirectoryError::ShapeMismatch {
                path: path.into(),
                was: describe(was),
                wanted: describe(shape),
            });
        }
        state.starts += 1;
        let data_dir = DataDirectory { path: path.into(), state, _lock: lock };
        data_dir.save()?;
        Ok(data_dir)
    }

    /// Records durably that all drives have been created.
    pub fn mark_complete(&mut self) -> Result<(), DataDirectoryError> {
        self.state.complete = true;
        self.save()
    }

    fn save(&self) -> Result<(), DataDirectoryError> {
        let path = self.path.join("cluster");
        let text = toml::to_string(&self.state)
            .map_err(|e| DataDirectoryError::Damaged { path: path.clone(), why: e.to_string() })?;
        durable::replace(&path, text.as_bytes()).map_err(|error| DataDirectoryError::Io { path, error })
    }

    /// The cluster's identity.
    pub fn cluster(&self) -> [u8; 16] {
        let mut id = [0; 16];
        for (byte, digits) in id.iter_mut().zip(self.state.cluster.as_bytes().chunks(2)) {
            // Checked when the file was read.
            *byte =
                std::str::from_utf8(digits).ok().and_then(|d| u8::from_str_radix(d, 16).ok()).unwrap_or(0);
        }
        id
    }
}

fn parse(file: &Path, text: &str) -> Result<ClusterState, DataDirectoryError> {
    let damaged = |why: String| DataDirectoryError::Damaged { path: file.into(), why };
    let state: ClusterState = toml::from_str(text).map_err(|e| damaged(e.message().to_owned()))?;
    if state.version != VERSION {
        return Err(damaged(format!("version {}", state.version)));
    }
    if state.cluster.len() != 32 || !state.cluster.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(damaged("the cluster's identity is not 32 hexadecimal digits".into()));
    }
    Ok(state)
}

fn describe((drives, data, parity): (u16, u8, u8)) -> String {
    format!("{drives} drives and protection {data}+{parity}")
}
