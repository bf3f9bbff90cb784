//! `-o idmap`, which lets the kernel make idmapped bind mounts.
//!
//! The kernel then names no caller, except the owner of a new inode. So it decides alone, on a view that grants no
//! more than the ACL ([`access::narrow_posix_acl`]), and requests run as root. The exception is a change of mode,
//! group, times or ACL. The kernel checks it against its cached owner without refreshing that, so it runs as that owner,
//! and the server refuses it if another client has changed the owner.

use crate::head::NOBODY;
use crate::rights::{Rights, is_refusal};
use crate::trusted::TAKEN;
use types::{Attr, Cred, FileId, FileKind, FsError, SetAttr};
use vfs::{Ctx, FsResult, GetAttr, RemoveXattr, SetAttrOf, Vfs};

/// The owner against which the kernel checks requests.
#[derive(Clone)]
pub(crate) struct KernelOwner {
    /// The last owner that the kernel has certainly applied.
    certain: u32,
    /// The owner in the last reply that no write can have made the kernel drop.
    sent: u32,
    /// The other owners in replies since, which the kernel may have. If it is full, any user may be one.
    possible: Vec<u32>,
}

const POSSIBLE_MAX: usize = 8;

impl KernelOwner {
    pub(crate) fn new(uid: u32) -> KernelOwner {
        KernelOwner { certain: uid, sent: uid, possible: Vec::new() }
    }

    /// Records a reply. `may_be_dropped`: a write may overlap it.
    pub(crate) fn send(&mut self, uid: u32, may_be_dropped: bool) {
        if !self.may_be(uid) {
            self.possible.push(uid);
        }
        if !may_be_dropped {
            self.sent = uid;
        }
    }

    /// The kernel has had the time to apply the replies that `earlier` records. `last` is the latest owner.
    pub(crate) fn apply(&mut self, earlier: &KernelOwner, last: u32) {
        // Otherwise the kernel may still have any of the owners since.
        if earlier.sent == last {
            *self = KernelOwner::new(last);
        }
    }

    fn may_be(&self, uid: u32) -> bool {
        uid == self.certain || self.possible.contains(&uid) || self.possible.len() >= POSSIBLE_MAX
    }
}

/// Whether the server treats this client's root as root, which a mount token may prevent. A read-only token does
/// not let the client find out; its limits on users apply all the same.
///
/// Asks to remove an attribute that does not exist, from the namespace that is reserved for root.
///
/// # Errors
/// Those of the request that tell nothing.
pub async fn acts_as_root(vfs: &dyn Vfs, client: vfs::ClientId, root: FileId) -> FsResult<bool> {
    let name = crate::translate::xattr_name("trusted.plexus.idmap-probe".as_ref())?;
    let ctx = Ctx { client, ..Ctx::new(Cred::root()) };
    match vfs.removexattr(&ctx, RemoveXattr { file: root, name }).await {
        Ok(_) | Err(FsError::NoAttribute | FsError::ReadOnly) => Ok(true),
        Err(FsError::NotPermitted) => Ok(false),
        Err(error) => Err(error),
    }
}

impl Rights {
    /// The owner to act as for `set`. `None` if the kernel's check did not depend on the owner.
    pub(crate) fn acting_owner(&self, file: FileId, set: &SetAttr) -> Option<u32> {
        let owner = self.owners.kernel_owner(file).filter(|_| set.size.is_none())?;
        // The kernel lets an owner give a file to itself. Any other chown has needed a capability.
        set.uid.map_or(Some(owner.certain), |uid| owner.may_be(uid).then_some(uid))
    }

    pub(crate) async fn setattr_as(&self, owner: u32, request: &SetAttrOf) -> FsResult<Attr> {
        let file = request.file;
        let current =
            || async move { Ok::<_, FsError>(self.vfs.getattr(&self.ctx, GetAttr { file }).await?.attr) };
        // The kernel has checked the groups for a chgrp and a chmod. It leaves to the server whether a new ACL
        // clears a program's setgid bit, and the caller may not be in the group.
        let keeps_setgid = request.set.acl.is_none() || current().await?.kind == FileKind::Directory;
        let groups = self.owners.last_group(file).filter(|_| keeps_setgid).into_iter().chain(request.set.gid);
        let ctx =
            Ctx { cred: Cred { uid: owner, gid: NOBODY, groups: groups.collect() }, ..self.ctx.clone() };
        let result = self.vfs.setattr(&ctx, request.clone()).await;
        if is_refusal(&result) && current().await?.uid != owner {
            // The kernel holds the inode's lock until the reply, and then repeats the call with a new lookup.
            if let Some(earlier) = self.owners.kernel_owner(file) {
                tokio::time::sleep(TAKEN).await;
                self.owners.kernel_applied(file, &earlier);
            }
            return Err(FsError::Stale);
        }
        Ok(result?.attr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_may_have_any_owner_since_the_certain_one() {
        let mut owner = KernelOwner::new(1);
        owner.send(2, false);
        owner.send(3, true);
        owner.apply(&owner.clone(), 3);
        assert_eq!([1, 2, 3, 4].map(|uid| owner.may_be(uid)), [true, true, true, false]);
        (10..30).for_each(|uid| owner.send(uid, false));
        assert!(owner.may_be(4) && owner.possible.len() == POSSIBLE_MAX);
        owner.apply(&owner.clone(), 29);
        assert_eq!([1, 29].map(|uid| owner.may_be(uid)), [false, true]);
    }
}
