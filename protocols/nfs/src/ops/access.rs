//! ACCESS (RFC 8881 section 18.1, RFC 8276 section 8.4.1).

use crate::compound::{Compound, FileRef, OrStatus, Place};
use nfs_wire::{AccessArgs, AccessOk, Status};
use types::{AccessMask, FileKind, FsError};
use vfs::{Ctx, FsResult, LookupParent, Vfs};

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
    let mut reply = vfs.access(ctx, request).await.or_status()?;
    if reply.attr.kind == FileKind::Directory && !was_reachable(vfs, ctx, file).await.or_status()? {
        reply.granted = AccessMask(0);
    }
    Ok((translate(file, (reply.attr.kind, reply.granted), minor, asked), reply.attr))
}

/// False for a directory of a snapshot that was below one that the caller could not search. A client shares its
/// lookups in `.snapshots` among its users, so ACCESS is all that it asks for the second user.
async fn was_reachable(vfs: &dyn Vfs, ctx: &Ctx, file: &FileRef) -> FsResult<bool> {
    let (mut dir, root) = (file.file, Ctx::new(types::Cred::root()));
    for _ in 0..u16::MAX {
        if dir.fs.snapshot_number().is_none() || dir.is_version_of(file.root.dir) || ctx.cred.uid == 0 {
            return Ok(true);
        }
        let parent = vfs.lookup_parent(&root, LookupParent { dir }).await?.attr;
        if !::access::granted(&ctx.cred, &(&parent).into()).contains(AccessMask::EXECUTE) {
            return Ok(false);
        }
        dir = parent.file;
    }
    Err(FsError::Stale)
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
