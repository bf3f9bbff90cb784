//! Requests and reports about archives: snapshots in an object store. Times are seconds since 1970.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A filesystem's archive to create or change. An omitted field keeps its value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct SetArchive {
    /// The object store; required for a new archive.
    #[arg(long)]
    pub store: Option<String>,
    /// The snapshot schedule whose snapshots are uploaded; "" for none.
    #[arg(long)]
    pub schedule: Option<String>,
    /// How many of that schedule's snapshots the archive keeps; required with a schedule.
    #[arg(long, value_name = "N", requires = "schedule")]
    pub keep: Option<u32>,
    /// Download and verify the whole archive once in so many days; 0 for never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "DAYS")]
    pub verify_days: Option<u32>,
    /// Take the archive back from another copy of this cluster, which can then no longer change it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, conflicts_with_all = ["store", "schedule", "verify_days"])]
    pub take_over: bool,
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
    /// What is wrong with each further snapshot, whose name cannot be read.
    #[serde(default)]
    pub unreadable: Vec<String>,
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
    /// The days between its scheduled verifications; null if it has none.
    #[serde(default)]
    pub verify_days: Option<u32>,
    /// When the last of these that reached its end began.
    #[serde(default)]
    pub verified: Option<i64>,
    /// In the order of their uploads.
    pub snapshots: Vec<ArchivedSnapshot>,
    /// The snapshots that are known to be damaged.
    #[serde(default)]
    pub damaged: Vec<String>,
    /// The snapshots that may share that damage, and have not been verified since.
    #[serde(default)]
    pub suspect: Vec<String>,
    /// The first files that the last upload could not read. Its snapshot counts as damaged.
    #[serde(default)]
    pub unreadable: Vec<String>,
    /// The snapshots whose upload is requested and not complete.
    pub requested: Vec<String>,
    /// The snapshot that is being restored into the filesystem.
    pub restoring: Option<ArchivedSnapshot>,
    /// Whether users can use the filesystem while that restore fetches its data.
    #[serde(default)]
    pub served: bool,
    /// The bytes that it has yet to fetch then; null until they are counted.
    #[serde(default)]
    pub missing_bytes: Option<u64>,
    /// The upload or restore that is running.
    pub activity: Option<ArchiveActivity>,
    /// Why the last attempt failed. It is repeated within a minute.
    pub error: Option<String>,
    /// Why the schedule gives the archive no more snapshots.
    #[serde(default)]
    pub schedule_error: Option<String>,
}

/// `plexus archive list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Archives {
    /// Sorted by filesystem.
    pub archives: Vec<ArchiveReport>,
}

/// An archive to verify: that of a filesystem, or any by its locator and key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifyArchive {
    /// A filesystem of this cluster.
    pub filesystem: Option<String>,
    /// `STORE/ID`, in place of a filesystem.
    pub locator: Option<String>,
    /// The archive's key; required with a locator.
    pub key: Option<Password>,
    /// The snapshot; by default all.
    pub snapshot: Option<String>,
}

/// A snapshot that has been verified.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct VerifiedSnapshot {
    /// Its name.
    pub name: String,
    /// Up to ten findings; empty if it is intact.
    pub damage: Vec<String>,
}

/// `plexus archive verify`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveVerification {
    /// Its number.
    pub id: u32,
    /// The archive.
    pub locator: String,
    /// The number of snapshots to verify.
    pub total: u64,
    /// Those that are done.
    pub snapshots: Vec<VerifiedSnapshot>,
    /// The bytes that it has read from the store.
    pub bytes: u64,
    /// Whether it has ended.
    pub done: bool,
    /// Why it has ended early. Damage is reported with the snapshots.
    pub error: Option<String>,
}

/// The running verifications, and the last that have ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveVerifications {
    /// The oldest first.
    pub verifications: Vec<ArchiveVerification>,
}
