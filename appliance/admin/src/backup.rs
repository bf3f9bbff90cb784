//! The configuration backup. Format: docs/formats/administration.md.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use utoipa::ToSchema;

/// The configuration, with its secrets. `Debug` does not print them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Backup {
    /// Always `plexus-backup`.
    pub format: String,
    /// The version of this format.
    pub version: u32,
    /// The rest, whose shape depends on the version.
    pub content: BTreeMap<String, serde_json::Value>,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup").field("version", &self.version).finish_non_exhaustive()
    }
}

/// What a restore did.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Restored {
    /// The tables that were replaced.
    pub restored: Vec<String>,
    /// The filesystems that were missing and have been created, empty.
    pub created_filesystems: Vec<String>,
    /// The local users that were deleted or missing, and have their access again. A tenant's are `TENANT:NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revived_users: Vec<String>,
}
