//! The layout of the commands about the object tier.

use crate::stored::{Decoded, Stored};
use crate::tier::TierAction;
use crate::tier::records::{Ages, Member, ObjectId, Policy};
use types::{FsId, GroupId, Slot, StripeId};

structs! {
    Policy { store: String, age_seconds: Option<u64>, full_percent: u8, capacity: u64 }
    Ages { marks: Vec<(StripeId, i64)> }
    ObjectId { range: Slot, number: u32 }
    Member { stripe: StripeId, length: u32 }
}

enums! {
    TierAction {
        0 => SetPolicy { fs: FsId, policy: Option<Policy> },
        1 => NoteAges { slot: Slot, ages: Ages },
        2 => Begin { id: ObjectId, fs: FsId, store: String, nonce: [u8; 16], members: Vec<Member> },
        3 => Commit { id: ObjectId, from: Vec<(GroupId, u32)> },
        4 => Retire { id: ObjectId },
        5 => Forget { id: ObjectId },
    }
}
