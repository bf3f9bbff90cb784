//! Requests and reports about SMB shares.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A share to add or change. An omitted field keeps its value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetShare {
    /// The name that clients connect to.
    pub name: String,
    /// The filesystem; required for a new share.
    pub filesystem: Option<String>,
    /// The share's root directory in the filesystem; `/` for a new share.
    pub path: Option<String>,
    /// Whether changes are refused; false for a new share.
    pub read_only: Option<bool>,
}

/// One share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShareReport {
    /// The name that clients connect to.
    pub name: String,
    /// The filesystem.
    pub filesystem: String,
    /// The share's root directory in the filesystem.
    pub path: String,
    /// Whether changes are refused.
    pub read_only: bool,
}

/// `plexus share list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Shares {
    /// All shares, sorted by name.
    pub shares: Vec<ShareReport>,
}

impl From<serve::Share> for ShareReport {
    fn from(serve::Share { name, filesystem, path, read_only }: serve::Share) -> ShareReport {
        ShareReport { name, filesystem, path, read_only }
    }
}
