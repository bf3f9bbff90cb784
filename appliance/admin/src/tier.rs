//! Requests and reports about object stores and the object tier.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The protocol of an object store.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum StoreProvider {
    /// Amazon S3, or a compatible server.
    #[default]
    S3,
    /// Azure Blob Storage.
    Azure,
    /// Google Cloud Storage.
    Gcs,
}

/// An object store to add.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct AddObjectStore {
    /// The name by which policies refer to it.
    pub name: String,
    /// Its protocol; S3 if absent.
    #[serde(default)]
    #[arg(long, default_value = "s3")]
    pub provider: StoreProvider,
    /// The server's URL; the provider's public service if absent.
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// The region, for S3; `us-east-1` if absent.
    #[arg(long)]
    pub region: Option<String>,
    /// The bucket or container, which must exist.
    #[arg(long)]
    pub bucket: String,
    /// A directory in the bucket that holds all objects.
    #[serde(default)]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// The access key for S3, the storage account for Azure; empty for GCS.
    #[serde(default)]
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    pub access_key: String,
    /// The secret key for S3, the account key for Azure, the service account's JSON key for GCS.
    #[arg(skip)]
    pub secret: Password,
    /// Certificates in PEM form to trust instead of the system's.
    #[arg(skip)]
    pub ca_certificate: Option<String>,
    /// The session token of temporary credentials, for S3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub session_token: Option<Password>,
    /// Whether requests name the bucket in the host (`BUCKET.HOST`) instead of the path, for S3.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub virtual_hosted: bool,
    /// Whether Plexus must neither write nor delete there; that is enough to restore and verify archives.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub read_only: bool,
}

/// New credentials for an object store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetStoreCredentials {
    /// The access key for S3; unchanged if absent.
    pub access_key: Option<String>,
    /// The secret.
    pub secret: Password,
    /// Certificates in PEM form; unchanged if absent.
    pub ca_certificate: Option<String>,
    /// The session token that belongs to the secret; none if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_token: Option<Password>,
    /// Whether Plexus must neither write nor delete there; unchanged if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
}

/// One object store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectStoreReport {
    /// Its name.
    pub name: String,
    /// Its protocol.
    pub provider: StoreProvider,
    /// The server's URL, unless it is the provider's public service.
    pub endpoint: Option<String>,
    /// The bucket or container.
    pub bucket: String,
    /// The directory in the bucket.
    pub prefix: String,
    /// Whether Plexus neither writes nor deletes there.
    #[serde(default)]
    pub read_only: bool,
    /// The last error, while the store fails.
    pub problem: Option<String>,
}

/// `plexus object-store list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectStores {
    /// All stores, sorted by name.
    pub stores: Vec<ObjectStoreReport>,
}

/// A tier policy to set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetTierPolicy {
    /// The object store.
    pub store: String,
    /// Data move when they were neither written nor read for this long. If absent, only when the drives fill.
    pub age_seconds: Option<u64>,
    /// The coldest data move while the drives are at least this full: 10 to 99, 80 if absent.
    pub full_percent: Option<u8>,
    /// The bytes that the filesystem's objects may take; 1 PiB if absent.
    pub capacity: Option<u64>,
}

/// When and where a filesystem's data move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct TierPolicy {
    /// The object store.
    pub store: String,
    /// Data move when they were neither written nor read for this long.
    pub age_seconds: Option<u64>,
    /// The coldest data move while the drives are at least this full.
    pub full_percent: u8,
    /// The bytes that the filesystem's objects may take.
    pub capacity: u64,
}

/// A filesystem that has a policy or objects.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct TieredFilesystem {
    /// Its name; `#` and its id after it was deleted.
    pub filesystem: String,
    /// Absent if no more data move.
    pub policy: Option<TierPolicy>,
    /// Its objects.
    pub objects: u64,
    /// Their bytes.
    pub object_bytes: u64,
    /// Of those, the bytes of stripes that files or snapshots need.
    pub live_bytes: u64,
}

/// An object that is missing, cannot be read or has a wrong checksum.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DamagedObject {
    /// Its store.
    pub store: String,
    /// Its key below the store's prefix.
    pub key: String,
}

/// `plexus tier status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct TierStatus {
    /// Sorted by name.
    pub filesystems: Vec<TieredFilesystem>,
    /// All object stores.
    pub stores: Vec<ObjectStoreReport>,
    /// Up to 1,000 damaged objects that were found since the owner started.
    pub damaged: Vec<DamagedObject>,
    /// Up to 1,000 files with data in those objects, as `FS/PATH`, also in snapshots.
    #[serde(default)]
    pub damaged_files: Vec<String>,
    /// Whether the search for such files is still running.
    #[serde(default)]
    pub searching: bool,
    /// Whether no object is deleted, because the server has been copied or moved.
    #[serde(default)]
    pub is_copy: bool,
    /// Bytes uploaded since the owner started.
    pub uploaded_bytes: u64,
    /// Bytes downloaded since then.
    pub downloaded_bytes: u64,
    /// Objects deleted since then.
    pub deleted_objects: u64,
}

/// What a job does with a file or a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TierJobKind {
    /// Counts where its data are.
    Count,
    /// Moves its data to the drives.
    Fetch,
    /// Moves its data to the tier.
    Release,
}

/// A job to start.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StartTierJob {
    /// What it does.
    pub kind: TierJobKind,
    /// A file or directory; the path begins with the filesystem's name.
    pub path: String,
}

/// A job and its progress. It counts before it moves anything.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct TierJob {
    /// Its number.
    pub id: u32,
    /// What it does.
    pub kind: TierJobKind,
    /// The file or directory.
    pub path: String,
    /// Bytes of files that it found on the drives.
    pub drive_bytes: u64,
    /// Bytes of files that it found in the tier.
    pub tier_bytes: u64,
    /// Bytes of files that it has moved.
    pub moved_bytes: u64,
    /// Up to 1,000 files that a fetch could not read in full.
    #[serde(default)]
    pub unreadable: Vec<String>,
    /// Whether it has ended.
    pub finished: bool,
    /// Why it has failed.
    pub error: Option<String>,
}

/// `plexus tier jobs`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct TierJobs {
    /// The running jobs and the last that have ended, the oldest first.
    pub jobs: Vec<TierJob>,
}
