//! The layout of the commands of the recycle bin.

use crate::recycle::barriers::Barrier;
use crate::recycle::{Disposal, Recycle};
use crate::stored::{Decoded, Stored};
use std::sync::Arc;
use types::{Acl, InodeId, Name, Time};

structs! {
    Recycle {
        dir: InodeId,
        name: Name,
        directory: bool,
        seen: InodeId,
        keep: bool,
        index: InodeId,
        disposal: Disposal,
    }
}

structs! {
    Barrier { path: u64, uid: u32, gid: u32, mode: u16, acl: Option<Arc<Acl>> }
}

enums! {
    Disposal {
        0 => Keep { bin: Option<InodeId> },
        1 => Prune,
        2 => Purge { unchanged_since: Time },
        3 => KeepSealing { bin: Option<InodeId>, above: Vec<Barrier>, own: Vec<Barrier> },
        4 => PruneSealing { above: Vec<Barrier>, own: Vec<Barrier> },
    }
}
