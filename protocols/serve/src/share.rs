//! SMB shares: names for directories of filesystems.

use crate::ClientRule;
use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

/// One share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Share {
    /// The name that clients connect to, in the case it was created with.
    pub name: String,
    /// The name of the filesystem.
    pub filesystem: String,
    /// The share's root in the filesystem: `/` or `/a/b`, in exact case, without empty, `.` or `..` components.
    pub path: String,
    /// Whether all changes are refused.
    pub read_only: bool,
    /// All else that an administrator can set.
    pub options: ShareOptions,
}

/// The options of a share. By default every user may connect from anywhere, and all switches are off.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShareOptions {
    /// The users that may connect; with no users and no groups, every user may.
    pub users: Vec<String>,
    /// The groups whose members may connect, by name or id.
    pub groups: Vec<String>,
    /// The addresses and networks that clients may connect from; with none, any.
    pub clients: Vec<ClientRule>,
    /// Whether the share is left out of the list that clients browse.
    pub hidden: bool,
    /// Whether requests must be encrypted.
    pub require_encryption: bool,
    /// Whether listings leave out what the user may not read.
    pub access_based_enumeration: bool,
    /// Whether the user `guest` may connect, with an empty password.
    pub guest: bool,
    /// Whether macOS may use the share for Time Machine backups.
    pub time_machine: bool,
    /// Whether clients get persistent handles, which survive the loss of their server.
    pub continuously_available: bool,
    /// The description that clients show beside the name.
    pub comment: String,
    /// The users and `@groups` that may only read.
    pub read_list: Vec<String>,
    /// The users and `@groups` that may write despite `read_only` and `read_list`.
    pub write_list: Vec<String>,
    /// The primary group of all users in this share, by name or id; empty for their own.
    pub force_group: String,
    /// The permission bits that new files get of 0666.
    pub create_mask: Option<u16>,
    /// The permission bits of new directories.
    pub directory_mask: Option<u16>,
    /// Patterns of names that are neither listed, opened nor created.
    pub veto: Vec<String>,
    /// Whether each user gets a directory of their own below the path.
    pub homes: bool,
    /// Whether the server follows symbolic links that stay inside the share.
    pub follow_links: bool,
    /// Whether users may pass through directories with a Windows ACL without the right to traverse them.
    pub bypass_traverse: bool,
    /// The id and the unique id of each `USER` and `@GROUP` of a directory that the options name.
    pub pins: BTreeMap<String, (u32, Option<String>)>,
}

/// The current shares, shared with the SMB server and updated in place.
#[derive(Debug, Default)]
pub struct Shares {
    by_upper_name: RwLock<BTreeMap<String, Share>>,
}

impl Shares {
    /// A table of these shares.
    #[must_use]
    pub fn new(shares: impl IntoIterator<Item = Share>) -> Shares {
        let table = Shares::default();
        table.replace(shares);
        table
    }

    /// The share of this name, ignoring case.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Share> {
        self.by_upper_name.read().unwrap_or_else(PoisonError::into_inner).get(&name.to_uppercase()).cloned()
    }

    /// All shares, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<Share> {
        self.by_upper_name.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Whether any share admits the guest.
    #[must_use]
    pub fn admit_guests(&self) -> bool {
        self.by_upper_name
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .any(|share| share.options.guest)
    }

    /// Replaces all shares in one step.
    pub fn replace(&self, shares: impl IntoIterator<Item = Share>) {
        let shares = shares.into_iter().map(|share| (share.name.to_uppercase(), share)).collect();
        *self.by_upper_name.write().unwrap_or_else(PoisonError::into_inner) = shares;
    }
}
