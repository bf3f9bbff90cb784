//! The layout of the command of a repair.

use crate::repair::{Edit, Patch};
use crate::stored::{Decoded, Stored};
use bytes::Bytes;
use types::{FsId, InodeId};

structs! {
    Patch { serial: u64, expected: Vec<(Bytes, Option<Bytes>)>, edits: Vec<Edit> }
}

enums! {
    Edit {
        0 => Set { key: Bytes, value: Option<Bytes> },
        1 => Raise { key: Bytes, by: Vec<u64> },
        2 => Lower { key: Bytes, by: Vec<u64> },
        3 => Adopt { ino: InodeId },
        4 => RaiseBaseFloor { fs: FsId },
    }
}
