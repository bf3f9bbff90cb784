//! POSIX permission checks for changes that the server has to make as the superuser, such as moving a version into
//! the system directory. The account's user must be allowed to make the equivalent change itself.

use crate::error::{access_denied, from_fs};
use crate::files::Files;
use crate::key::ObjectPath;
use crate::object::Object;
use crate::versions::dirs_of;
use s3s::S3Result;
use types::{AccessMask, Attr, FileId, FileKind, FsError};
use vfs::Access;

const STICKY: u32 = 0o1000;

impl Files {
    fn owns(&self, attr: &Attr) -> bool {
        self.ctx.cred.uid == 0 || self.ctx.cred.uid == attr.uid
    }

    /// Whether the user owns a file or may write to it.
    pub(crate) async fn may_modify(&self, attr: &Attr) -> S3Result<bool> {
        if self.owns(attr) {
            return Ok(true);
        }
        match self.vfs.access(&self.ctx, Access { file: attr.file, mask: AccessMask::WRITE }).await {
            Ok(reply) => Ok(reply.granted == AccessMask::WRITE),
            Err(FsError::Stale) => Ok(false),
            Err(error) => Err(from_fs(error)),
        }
    }

    /// Guards a change of an object's tags, ACL or lock.
    pub(crate) async fn check_modification(&self, object: &Object) -> S3Result<()> {
        if self.may_modify(&object.attr).await? { Ok(()) } else { Err(access_denied()) }
    }

    /// Checks that the user may change the entries of the key's directory, or of the last one that exists on the way
    /// to it, and may remove `object` from there.
    pub(crate) async fn check_removal(
        &self,
        top: FileId,
        path: &ObjectPath,
        object: Option<&Object>,
    ) -> S3Result<()> {
        let mask = AccessMask::WRITE.union(AccessMask::EXECUTE);
        for _ in 0..crate::object::LOOKS {
            let mut dir = top;
            for name in dirs_of(path) {
                match self.find(dir, name).await? {
                    Some(attr) if attr.kind == FileKind::Directory => dir = attr.file,
                    _ => break,
                }
            }
            let reply = match self.vfs.access(&self.ctx, Access { file: dir, mask }).await {
                Ok(reply) => reply,
                // The directory went with its last key.
                Err(FsError::Stale) if dir != top => continue,
                Err(error) => return Err(from_fs(error)),
            };
            let is_protected = u32::from(reply.attr.mode.0) & STICKY != 0
                && !self.owns(&reply.attr)
                && object.is_some_and(|object| !self.owns(&object.attr));
            let may_delete = |object: &Object| {
                access::may_delete(&self.ctx.cred, &(&reply.attr).into(), &(&object.attr).into())
            };
            return if reply.granted == mask && !is_protected && object.is_none_or(may_delete) {
                Ok(())
            } else {
                Err(access_denied())
            };
        }
        Err(from_fs(FsError::Delay))
    }
}
