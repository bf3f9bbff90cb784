//! The layout of the commands of the recycle bin.

use crate::recycle::{Disposal, Recycle};
use crate::stored::{Decoded, Stored};
use types::{InodeId, Name, Time};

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

enums! {
    Disposal {
        0 => Keep { bin: Option<InodeId> },
        1 => Prune,
        2 => Purge { unchanged_since: Time },
        3 => KeepSealing { bin: Option<InodeId> },
        4 => PruneSealing,
    }
}
