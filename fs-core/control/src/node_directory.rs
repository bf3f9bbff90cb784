//! The data directory of a cluster node: its file `node`, with a copy on every drive.
//!
//! The copies make the drives enough to recover a node whose system disk is lost.
//! Format: docs/formats/cluster.md.

use crate::data_directory::{DataDirectory, DataDirectoryError};
use crate::snapshot::{self, Snapshot};
use env::durable::{self, FileLock};
use fabric::Credentials;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use types::DriveId;

/// The file's name, in the data directory and on the drives.
pub const FILE: &str = "node";
const MAGIC: &[u8] = b"plexus-node\n";
/// Precedes the body from cluster version 2 on. Older releases read it as a format that they refuse.
const UPGRADED: u8 = 2;
/// From cluster version 4 on, the version takes its place. Without that, only the voters would refuse an older release.
const NEWEST: u8 = types::NEWEST_VERSION as u8;
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The file `cluster` of a node. Releases that know only single nodes refuse it.
const CLUSTER_FILE: &str = "version = 2\n";
/// The state files of a single node, which joining makes obsolete.
const SINGLE_NODE_FILES: [&str; 17] = [
    "head-session",
    "authority",
    "mount-tokens",
    "replications",
    "replicas",
    crate::id_scan::DOCUMENT,
    "cluster-map",
    "exports",
    "s3-keys",
    "imports",
    "users",
    "groups",
    "shares",
    "trusted",
    "mounts",
    "delegated",
    "delegated.directories",
];

/// What a node keeps of itself and of the cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeState {
    /// Counts the writes of the file, so that the newest copy can be told.
    pub sequence: u64,
    /// The cluster's identity.
    pub cluster: [u8; 16],
    /// This node's id.
    pub node: u32,
    /// Its certificate and key.
    pub credentials: Credentials,
    /// The identity that it had as a single node without files. Drives of that identity are erased.
    pub former_cluster: [u8; 16],
    /// The drive that was last formatted in each bay. One that is absent afterwards is missing, not new.
    pub formatted: BTreeMap<u16, DriveId>,
    /// The highest voter whose log was created here. No voter up to it may start with an empty log again.
    pub voter: Option<u64>,
    /// The newest documents that the node has seen.
    pub snapshot: Snapshot,
}

/// The data directory of a node, locked until this is dropped.
pub struct NodeDirectory {
    /// Its location.
    pub path: PathBuf,
    _lock: Option<FileLock>,
}

impl NodeDirectory {
    /// Whether `path` belongs to a cluster node. A node's drive in a single node's directory does not make it so.
    pub fn is_at(path: &Path) -> bool {
        path.join(FILE).exists()
            || match std::fs::read_to_string(path.join("cluster")) {
                Ok(text) => text == CLUSTER_FILE,
                Err(_) => drive_directories(path).any(|drive| drive.join(FILE).exists()),
            }
    }

    /// The directory of a standalone node, which `locked` keeps locked.
    pub fn within(locked: &DataDirectory) -> NodeDirectory {
        NodeDirectory { path: locked.path.clone(), _lock: None }
    }

    /// Turns the directory of a single node into that of a cluster node. The caller holds its lock.
    pub fn enrol(path: &Path, state: &NodeState) -> Result<(), DataDirectoryError> {
        write(&path.join(FILE), state)?;
        convert(path)
    }

    /// Locks the directory and reads the node's state, from the drives if the directory has lost it.
    /// `free_space` runs under the lock, before the first write.
    pub fn open(
        path: &Path,
        free_space: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(NodeDirectory, NodeState), DataDirectoryError> {
        let io = |error| DataDirectoryError::Io { path: path.into(), error };
        let lock = durable::lock(&path.join("lock")).map_err(io)?;
        let lock = lock.ok_or_else(|| DataDirectoryError::InUse(path.into()))?;
        crate::permissions::tighten_data_directory(path);
        free_space(path).map_err(io)?;
        let state = match read(&path.join(FILE)) {
            Ok(state) => state,
            Err(error) => {
                let state = recover(path)?.ok_or(error)?;
                tracing::warn!(
                    node = state.node,
                    "the file `node` is missing or damaged: restored from a drive"
                );
                write(&path.join(FILE), &state)?;
                state
            }
        };
        convert(path)?;
        Ok((NodeDirectory { path: path.into(), _lock: Some(lock) }, state))
    }

    /// Replaces the state durably. Blocks on the disk.
    pub fn save(&self, state: &mut NodeState) -> Result<(), DataDirectoryError> {
        state.sequence += 1;
        write(&self.path.join(FILE), state)
    }

    /// Replaces the copy in a drive's directory with a state that was saved. Blocks on the disk.
    pub fn copy_to_drive(drive: &Path, state: &NodeState) -> Result<(), DataDirectoryError> {
        write(&drive.join(FILE), state)?;
        // The copy from the time as a single node is obsolete, and holds secrets.
        let _ = std::fs::remove_file(drive.join(crate::data_directory::COPY_FILE));
        Ok(())
    }
}

fn convert(path: &Path) -> Result<(), DataDirectoryError> {
    let file = path.join("cluster");
    if std::fs::read_to_string(&file).is_ok_and(|text| text == CLUSTER_FILE) {
        return Ok(());
    }
    let of_replicas = std::fs::read_dir(path).into_iter().flatten().flatten();
    let of_replicas =
        of_replicas.filter(|it| it.file_name().to_string_lossy().starts_with("replica-settings-"));
    for obsolete in of_replicas.map(|it| it.path()).chain(SINGLE_NODE_FILES.map(|name| path.join(name))) {
        match std::fs::remove_file(&obsolete) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(DataDirectoryError::Io { path: obsolete, error });
            }
            _ => {}
        }
    }
    durable::replace(&file, CLUSTER_FILE.as_bytes())
        .map_err(|error| DataDirectoryError::Io { path: file, error })
}

/// The newest copy on the drives.
fn recover(path: &Path) -> Result<Option<NodeState>, DataDirectoryError> {
    let copies: Vec<NodeState> =
        drive_directories(path).filter_map(|drive| read(&drive.join(FILE)).ok()).collect();
    if copies.windows(2).any(|pair| (pair[0].cluster, pair[0].node) != (pair[1].cluster, pair[1].node)) {
        let error = io::Error::other("its drives belong to different nodes; remove the foreign ones");
        return Err(DataDirectoryError::Io { path: path.into(), error });
    }
    Ok(copies.into_iter().max_by_key(|state| state.sequence))
}

/// The entries `drive-N` of a data directory.
pub fn drive_directories(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let bay = entry.file_name().to_str()?.strip_prefix("drive-")?.parse::<u16>();
        bay.is_ok().then(|| entry.path())
    })
}

fn write(file: &Path, state: &NodeState) -> Result<(), DataDirectoryError> {
    let marker: &[u8] = match state.snapshot.cluster_version() {
        0 | 1 => &[],
        2 | 3 => &[UPGRADED],
        version => &[u8::try_from(version).unwrap_or(u8::MAX)],
    };
    let body = [marker, &snapshot::encode(state)].concat();
    let content = [MAGIC, &crc_fast::crc32_iscsi(&body).to_be_bytes(), &body].concat();
    durable::replace_secret(file, &crypto::cluster_key::seal_file(content))
        .map_err(|error| DataDirectoryError::Io { path: file.into(), error })
}

fn read(file: &Path) -> Result<NodeState, DataDirectoryError> {
    let io = |error| DataDirectoryError::Io { path: file.into(), error };
    let damaged = |why: &str| DataDirectoryError::Damaged { path: file.into(), why: why.to_owned() };
    if std::fs::metadata(file).map_err(io)?.len() > FILE_BYTES_MAX {
        return Err(damaged("too large"));
    }
    let content = std::fs::read(file).map_err(io)?;
    let content = crypto::cluster_key::open_file(content).ok_or_else(|| damaged("it does not decrypt"))?;
    let parts = content.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk::<4>);
    let (crc, body) = parts.ok_or_else(|| damaged("no header"))?;
    if u32::from_be_bytes(*crc) != crc_fast::crc32_iscsi(body) {
        return Err(damaged("its checksum is wrong"));
    }
    let record = if let [UPGRADED | 4..=NEWEST, record @ ..] = body { record } else { body };
    snapshot::decode(record).map_err(|why| damaged(&why))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use env::SeededRandom;

    fn state(node: u32) -> NodeState {
        NodeState {
            sequence: 0,
            cluster: [1; 16],
            node,
            credentials: Credentials { authority: vec![1], certificate: vec![2], key: vec![3] },
            former_cluster: [2; 16],
            formatted: BTreeMap::new(),
            voter: None,
            snapshot: Snapshot::default(),
        }
    }

    #[test]
    fn the_newest_copy_on_the_drives_replaces_a_lost_or_damaged_file() {
        let dir = tempfile::tempdir().unwrap();
        let drives = ["drive-0", "drive-1"].map(|name| dir.path().join(name));
        drives.iter().for_each(|drive| std::fs::create_dir(drive).unwrap());
        let open = || NodeDirectory::open(dir.path(), |_| Ok(()));
        NodeDirectory::enrol(dir.path(), &state(2)).unwrap();
        let (directory, mut saved) = open().unwrap();
        directory.save(&mut saved).unwrap();
        NodeDirectory::copy_to_drive(&drives[0], &saved).unwrap();
        saved.voter = Some(2);
        directory.save(&mut saved).unwrap();
        NodeDirectory::copy_to_drive(&drives[1], &saved).unwrap();
        drop(directory);
        std::fs::write(dir.path().join(FILE), b"plexus-node\nrubbish").unwrap();
        assert_eq!(open().unwrap().1, saved);
        let lose = || [FILE, "cluster"].map(|name| std::fs::remove_file(dir.path().join(name)).unwrap());
        lose();
        assert!(NodeDirectory::is_at(dir.path()));
        assert_eq!(open().unwrap().1, saved);
        lose();
        write(&drives[0].join(FILE), &state(3)).unwrap();
        assert!(open().is_err_and(|error| error.to_string().contains("different nodes")));
    }

    #[test]
    fn the_file_shows_older_releases_that_they_must_not_start() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        for (version, first) in
            [(1u32, 1), (2, 2), (3, 2), (4, 4), (5, 5), (6, 6), (7, 7), (8, 8), (9, 9), (10, 10)]
        {
            let mut state = state(2);
            state.snapshot.put(snapshot::VERSION_DOCUMENT, 0, snapshot::encode(&version)).unwrap();
            write(&file, &state).unwrap();
            assert_eq!(std::fs::read(&file).unwrap()[MAGIC.len() + 4], first);
            assert_eq!(read(&file).unwrap(), state);
        }
    }

    #[test]
    fn only_enrolment_turns_a_single_node_into_a_cluster_node() {
        let dir = tempfile::tempdir().unwrap();
        let single = || DataDirectory::open(dir.path(), (1, 1, 0), &SeededRandom::new(1), |_| Ok(()));
        single().unwrap();
        std::fs::create_dir(dir.path().join("drive-0")).unwrap();
        write(&dir.path().join("drive-0").join(FILE), &state(1)).unwrap();
        assert!(!NodeDirectory::is_at(dir.path()), "a foreign drive");
        NodeDirectory::enrol(dir.path(), &state(2)).unwrap();
        assert!(NodeDirectory::is_at(dir.path()));
        assert!(single().is_err());
    }
}
