//! The mode, owner and group of an object's file, which are the same however the object is written.
//!
//! A new file has mode 0644 and belongs to the account's user; in a setgid directory it has that directory's group. If
//! it replaces a file that the user could have overwritten in place, it keeps that file's permission bits, owner and
//! group. If it replaces any other, it is a new file, but with no permission bit that the old one lacked.
//!
//! A new file inherits its directory's ACL, and a file that keeps its owner keeps its ACL. The read-only attribute, and an
//! ACL that was set through SMB or NFS and does not let the user write, protect a file from being replaced.

use crate::error::{access_denied, from_fs, from_staged};
use crate::files::{FILE_MODE, Files, Held};
use crate::head::Head;
use crate::object::Object;
use s3s::S3Result;
use types::{Acl, AclChange, Attr, Cred, FileId, FileKind, Flags, FsError, Mode, SetAttr, right};
use vfs::{FsResult, GetAttr, PutSource, SetAttrOf};

/// A file that is ready to get its name.
pub(crate) struct Prepared {
    pub(crate) source: PutSource,
    /// The file belongs to another user, so only the superuser can give it its name.
    pub(crate) needs_root: bool,
    /// Keeps a file alive that was staged here.
    _staged: Option<Held>,
}

async fn attributes(files: &Files, file: FileId) -> FsResult<Attr> {
    Ok(files.vfs.getattr(&files.ctx, GetAttr { file }).await?.attr)
}

/// The ACL and mode of a new file in `dir`.
fn inherited(dir: &Attr, (uid, gid): (u32, u32), mode: Mode) -> AclChange {
    let file = access::Object { uid, gid, mode, kind: FileKind::File, flags: Flags(0), acl: None };
    let asked = if mode.0 & 0o077 == 0 { mode } else { Mode(0o666) };
    let inherited = dir.acl.as_ref().and_then(|acl| access::inherit_permissions(acl, &file, asked));
    inherited.unwrap_or(AclChange { acl: None, mode })
}

/// Before cluster version 7, a file without execute bits cannot keep the right to execute it.
fn without_execute(set: &SetAttr) -> Option<SetAttr> {
    let mut acl = set.new_acl().filter(|acl| acl.control & Acl::NO_EXECUTE_BITS != 0)?.clone();
    acl.control &= !Acl::NO_EXECUTE_BITS;
    acl.entries.iter_mut().filter(|ace| ace.allow).for_each(|ace| ace.mask &= !right::EXECUTE);
    Some(SetAttr { acl: Some(AclChange { acl: Some(acl.into()), mode: set.mode? }), ..set.clone() })
}

fn is_write_protected(user: &Cred, old: &Attr) -> bool {
    let object = access::Object::from(old);
    (object.unmasked_acl().is_some() || old.flags.has(Flags::READ_ONLY))
        && access::rights(user, &object) & right::WRITE_DATA == 0
}

impl Head {
    /// Gives `source` its mode, owner and group for a name in `dir`. `None`: `dir` was removed meanwhile.
    pub(crate) async fn prepare_file(
        &self,
        files: &Files,
        dir: FileId,
        source: &PutSource,
        replaced: Option<&Object>,
    ) -> S3Result<Option<Prepared>> {
        if replaced.is_none() && matches!(source, PutSource::Content { .. }) {
            return Ok(Some(Prepared { source: source.clone(), needs_root: false, _staged: None }));
        }
        let (root, user) = (self.files(Cred::root()), &files.ctx.cred);
        let dir = match attributes(&root, dir).await {
            Ok(attr) => attr,
            Err(FsError::Stale) => return Ok(None),
            Err(error) => return Err(from_fs(error)),
        };
        let default_owner = (user.uid, if dir.mode.0 & 0o2000 != 0 { dir.gid } else { user.gid });
        let (AclChange { acl, mode }, (uid, gid)) = match replaced.map(|object| &object.attr) {
            Some(old) if is_write_protected(user, old) => return Err(access_denied()),
            Some(old) if files.may_modify(old).await? => {
                (AclChange { acl: old.acl.clone(), mode: Mode(old.mode.0 & 0o777) }, (old.uid, old.gid))
            }
            // The old group's bits are not for the new group.
            Some(old) => {
                let is_public = old.mode.0 & 0o004 != 0 && old.acl.is_none() && dir.acl.is_none();
                let mode = Mode(0o600 | if is_public { old.mode.0 & 0o044 } else { 0 });
                (inherited(&dir, default_owner, mode), default_owner)
            }
            None => (inherited(&dir, default_owner, FILE_MODE), default_owner),
        };
        let is_plain = acl.is_none() && dir.acl.is_none();
        let (file, staged) = match source {
            PutSource::Staged(file) => (*file, None),
            PutSource::Content { data, .. } if (uid, gid) == default_owner && is_plain => {
                let source = PutSource::Content { data: data.clone(), mode };
                return Ok(Some(Prepared { source, needs_root: false, _staged: None }));
            }
            PutSource::Content { data, .. } => {
                let staged = files.stage(dir.file, FILE_MODE).await.map_err(from_fs)?;
                if !data.is_empty() {
                    crate::body::write(files, &staged, 0, data.clone()).await?;
                    files.commit(&staged).await?;
                }
                (staged.file, Some(staged))
            }
        };
        let now = attributes(&root, file).await.map_err(from_staged)?;
        if (now.mode, now.uid, now.gid, now.project) != (mode, uid, gid, dir.project) || now.acl != acl {
            // A change of owner drops a foreign owner from the ACL, so an ACL is always set again.
            let acl = (acl.is_some() || now.acl.is_some()).then_some(AclChange { acl, mode });
            let project = Some(dir.project).filter(|project| *project != now.project);
            let set = SetAttr {
                mode: Some(mode),
                uid: Some(uid),
                gid: Some(gid),
                acl,
                project,
                ..SetAttr::default()
            };
            let change = |set| SetAttrOf { file, open: None, set, if_ctime: None };
            let older = without_execute(&set);
            match (root.vfs.setattr(&root.ctx, change(set)).await, older) {
                (Err(FsError::NotSupported), Some(older)) => root.vfs.setattr(&root.ctx, change(older)).await,
                (result, _) => result,
            }
            .map_err(from_staged)?;
        }
        let needs_root = uid != user.uid && user.uid != 0;
        Ok(Some(Prepared { source: PutSource::Staged(file), needs_root, _staged: staged }))
    }
}
