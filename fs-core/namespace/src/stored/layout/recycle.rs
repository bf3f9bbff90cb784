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

/// Disposals 3 and 4 are 5 and 6 without barriers.
impl Stored for Disposal {
    fn write(&self, out: &mut Vec<u8>) {
        let barriers = match self {
            Disposal::KeepSealing { above, own, .. } | Disposal::PruneSealing { above, own } => {
                (!above.is_empty() || !own.is_empty()).then_some((above, own))
            }
            Disposal::Keep { .. } | Disposal::Prune | Disposal::Purge { .. } => None,
        };
        let number: u32 = match (self, barriers) {
            (Disposal::Keep { .. }, _) => 0,
            (Disposal::Prune, _) => 1,
            (Disposal::Purge { .. }, _) => 2,
            (Disposal::KeepSealing { .. }, None) => 3,
            (Disposal::PruneSealing { .. }, None) => 4,
            (Disposal::KeepSealing { .. }, Some(_)) => 5,
            (Disposal::PruneSealing { .. }, Some(_)) => 6,
        };
        number.write(out);
        match self {
            Disposal::Keep { bin } | Disposal::KeepSealing { bin, .. } => bin.write(out),
            Disposal::Purge { unchanged_since } => unchanged_since.write(out),
            Disposal::Prune | Disposal::PruneSealing { .. } => {}
        }
        if let Some((above, own)) = barriers {
            above.write(out);
            own.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Decoded<Self> {
        Ok(match u32::read(input)? {
            0 => Disposal::Keep { bin: Stored::read(input)? },
            1 => Disposal::Prune,
            2 => Disposal::Purge { unchanged_since: Time::read(input)? },
            3 => Disposal::KeepSealing { bin: Stored::read(input)?, above: Vec::new(), own: Vec::new() },
            4 => Disposal::PruneSealing { above: Vec::new(), own: Vec::new() },
            5 => Disposal::KeepSealing {
                bin: Stored::read(input)?,
                above: Stored::read(input)?,
                own: Stored::read(input)?,
            },
            6 => Disposal::PruneSealing { above: Stored::read(input)?, own: Stored::read(input)? },
            other => return Err(format!("unknown variant {other} of Disposal")),
        })
    }
}
