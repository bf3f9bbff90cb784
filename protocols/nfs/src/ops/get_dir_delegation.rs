//! GET_DIR_DELEGATION (RFC 8881 sections 10.9 and 18.39). No notifications are offered: any change has the directory asked back.

use super::readdir::COOKIE_VERIFIER;
use crate::compound::{Compound, FileRef, OrStatus, Place};
use crate::delegations::{self, Candidate};
use nfs_wire::{Bitmap, DirDelegation, GetDirDelegationOk, Stateid, Status};
use types::{AccessMask, Delegation, FileKind};
use vfs::{Access, AccessReply};

/// Of a directory without subdirectories.
const LINKS_OF_LEAF: u32 = 2;

pub(super) async fn get_dir_delegation(c: &mut Compound<'_>) -> Result<GetDirDelegationOk, Status> {
    let given = match c.place()? {
        Place::Pseudo(_) => None,
        Place::File(dir) => give(c, dir).await?,
    };
    // No error: the GETATTR that follows is what the client needs.
    let Some(stateid) = given else { return Ok(GetDirDelegationOk::Unavailable(false)) };
    c.current_stateid = Some(stateid);
    Ok(GetDirDelegationOk::Given(DirDelegation {
        cookieverf: COOKIE_VERIFIER,
        stateid,
        notification: Bitmap::default(),
        child_attributes: Bitmap::default(),
        dir_attributes: Bitmap::default(),
    }))
}

async fn give(c: &Compound<'_>, dir: &FileRef) -> Result<Option<Stateid>, Status> {
    let request = Access { file: dir.file, mask: AccessMask::READ };
    let AccessReply { attr, granted } = c.vfs().access(&c.ctx(dir)?, request).await.or_status()?;
    if attr.kind != FileKind::Directory {
        return Err(Status::NotDir);
    }
    // Linux would open its subdirectories without asking whether they have changed.
    if attr.links != LINKS_OF_LEAF {
        return Ok(None);
    }
    let client = c.client()?;
    // Who may not list it does not keep others waiting for it either.
    if !granted.contains(AccessMask::READ) || !c.shared.seen.is_current(client.vfs, dir.file, c.sight(&attr)?)
    {
        return Ok(None);
    }
    let candidate = Candidate { file: dir, attr: &attr, entry: None };
    Ok(delegations::give(c, client, &candidate, Delegation::Directory, false).await.ok())
}
