//! Removing a name only while it leads to a known inode.

use serde::{Deserialize, Serialize};
use types::{FileId, Name};

/// As [`crate::Unlink`] or [`crate::Rmdir`], whichever fits `file`. Fails with [`types::FsError::NotFound`] if
/// the name leads elsewhere; the comparison and the removal are one atomic step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoveIf {
    /// The directory.
    pub dir: FileId,
    /// The name to remove.
    pub name: Name,
    /// The inode that the name must lead to.
    pub file: FileId,
}
