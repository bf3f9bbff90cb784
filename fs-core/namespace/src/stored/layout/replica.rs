//! The layout of the commands of replicas.

use crate::NewStripe;
use crate::replica::{Change, Mark, ReplicaAction, Transition};
use crate::stored::{Decoded, Stored};
use bytes::Bytes;
use types::{ByteRange, FileKind, InodeId, Name, Slot, Time, XattrName};

structs! {
    Mark { name: String, created: Time }
}

enums! {
    ReplicaAction {
        0 => Transition(value: Transition),
        1 => Rewind { slot: Slot, from: Bytes },
        2 => Apply { slot: Slot, changes: Vec<Change>, position: Option<Bytes> },
        3 => Write { stripe: NewStripe, pieces: Vec<(InodeId, ByteRange)> },
    }
    Transition {
        0 => Close,
        1 => Show { name: Option<String> },
        2 => Begin { incoming: Mark, base: u32, key: [u8; 16], floor: u64 },
        3 => Abandon,
        4 => Rewound,
        5 => Resume,
        6 => Finish { locked_until: i64, schedule: Option<String> },
        7 => Promote { highest: u64 },
    }
    Change {
        0 => Inode { ino: InodeId, record: Option<Bytes> },
        1 => Link { ino: InodeId, name: Name, target: InodeId, kind: FileKind },
        2 => Unlink { ino: InodeId, name: Name, is_directory: bool },
        3 => Hole { ino: InodeId, range: ByteRange },
        4 => Xattr { ino: InodeId, name: XattrName, value: Option<Bytes> },
        5 => System { ino: InodeId, name: Name, value: Option<(u64, Bytes)> },
        6 => Stream { ino: InodeId, name: Name, hidden: Option<InodeId> },
        7 => Orphan { ino: InodeId, exists: bool },
        8 => Intent { ino: InodeId, deletes: Option<bool> },
        9 => Missing { ino: InodeId, range: ByteRange },
    }
}
