//! Requests and reports about archives: snapshots in an object store. Times are seconds since 1970.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A filesystem's archive to create or change. An omitted field keeps its value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetArchive {
    /// The object store; required for a new archive.
    pub store: Option<String>,
    /// The snapshot schedule whose snapshots are uploaded; empty for none.
    pub schedule: Option<String>,
    /// How many of that schedule's snapshots the archive keeps; required with a schedule.
    pub keep: Option<u32>,
}

/// All that a cluster needs to read an archive, beside its object store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ArchiveAccess {
    /// `STORE/ID`, where `STORE` is the name that the object store has in this cluster.
    pub locator: String,
    /// The key.
    pub key: Password,
}

/// An archived snapshot to restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreArchive {
    /// `STORE/ID`, where `STORE` is the name that the object store has in this cluster.
    pub locator: String,
    /// The archive's key.
    pub key: Password,
    /// The snapshot; by default the newest.
    pub snapshot: Option<String>,
}

/// A snapshot in an archive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchivedSnapshot {
    /// Its name.
    pub name: String,
    /// When it was taken.
    pub created: i64,
    /// Its files and directories.
    pub files: u64,
    /// The bytes that they use.
    pub bytes: u64,
    /// The bytes that its upload added to the store.
    pub uploaded_bytes: u64,
}

/// `plexus archive show`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchivedSnapshots {
    /// In the order of their uploads.
    pub snapshots: Vec<ArchivedSnapshot>,
}

/// How far an upload or a restore is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveActivity {
    /// Its snapshot.
    pub snapshot: String,
    /// The files and directories that are done.
    pub files: u64,
    /// The bytes that they use.
    pub bytes: u64,
}

/// A filesystem's archive, or the restore into it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveReport {
    /// The filesystem.
    pub filesystem: String,
    /// The archive's locator; null during a restore.
    pub locator: Option<String>,
    /// The snapshot schedule whose snapshots are uploaded.
    pub schedule: Option<String>,
    /// How many of these the archive keeps.
    pub keep: Option<u32>,
    /// In the order of their uploads.
    pub snapshots: Vec<ArchivedSnapshot>,
    /// The snapshots whose upload is requested and not complete.
    pub requested: Vec<String>,
    /// The snapshot that is being restored into the filesystem.
    pub restoring: Option<ArchivedSnapshot>,
    /// The upload or restore that is running.
    pub activity: Option<ArchiveActivity>,
    /// Why the last attempt failed. It is repeated every minute.
    pub error: Option<String>,
}

/// `plexus archive list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Archives {
    /// Sorted by filesystem.
    pub archives: Vec<ArchiveReport>,
}
