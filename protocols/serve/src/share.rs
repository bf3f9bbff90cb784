//! SMB shares: names for directories of filesystems.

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

    /// Replaces all shares in one step.
    pub fn replace(&self, shares: impl IntoIterator<Item = Share>) {
        let shares = shares.into_iter().map(|share| (share.name.to_uppercase(), share)).collect();
        *self.by_upper_name.write().unwrap_or_else(PoisonError::into_inner) = shares;
    }
}
