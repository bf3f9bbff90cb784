//! Requests and reports about mount tokens.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A mount token to create.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct CreateMountToken {
    /// The name under which it is listed and revoked.
    pub name: String,
    /// The only filesystem that it opens.
    #[arg(long, value_name = "FS")]
    pub filesystem: String,
    /// An existing directory of the filesystem that mounts see as their root; `/` if omitted.
    #[arg(long, value_name = "DIR")]
    pub path: Option<String>,
    /// Whether changes are refused.
    #[serde(default)]
    #[arg(long)]
    pub read_only: bool,
    /// The user that all requests run as. Requires `gid`.
    #[arg(long, value_name = "N", requires = "gid")]
    pub uid: Option<u32>,
    /// The group that all requests run as. Requires `uid`.
    #[arg(long, value_name = "N", requires = "uid")]
    pub gid: Option<u32>,
    /// Whether root on the mounting machine acts as root, instead of as 65534. Excludes `uid` and `gid`.
    #[serde(default)]
    #[arg(long, conflicts_with_all = ["uid", "gid"])]
    pub no_root_squash: bool,
    /// Whether mounts write large runs straight to the drives. They are then trusted to compute correct parity.
    /// Only a cluster administrator sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, conflicts_with = "read_only")]
    pub direct_writes: bool,
}

/// One mount token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MountTokenReport {
    /// Its name.
    pub name: String,
    /// The filesystem.
    pub filesystem: String,
    /// The path that its directory had when the token was created.
    pub path: String,
    /// Whether changes are refused.
    pub read_only: bool,
    /// The user that all requests run as, if it fixes one.
    pub uid: Option<u32>,
    /// The group that all requests run as, if it fixes one.
    pub gid: Option<u32>,
    /// Whether user and group 0 become 65534. False if it fixes a user.
    pub root_squash: bool,
    /// Whether mounts write large runs straight to the drives; omitted if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub direct_writes: bool,
    /// When it was created, in seconds since 1970.
    pub created: i64,
    /// The token itself; only in the reply to its creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// `plexus mount-token list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MountTokens {
    /// All tokens, sorted by name.
    pub tokens: Vec<MountTokenReport>,
}
