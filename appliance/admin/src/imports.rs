//! Requests and reports about imports from other servers. Times are seconds since 1970.

use crate::Password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A tree to copy from another server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct StartImport {
    /// `nfs://HOST[:PORT]/PATH`, `smb://HOST[:PORT]/SHARE[/DIR]` or `s3://BUCKET[/PREFIX]`.
    #[arg(skip)]
    pub url: String,
    /// `[TENANT:]FILESYSTEM[/DIR]`. The directory is created.
    #[arg(skip)]
    pub target: String,
    /// The SMB user as `NAME` or `DOMAIN\NAME`, or the S3 access key.
    #[arg(long, visible_alias = "access-key", value_name = "NAME", requires = "password_stdin")]
    pub user: Option<String>,
    /// Its password or secret key. It is stored until the import is removed.
    #[arg(skip)]
    pub password: Option<Password>,
    /// The S3 server's URL; by default Amazon's.
    #[arg(long, value_name = "URL", requires = "user")]
    pub endpoint: Option<String>,
    /// The S3 region.
    #[arg(long, requires = "user")]
    pub region: Option<String>,
    /// Certificates in PEM form to trust for S3, instead of the system's.
    #[arg(skip)]
    pub ca_certificate: Option<String>,
    /// The session token of temporary S3 credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub session_token: Option<Password>,
    /// Whether S3 requests name the bucket in the host (`BUCKET.HOST`) instead of the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, requires = "user")]
    pub virtual_hosted: bool,
    /// 3 or 4; by default the newest that serves the path.
    #[arg(long, value_name = "N")]
    pub nfs_version: Option<u8>,
    /// Names that are neither copied nor deleted, in any directory. `--exclude` may be repeated.
    #[serde(default)]
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
    /// The options of the first pass.
    #[serde(default)]
    #[command(flatten)]
    pub pass: ImportPass,
}

/// The options of one pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct ImportPass {
    /// Delete what this import has brought and the source no longer has.
    #[serde(default)]
    #[arg(long)]
    pub delete: bool,
    /// Compare the content of all files, and copy those again that differ.
    #[serde(default)]
    #[arg(long)]
    pub verify: bool,
}

/// The state of an import's last pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportState {
    /// It is running, or waits for other imports.
    Running,
    /// It has copied everything.
    Complete,
    /// It has ended with a list of problems.
    Incomplete,
    /// It has ended early.
    Failed,
    /// An administrator has stopped it.
    Stopped,
}

/// What a pass has done since its start, or since a restart or fail-over. Entries are names of any type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ImportCounts {
    /// Entries that were found at the source.
    pub found: u64,
    /// Entries that were created or replaced.
    pub copied: u64,
    /// Entries of which only attributes or streams have changed.
    pub updated: u64,
    /// Entries that were compared again after all had been copied.
    pub checked: u64,
    /// Entries that were deleted at the target.
    pub deleted: u64,
    /// Entries that only the target has, and that were kept. A directory counts as one.
    pub extra: u64,
    /// Entries that are missing or different at the target.
    pub problems: u64,
    /// Bytes that were written.
    pub bytes: u64,
    /// Bytes that were read from both sides and found equal.
    pub verified_bytes: u64,
}

/// An import and its last pass.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportReport {
    /// Its number.
    pub id: u32,
    /// The source.
    pub url: String,
    /// The target.
    pub target: String,
    /// The state of the pass.
    pub state: ImportState,
    /// When it started.
    pub started: i64,
    /// When it ended.
    pub ended: Option<i64>,
    /// What it has done.
    pub counts: ImportCounts,
    /// Why it has failed.
    pub error: Option<String>,
    /// What even a complete pass has not done, such as copying permissions that the source does not show.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// `plexus import list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Imports {
    /// The oldest first.
    pub imports: Vec<ImportReport>,
}

/// An entry that is missing or different at the target.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportProblem {
    /// Its path below the top directory, which is `.`.
    pub path: String,
    /// Why.
    pub reason: String,
}

/// `plexus import show`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportDetails {
    /// The import.
    pub report: ImportReport,
    /// Sorted by path: up to 8 MiB of them, and after a restart or fail-over only the first few.
    pub problems: Vec<ImportProblem>,
}
