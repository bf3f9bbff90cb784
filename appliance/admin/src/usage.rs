//! Requests and reports about who uses the space and the load.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The directory to measure.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScanSpace {
    /// `FILESYSTEM` or `FILESYSTEM/DIRECTORY`.
    pub path: String,
}

/// A directory with all that is below it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DirectorySpace {
    /// Its path from the directory that was measured.
    pub path: String,
    /// File data, without holes, and before compression and protection.
    pub bytes: u64,
    /// Files and directories.
    pub files: u64,
}

/// All that was below a directory when it was last counted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DirectorySize {
    /// Its name; `.` for the directory that was asked for.
    pub name: String,
    /// The lengths of the files.
    pub bytes: u64,
    /// File data, without holes, and before compression and protection.
    pub used: u64,
    /// The names that are not directories.
    pub files: u64,
    /// The directories, without this one.
    pub directories: u64,
    /// The directories whose contents have not been counted yet.
    pub uncounted: u64,
}

/// `plexus du`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DirectorySizes {
    /// The directory itself.
    pub total: DirectorySize,
    /// Up to 1000 of its subdirectories, largest first.
    pub subdirectories: Vec<DirectorySize>,
    /// Whether it may have further subdirectories. The total includes them.
    pub truncated: bool,
}

/// The files of one user.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct OwnerSpace {
    /// The user's id.
    pub uid: u32,
    /// The user's name, if it is known.
    pub name: Option<String>,
    /// File data.
    pub bytes: u64,
    /// Files and directories.
    pub files: u64,
}

/// `plexus usage space`: the last measurement of a directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SpaceReport {
    /// When it ended, in seconds since 1970; `null` if there is none, and the figures are then empty.
    pub measured: Option<i64>,
    /// The entries that a running scan has read; `null` if none runs.
    pub scanning: Option<u64>,
    /// Why the last scan failed.
    pub error: Option<String>,
    /// File data below the directory.
    pub bytes: u64,
    /// Files and directories below it.
    pub files: u64,
    /// Directories whose contents are left out, because they are nested too deeply.
    pub skipped: u64,
    /// Up to 1000 directories of any depth, largest first.
    pub directories: Vec<DirectorySpace>,
    /// Up to 100 owners, largest first.
    pub owners: Vec<OwnerSpace>,
}

/// The space in use at one time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SpaceSample {
    /// Seconds since 1970.
    pub time: i64,
    /// Bytes.
    pub used: u64,
}

/// The growth of one filesystem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct FilesystemGrowth {
    /// Its name.
    pub name: String,
    /// Bytes of its files.
    pub used: u64,
    /// The trend of the last week; `null` with less than a day of history.
    pub bytes_per_day: Option<i64>,
}

/// `plexus usage growth`: of the cluster, or of the request's tenant.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Growth {
    /// Bytes in use.
    pub used: u64,
    /// The usable space, or the tenant's capacity if it has one.
    pub capacity: Option<u64>,
    /// The trend of the last week; `null` with less than a day of history.
    pub bytes_per_day: Option<i64>,
    /// When that trend reaches the capacity, in seconds since 1970; `null` if not within ten years.
    pub full_at: Option<i64>,
    /// The last 31 days, oldest first.
    pub samples: Vec<SpaceSample>,
    /// Largest first.
    pub filesystems: Vec<FilesystemGrowth>,
}

/// The requests of one client, user or path during a period.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BusyEntry {
    /// An address or `local`; a user's name or id; or a path that begins with the filesystem's name.
    pub name: String,
    /// The protocols that a client or user has used.
    pub protocols: Vec<String>,
    /// Up to eight of the logins and S3 keys that a client or user has used.
    pub logins: Vec<String>,
    /// Requests to the file system. One operation of a protocol may make several.
    pub operations: u64,
    /// File data read.
    pub read_bytes: u64,
    /// File data written.
    pub written_bytes: u64,
}

/// `plexus usage busiest`: up to 20 of each, busiest first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BusiestReport {
    /// The start of the period, in seconds since 1970.
    pub since: i64,
    /// By address.
    pub clients: Vec<BusyEntry>,
    /// By user id.
    pub users: Vec<BusyEntry>,
    /// Files, and directories whose entries were read or changed.
    pub paths: Vec<BusyEntry>,
    /// The nodes that did not answer, and whose requests are missing.
    pub unreachable: Vec<u32>,
}

/// The names that belong to a list of numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ResolvedNames {
    /// In the order of the request; `null` where none was found.
    pub names: Vec<Option<String>>,
}

impl ResolvedNames {
    /// The most numbers in one request.
    pub const COUNT_MAX: usize = 100;
}

/// Drives that would fail together, although the protection takes them to be independent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SharedDevices {
    /// The numbers of the drives on each device that holds several failure domains.
    pub groups: Vec<Vec<u32>>,
    /// The drives in service whose devices could not be determined.
    pub unchecked: Vec<u32>,
}
