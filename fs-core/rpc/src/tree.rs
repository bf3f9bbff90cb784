//! The messages of metadata write-behind (`docs/internals/write-behind.md`). They need [`types::Feature::WriteBehind`].

use serde::{Deserialize, Serialize};
use types::{Attr, Cred, DelegationId, FileId, Flags, Name, Time};
use vfs::TreeChange;

/// The most entries of a directory that is delegated.
pub const ENTRIES_MAX: u32 = 1000;
/// Every new inode stores a copy of the ACL, so a longer one would make a batch write too much.
const ACL_BYTES_MAX: usize = 1024;

/// Whether a directory's attributes allow it to be the root of a tree.
#[must_use]
pub fn may_be_root(dir: &Attr) -> bool {
    dir.size <= u64::from(ENTRIES_MAX)
        && dir.flags == Flags::default()
        && dir.acl.as_ref().is_none_or(|acl| acl.bytes() <= ACL_BYTES_MAX)
}

/// A call about a delegated tree. All calls about one tree use one channel, which carries nothing else meanwhile.
#[derive(Clone, Serialize, Deserialize)]
pub enum TreeCall {
    /// Requests the delegation of an empty directory, and of all that will be created below it.
    Delegate,
    /// Requests more inode numbers. The unused ones of the earlier range lapse.
    Reserve(DelegationId),
    /// Applies a batch, whose data are the payload. During recovery the delegation is not checked.
    Apply(DelegationId, Vec<(Time, TreeChange)>),
    /// Like `Delegate`, for a directory that may have entries and any ACL. Needs [`types::Feature::WriteBehindInExisting`].
    DelegateExisting,
}

/// The names of and in an existing directory when it is delegated.
#[derive(Serialize, Deserialize)]
pub struct RootNames {
    /// The entry that leads to it; `None` if that is outside the mount's token.
    pub entry: Option<(FileId, Name)>,
    /// All its entries.
    pub entries: Vec<(Name, FileId)>,
}

/// A granted tree delegation. It is recalled and returned like the write-behind delegation of a file.
#[derive(Serialize, Deserialize)]
pub struct TreeGrant {
    /// The delegation.
    pub id: DelegationId,
    /// The root's attributes.
    pub attr: Attr,
    /// The caller as the server sees it, which differs if a mount token maps users.
    pub cred: Cred,
    /// The server's clock.
    pub now: Time,
    /// The numbers for new inodes, to be used in this order.
    pub numbers: Vec<FileId>,
}

/// The result of a [`TreeCall`].
#[derive(Serialize, Deserialize)]
pub enum TreeAnswer {
    /// To [`crate::wire::Call::ProbeTrees`].
    Supported,
    /// To [`TreeCall::Delegate`].
    Granted(Box<TreeGrant>),
    /// To [`TreeCall::Reserve`].
    Reserved(Vec<FileId>),
    /// To [`TreeCall::Apply`]: the batch is durable.
    Applied {
        /// Whether the tree would still be delegated now. If not, the mount returns it.
        may_continue: bool,
    },
    /// To [`TreeCall::DelegateExisting`].
    GrantedExisting(Box<TreeGrant>, RootNames),
}
