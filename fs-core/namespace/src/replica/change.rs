//! What a sender says about files. A change cannot name a filesystem, a snapshot, a stripe or a counter.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{ByteRange, FileKind, InodeId, Name, XattrName};

/// A file and a range of it.
pub type FileRange = (InodeId, ByteRange);

/// Gives one record of an inode, or of a part of a split directory, its new value. `None` removes it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Change {
    /// The encoded record itself. Content in the record replaces all data of the file.
    Inode { ino: InodeId, record: Option<Bytes> },
    /// An entry of the directory or part, which replaces any of that name.
    Link { ino: InodeId, name: Name, target: InodeId, kind: FileKind },
    /// Removes the entry of a subdirectory, or of anything else.
    Unlink { ino: InodeId, name: Name, is_directory: bool },
    /// A range that has no data.
    Hole { ino: InodeId, range: ByteRange },
    /// An extended attribute.
    Xattr { ino: InodeId, name: XattrName, value: Option<Bytes> },
    /// A system attribute, after the content number that it describes.
    System { ino: InodeId, name: Name, value: Option<(u64, Bytes)> },
    /// A named stream, and its hidden file.
    Stream { ino: InodeId, name: Name, hidden: Option<InodeId> },
    /// Whether the inode is an orphan.
    Orphan { ino: InodeId, exists: bool },
    /// The pending deletion, or else truncation.
    Intent { ino: InodeId, deletes: Option<bool> },
    /// A range whose data the sender cannot read, from cluster version 13.
    Missing { ino: InodeId, range: ByteRange },
}

impl Change {
    /// The inode or part whose record it is.
    #[must_use]
    pub fn ino(&self) -> InodeId {
        let (Change::Inode { ino, .. }
        | Change::Link { ino, .. }
        | Change::Unlink { ino, .. }
        | Change::Hole { ino, .. }
        | Change::Missing { ino, .. }
        | Change::Xattr { ino, .. }
        | Change::System { ino, .. }
        | Change::Stream { ino, .. }
        | Change::Orphan { ino, .. }
        | Change::Intent { ino, .. }) = self;
        *ino
    }

    /// An upper bound of its encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        32 + match self {
            Change::Inode { record, .. } => record.as_ref().map_or(0, Bytes::len),
            Change::Link { name, .. } | Change::Unlink { name, .. } | Change::Stream { name, .. } => {
                name.as_bytes().len()
            }
            Change::Xattr { name, value, .. } => name.as_bytes().len() + value.as_ref().map_or(0, Bytes::len),
            Change::System { name, value, .. } => {
                name.as_bytes().len() + value.as_ref().map_or(0, |(_, value)| value.len())
            }
            Change::Hole { .. } | Change::Missing { .. } | Change::Orphan { .. } | Change::Intent { .. } => 0,
        }
    }
}
