//! Requests and reports about a node's block devices, and about its first setup.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a disk can become a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskState {
    /// Nothing was found on it.
    Empty,
    /// It holds something, and is formatted only if `erase` names it.
    Foreign,
    /// It was a drive of this or another installation, and is formatted only if `erase` names it.
    Plexus,
    /// It is a drive of this node.
    Drive,
    /// It is mounted, part of another device, read-only or does not answer. It is never formatted.
    Busy,
}

/// A disk's own assessment of its health.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SmartState {
    /// It reports no problem.
    Passed,
    /// It predicts its failure.
    Failing,
    /// It has no SMART, is asleep, or `smartctl` is not installed.
    Unknown,
}

/// One whole block device.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DiskReport {
    /// Its serial number, or its path if that number is missing or not unique.
    pub id: String,
    /// Its present device file.
    pub path: String,
    /// Its model.
    pub model: Option<String>,
    /// Its serial number.
    pub serial: Option<String>,
    /// Its size.
    pub bytes: u64,
    /// Whether it is a hard disk.
    pub rotational: bool,
    /// Its SMART state.
    pub smart: SmartState,
    /// Whether it can become a drive.
    pub state: DiskState,
    /// What is on it, or what uses it.
    pub contents: Option<String>,
    /// The drive that it is.
    pub drive: Option<u32>,
    /// The installation that formatted it.
    pub set: Option<String>,
}

/// `plexus disk list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Disks {
    /// The disks of the node that was asked.
    pub disks: Vec<DiskReport>,
}

/// A disk to format and add as a drive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct AddDisk {
    /// Its serial number or path.
    pub disk: String,
    /// The same disk again, to destroy what is on it if it is not empty.
    #[arg(long, value_name = "DISK")]
    pub erase: Option<String>,
}

/// A disk to format and put in the place of a failed drive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct ReplaceDisk {
    /// The failed drive's id.
    pub drive: u32,
    /// The new disk's serial number or path.
    pub disk: String,
    /// The same disk again, to destroy what is on it if it is not empty.
    #[arg(long, value_name = "DISK")]
    pub erase: Option<String>,
}

/// Whether a daemon has its drives.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SetupState {
    /// False while the daemon waits for `POST /v1/setup`.
    pub configured: bool,
    /// Why the daemon could not start on the drives of the last setup, and waits again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// The drives of a new node. Give one of `disks`, `size` and `recover`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    /// The whole disks to format, by serial number or path.
    #[serde(default)]
    #[arg(value_name = "DISK")]
    pub disks: Vec<String>,
    /// Those of the disks that may be erased although they are not empty.
    #[serde(default)]
    #[arg(long, value_name = "DISK")]
    pub erase: Vec<String>,
    /// `none` or D+P; by default 1+1 with 2 disks, 2+1 from 3, 4+2 from 6 and 8+2 from 10.
    #[arg(long, value_name = "D+P")]
    pub protection: Option<String>,
    /// Use no disk, but one unprotected drive of this size in the data directory, such as `8G`.
    #[arg(long)]
    pub size: Option<String>,
    /// The set of an earlier installation's drives, which are used again with their data; `plexus disk list` shows it.
    #[arg(long, value_name = "SET")]
    pub recover: Option<String>,
    /// The recovery key, if that set is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub recovery_secret: Option<crate::Password>,
}

/// What a setup has chosen.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct SetupReport {
    /// The number of drives.
    pub drives: u16,
    /// The size of each; null after a recovery.
    pub drive_bytes: Option<u64>,
    /// The protection; null after a recovery.
    pub protection: Option<String>,
}
