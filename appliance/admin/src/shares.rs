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
    /// The users that may connect; with no users and no groups, every user may.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<String>>,
    /// The groups whose members may connect, by name or id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    /// The addresses and networks that clients may connect from; with none, any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clients: Option<Vec<String>>,
    /// Whether the share is left out of the list that clients browse.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hidden: Option<bool>,
    /// Whether requests must be encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub require_encryption: Option<bool>,
    /// Whether listings leave out what the user may not read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_based_enumeration: Option<bool>,
    /// Whether the user `guest` may connect, with an empty password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guest: Option<bool>,
    /// Whether macOS may use the share for Time Machine backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_machine: Option<bool>,
    /// Whether clients get persistent handles, which survive the loss of their server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub continuously_available: Option<bool>,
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
    /// The users that may connect; with no users and no groups, every user may.
    #[serde(default)]
    pub users: Vec<String>,
    /// The groups whose members may connect, by name or id.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The addresses and networks that clients may connect from; with none, any.
    #[serde(default)]
    pub clients: Vec<String>,
    /// Whether the share is left out of the list that clients browse.
    #[serde(default)]
    pub hidden: bool,
    /// Whether requests must be encrypted.
    #[serde(default)]
    pub require_encryption: bool,
    /// Whether listings leave out what the user may not read.
    #[serde(default)]
    pub access_based_enumeration: bool,
    /// Whether the user `guest` may connect, with an empty password.
    #[serde(default)]
    pub guest: bool,
    /// Whether macOS may use the share for Time Machine backups.
    #[serde(default)]
    pub time_machine: bool,
    /// Whether clients get persistent handles, which survive the loss of their server.
    #[serde(default)]
    pub continuously_available: bool,
}

/// `plexus share list`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Shares {
    /// All shares, sorted by name.
    pub shares: Vec<ShareReport>,
}

impl From<serve::Share> for ShareReport {
    fn from(serve::Share { name, filesystem, path, read_only, options }: serve::Share) -> ShareReport {
        ShareReport {
            name,
            filesystem,
            path,
            read_only,
            users: options.users,
            groups: options.groups,
            clients: options.clients.iter().map(ToString::to_string).collect(),
            hidden: options.hidden,
            require_encryption: options.require_encryption,
            access_based_enumeration: options.access_based_enumeration,
            guest: options.guest,
            time_machine: options.time_machine,
            continuously_available: options.continuously_available,
        }
    }
}
