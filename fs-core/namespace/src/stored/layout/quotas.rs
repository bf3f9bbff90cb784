//! The layout of the commands about quotas, and of the notes that follow a reply.

use crate::quotas::records::{Amount, Limit, Limits, Owner, Target, Usage};
use crate::quotas::{Note, QuotaAction};
use crate::stored::{Decoded, Stored};
use types::{InodeId, Slot};

structs! {
    Amount { bytes: u64, files: u64 }
    Usage { amount: Amount, serial: u64 }
    Limit { hard: Option<u64>, soft: Option<u64> }
    Limits { bytes: Limit, files: Limit, grace_seconds: u64 }
}

enums! {
    Owner {
        0 => User(value: u32),
        1 => Group(value: u32),
        2 => Project(value: u32),
    }
    Target {
        0 => Filesystem,
        1 => Directory(value: InodeId),
        2 => User(value: u32),
        3 => Group(value: u32),
        4 => Tenant(value: u64),
    }
    QuotaAction {
        0 => Enable { projects: bool },
        1 => Count { slot: Slot },
        2 => Set { target: Target, limits: Limits, name: String },
        3 => Remove { target: Target },
        4 => Exceeded { target: Target, bytes: Option<i64>, files: Option<i64> },
        5 => Relabel { dir: InodeId },
        6 => Verified,
        7 => SkipProjects,
    }
    Note {
        0 => Usage { slot: Slot, owner: Owner, before: Amount, after: Usage },
        1 => Quota(value: Target),
        2 => Relabel(value: Slot),
    }
}
