//! Properties of ACLs and their views, on random ACLs.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod examples;
mod model;
mod properties;
mod windows;

use access::{Object, derived_mode};
use std::sync::Arc;
use types::{Acl, AclChange, FileKind, Flags, Mode};

const OWNER: u32 = 1;
const GROUP: u32 = 10;

/// An inode of `OWNER` and `GROUP`.
#[derive(Clone, Debug, PartialEq)]
struct Inode {
    kind: FileKind,
    mode: Mode,
    acl: Option<Arc<Acl>>,
}

impl Inode {
    fn plain(kind: FileKind, mode: u16) -> Inode {
        Inode { kind, mode: Mode(mode), acl: None }
    }

    fn object(&self) -> Object<'_> {
        let Inode { kind, mode, .. } = *self;
        Object { uid: OWNER, gid: GROUP, mode, kind, flags: Flags(0), acl: self.acl.as_deref() }
    }

    fn with(&self, change: Option<AclChange>) -> Inode {
        let Some(AclChange { acl, mode }) = change else { return self.clone() };
        let inode = Inode { acl, mode, ..*self };
        Inode { mode: derived_mode(&inode.object()), ..inode }
    }

    fn chmod(&self, mode: u16) -> Inode {
        Inode { mode: Mode(mode), ..self.with(access::acl_after_chmod(&self.object(), Mode(mode))) }
    }
}
