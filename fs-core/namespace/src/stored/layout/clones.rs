//! The layout of the commands about clones.

use crate::clones::CloneAction;
use crate::clones::records::Usage;
use crate::stored::{Decoded, Stored};
use bytes::Bytes;
use types::Slot;

structs! {
    Usage { inodes: u64, used: u64 }
}

enums! {
    CloneAction {
        0 => Create { number: u32, name: String },
        1 => Measured { usage: Usage },
        2 => Trim { slot: Slot, number: u32, from: Bytes },
    }
}
