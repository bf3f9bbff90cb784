//! Requests and reports about S3 buckets.

use serde::{Deserialize, Serialize};

/// A directory to publish as a bucket, or a published one to change. An omitted field keeps its value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, utoipa::ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct SetBucket {
    /// The bucket's name.
    pub name: String,
    /// The filesystem; required for a new bucket.
    #[arg(long, value_name = "FS")]
    pub filesystem: Option<String>,
    /// An existing directory of the filesystem; `/` for a new bucket.
    #[arg(long, value_name = "DIR")]
    pub path: Option<String>,
    /// Serve the directory as it was in this snapshot, read-only and to the owner alone; "" for the live directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long)]
    pub snapshot: Option<String>,
    /// The S3 account that owns the bucket. For a new bucket: the one whose user owns the directory, or the only one.
    #[arg(long, value_name = "ACCOUNT")]
    pub owner: Option<String>,
}

/// One bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BucketReport {
    /// Its name.
    pub name: String,
    /// The filesystem.
    pub filesystem: String,
    /// Its directory in the filesystem.
    pub path: String,
    /// The snapshot that it shows, read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The S3 account that owns it; null if the directory has been moved or removed.
    pub owner: Option<String>,
    /// Whether an administrator has published it. If not, an S3 client has created it.
    pub published: bool,
}

/// `plexus bucket list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Buckets {
    /// All buckets, sorted by name.
    pub buckets: Vec<BucketReport>,
}
