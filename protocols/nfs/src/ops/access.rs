//! ACCESS (RFC 8881 section 18.1, RFC 8276 section 8.4.1).

use crate::compound::{Compound, FileRef, OrStatus, Place};
use nfs_wire::{AccessArgs, AccessOk, Status};
use types::{AccessMask, FileKind};
use vfs::{Ctx, Vfs};

const READ: u32 = 1;
const LOOKUP: u32 = 2;
const MODIFY: u32 = 4;
const EXTEND: u32 = 8;
const DELETE: u32 = 16;
const EXECUTE: u32 = 32;
const XAREAD: u32 = 64;
const XAWRITE: u32 = 128;
const XALIST: u32 = 256;

pub(super) async fn access(c: &mut Compound<'_>, args: AccessArgs) -> Result<AccessOk, Status> {
    let file = match c.place()? {
        Place::Pseudo(_) => {
            let supported = args.access & (READ | LOOKUP | MODIFY | EXTEND | DELETE);
            return Ok(AccessOk { supported, access: supported & (READ | LOOKUP) });
        }
        Place::File(file) => file.clone(),
    };
    // In a snapshot, the attributes alone do not decide.
    if let Some(attr) = c.opened.as_ref().filter(|attr| attr.file.fs.is_live()) {
        let rights = ::access::granted(&file.cred, &attr.into());
        return Ok(translate(&file, (attr.kind, rights), c.minor, args.access));
    }
    Ok(access_to(c.vfs(), &c.ctx(&file)?, &file, c.minor, args.access).await?.0)
}

/// Which of the rights `asked` the caller has, and the attributes that say so. NFSv3 has the bits of minor version 0.
pub(crate) async fn access_to(
    vfs: &dyn Vfs,
    ctx: &Ctx,
    file: &FileRef,
    minor: u32,
    asked: u32,
) -> Result<(AccessOk, types::Attr), Status> {
    let request = vfs::Access { file: file.file, mask: AccessMask::ALL };
    let reply = vfs.access(ctx, request).await.or_status()?;
    Ok((translate(file, (reply.attr.kind, reply.granted), minor, asked), reply.attr))
}

fn translate(file: &FileRef, (kind, rights): (FileKind, AccessMask), minor: u32, asked: u32) -> AccessOk {
    let mut meaningful = match kind {
        FileKind::Directory => READ | LOOKUP | MODIFY | EXTEND | DELETE,
        _ => READ | MODIFY | EXTEND | EXECUTE,
    };
    if minor >= 2 {
        meaningful |= XAREAD | XAWRITE | XALIST;
    }
    let mut granted = 0;
    if rights.contains(AccessMask::READ) {
        granted |= READ | XAREAD | XALIST;
    }
    if rights.contains(AccessMask::WRITE) && file.is_writable() {
        granted |= MODIFY | EXTEND | DELETE | XAWRITE;
    }
    if rights.contains(AccessMask::EXECUTE) {
        granted |= LOOKUP | EXECUTE;
    }
    let supported = asked & meaningful;
    AccessOk { supported, access: supported & granted }
}
