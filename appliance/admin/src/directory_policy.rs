//! Requests and reports about trusted domains, SID history and low group ids.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Which identities count beyond the joined domain's ordinary ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryPolicy {
    /// The domains that have been added.
    pub trusts: Vec<TrustReport>,
    /// Whether a SID in an account's SID history stands for that account.
    pub sid_history: bool,
    /// The smallest `gidNumber` that is accepted.
    pub lowest_gid: u32,
}

/// A trusted or child domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct TrustReport {
    /// Its DNS name.
    pub domain: String,
    /// Its NetBIOS name.
    pub short_name: String,
    /// Its SID.
    pub sid: String,
    /// How its ids are computed.
    pub id_mapping: String,
    /// False once it has been removed; its ids stay reserved.
    pub enabled: bool,
}

/// A change of the directory's policy. Absent fields stay as they are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetDirectoryPolicy {
    /// Whether a SID in an account's SID history stands for that account.
    pub sid_history: Option<bool>,
    /// The smallest `gidNumber` that is accepted: 1 to 1000.
    pub lowest_gid: Option<u32>,
}

/// A trusted or child domain whose users and groups are to be accepted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct AddTrust {
    /// The DNS name of the domain.
    pub domain: String,
    /// How its uids and gids are computed: `sssd` (the default) or `rid:FIRST-LAST`. It cannot be changed later.
    #[arg(long, value_name = "MAPPING")]
    pub id_mapping: Option<String>,
}
