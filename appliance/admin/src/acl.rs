//! Requests and reports about the ACLs of files, and the principals that they name.

use serde::{Deserialize, Serialize};
use types::{Ace, right};
use utoipa::ToSchema;

/// A user, a group, or a class of callers that an ACL can name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AclPrincipal {
    /// `uid:N`, `gid:N`, `owner@`, `group@`, `everyone@` or a SID.
    pub who: String,
    /// Its name for display.
    pub name: String,
}

/// The principals whose names begin with a text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AclPrincipals {
    /// At most ten of each: local groups, local users, and the directory's groups and users.
    pub principals: Vec<AclPrincipal>,
    /// Why the directory could not be searched.
    pub problem: Option<String>,
}

/// An access control entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AclEntry {
    /// `uid:N`, `gid:N`, `owner@`, `group@`, `everyone@` or a SID; in a request also `USER` or `@GROUP`.
    pub who: String,
    /// The principal's name for display. It is ignored in a request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Whether it allows or denies.
    pub allow: bool,
    /// The access mask of NFSv4 and Windows: 1179817 is read, 1245631 modify, and 2032127 full control.
    pub mask: u32,
    /// The sum of: 1 files inherit it, 2 directories inherit it, 4 one level only, 8 inherit only, 16 inherited.
    pub flags: u8,
}

/// `plexus acl show`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AclReport {
    /// Whether it is a directory.
    pub directory: bool,
    /// The owner.
    pub owner: AclPrincipal,
    /// The group.
    pub group: AclPrincipal,
    /// The permission bits, with setuid, setgid and sticky.
    pub mode: u16,
    /// Whether an ACL is stored. Otherwise the entries show the mode.
    pub stored: bool,
    /// The entries, in the order of evaluation.
    pub entries: Vec<AclEntry>,
    /// Whether changes that are applied from above reach it.
    pub inherit: bool,
    /// The entries that it would inherit from its directory now.
    pub inheritable: Vec<AclEntry>,
    /// Identifies the file and its permissions: see `if_version`.
    pub version: String,
}

/// What a new ACL does to the existing contents of its directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AclBelow {
    /// They keep their own entries and inherit again, unless their inheritance is off.
    Inherit,
    /// They all lose their own entries and inherit.
    Replace,
}

/// A new ACL.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetAcl {
    /// As `FILESYSTEM/PATH`.
    pub path: String,
    /// All entries, in the order of evaluation.
    pub entries: Vec<AclEntry>,
    /// True replaces the inherited entries by those that the parent passes on now. False makes them the file's
    /// own, and switches inheritance off.
    pub inherit: Option<bool>,
    /// Without it, existing contents do not change.
    pub below: Option<AclBelow>,
    /// A new owner, as `USER` or `uid:N`. With `below`, the contents that the ACL reaches get it too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The request is refused unless the permissions still have this version.
    pub if_version: Option<String>,
}

/// How a new ACL changes the rights of one user, or of a user who is in only one group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessChange {
    /// The user or group; `everyone@` stands for the users to whom no other entry applies.
    pub principal: AclPrincipal,
    /// The access mask on the file itself now.
    pub before: u32,
    /// The same afterwards.
    pub after: u32,
    /// The access mask on what other users create in the directory now.
    pub new_items_before: u32,
    /// The same afterwards.
    pub new_items_after: u32,
    /// The number of files and directories below on which a right is gained.
    pub gains_below: u64,
    /// The number of those on which a right is lost.
    pub losses_below: u64,
}

/// The files and directories that a new ACL changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AclOutcome {
    /// How many were examined.
    pub examined: u64,
    /// How many get new permissions.
    pub changed: u64,
    /// How many of those have several names, which may be outside the directory.
    pub hard_linked: u64,
    /// How many are left out, with their contents, because their inheritance is off.
    pub protected: u64,
    /// How many others keep entries of their own, which may give more access than the new ACL.
    pub with_own_entries: u64,
    /// How many cannot be changed or listed.
    pub failed: u64,
    /// The first 20 failures.
    pub failures: Vec<String>,
}

/// `plexus acl set --dry-run`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AclPreview {
    /// The entries that the file would have.
    pub entries: Vec<AclEntry>,
    /// The owners, named principals and local users whose rights change.
    pub changes: Vec<AccessChange>,
    /// What would be changed.
    pub outcome: AclOutcome,
    /// False if the tree is too large, and only a part of it was examined.
    pub complete: bool,
}

/// The directory of a new share. If all lists are empty, it inherits its permissions or has mode 0755.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareDirectory {
    /// The users and `@groups` that may read, write and delete everything in it.
    #[serde(default)]
    pub writers: Vec<String>,
    /// Those that may read everything in it.
    #[serde(default)]
    pub readers: Vec<String>,
    /// Those that may add files, and use only their own. Access-based enumeration is then on by default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depositors: Vec<String>,
}

impl ShareDirectory {
    /// The entries that give the lists their rights, in the order of evaluation.
    #[must_use]
    pub fn entries(&self) -> Vec<AclEntry> {
        const INHERIT: u8 = Ace::FILE_INHERIT | Ace::DIRECTORY_INHERIT;
        let creator = if self.depositors.is_empty() { Vec::new() } else { vec!["owner@".to_owned()] };
        let mut entries = Vec::new();
        for (names, allow, mask, flags) in [
            // Without this entry, whoever may add files may also delete those that have had a chmod.
            (&self.depositors, false, right::DELETE_CHILD, 0),
            (&creator, true, MODIFY_MASK, INHERIT | Ace::INHERIT_ONLY),
            (&self.writers, true, MODIFY_MASK, INHERIT),
            (&self.readers, true, READ_MASK, INHERIT),
            (&self.depositors, true, DEPOSIT_MASK, 0),
        ] {
            for who in names {
                entries.push(AclEntry { who: who.clone(), name: String::new(), allow, mask, flags });
            }
        }
        entries
    }
}

/// Listing is included, because Explorer and Finder cannot open a share without it.
const DEPOSIT_MASK: u32 = READ_MASK | right::WRITE_DATA | right::APPEND_DATA;
/// The access mask that Windows calls "read and execute".
pub const READ_MASK: u32 = 0x12_00a9;
/// The access mask that Windows calls "modify": read, write and delete.
pub const MODIFY_MASK: u32 = 0x13_01bf;
