//! The mode that follows an exclusive create of NFS 3 or 4.0 (RFC 1813 section 3.3.8).
//!
//! Such a create has no attributes, so its file is private until the client's SETATTR. That has the mode of the
//! program's `open`, and must leave the inherited Windows rights that a create with this mode leaves. If the server has
//! forgotten the create, it is a `chmod`.

use access::Object;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use types::{AclChange, FileId, FsError, Mode, SetAttr};
use vfs::{Ctx, FsResult, GetAttr, GetAttrReply, SetAttrOf, Vfs};

const FILES_MAX: usize = 1024;

/// The files that still wait for their mode, each with its directory.
#[derive(Default)]
pub(crate) struct FirstModes(Mutex<VecDeque<(FileId, FileId)>>);

impl FirstModes {
    fn files(&self) -> MutexGuard<'_, VecDeque<(FileId, FileId)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_created(&self, file: FileId, dir: FileId) {
        let mut files = self.files();
        files.push_front((file, dir));
        files.truncate(FILES_MAX);
    }

    fn directory_of(&self, file: FileId) -> Option<FileId> {
        self.files().iter().find(|(created, _)| *created == file).map(|(_, dir)| *dir)
    }

    /// Runs a client's SETATTR.
    pub(crate) async fn setattr(
        &self,
        vfs: &dyn Vfs,
        ctx: &Ctx,
        request: SetAttrOf,
    ) -> FsResult<GetAttrReply> {
        let (file, mode) = (request.file, request.set.mode.filter(|_| request.set.acl.is_none()));
        let Some((mode, dir)) = mode.and_then(|mode| Some((mode, self.directory_of(file)?))) else {
            return vfs.setattr(ctx, request).await;
        };
        let acl = match Box::pin(inherited(vfs, ctx, (file, dir), mode)).await {
            Err(FsError::Stale) => None,
            acl => acl?,
        };
        let set = SetAttr { acl, ..request.set.clone() };
        let reply = match vfs.setattr(ctx, SetAttrOf { set, ..request.clone() }).await {
            // The ACL needs cluster version 7.
            Err(FsError::NotSupported) => vfs.setattr(ctx, request).await?,
            reply => reply?,
        };
        self.files().retain(|(created, _)| *created != file);
        Ok(reply)
    }
}

/// What a create with `mode` inherits from Windows entries, if the file has not changed since it was created.
async fn inherited(
    vfs: &dyn Vfs,
    ctx: &Ctx,
    (file, dir): (FileId, FileId),
    mode: Mode,
) -> FsResult<Option<AclChange>> {
    let ctx = Ctx { client: ctx.client, ..Ctx::new(ctx.cred.clone()) };
    let parent = vfs.getattr(&ctx, GetAttr { file: dir }).await?.attr.acl;
    let Some(parent) = parent.filter(|acl| acl.default_mode.is_none()) else { return Ok(None) };
    let attr = vfs.getattr(&ctx, GetAttr { file }).await?.attr;
    let new = Object { mode, acl: None, ..Object::from(&attr) };
    Ok(access::inherit_permissions(&parent, &new, mode).filter(|_| attr.ctime == attr.btime))
}
