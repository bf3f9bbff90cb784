//! Requests and reports about local groups and access to files.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A group to create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct CreateGroup {
    /// Its name, which may have spaces, "@" and any letters.
    pub name: String,
    /// The group id for file access; by default the number after all local user and group ids.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "N")]
    pub gid: Option<u32>,
}

/// One group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupReport {
    /// Its name.
    pub name: String,
    /// The group id for file access.
    pub gid: u32,
    /// The local users that have it as their primary or as a supplementary group.
    pub members: Vec<String>,
}

/// `plexus group list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Groups {
    /// All groups that have an id, sorted by name.
    pub groups: Vec<GroupReport>,
    /// The members of the built-in group `administrators`; absent if it has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub administrators: Vec<String>,
}

/// The decision on one right.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct RightReport {
    /// The right, such as `read`, `write` or `delete`.
    pub right: String,
    /// Whether the user has it.
    pub allowed: bool,
    /// The entry or rule that decided.
    pub reason: String,
}

/// `plexus explain access`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessReport {
    /// The user's id.
    pub uid: u32,
    /// The user's groups, the primary one first.
    pub groups: Vec<u32>,
    /// The file's owner.
    pub owner: String,
    /// The file's group.
    pub group: String,
    /// The file's mode, in octal.
    pub mode: String,
    /// The stored entries of its ACL, in order.
    pub entries: Vec<String>,
    /// The first directory on the path that the user may not search, with the reason.
    pub blocked_by: Option<String>,
    /// The user's rights on the file itself.
    pub rights: Vec<RightReport>,
}
