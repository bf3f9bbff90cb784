//! The mode, owner and group of an object's file, which are the same however the object is written.
//!
//! A new file has mode 0644 and belongs to the account's user; in a setgid directory it has that directory's group. If
//! it replaces a file that the user could have overwritten in place, it keeps that file's permission bits, owner and
//! group. If it replaces any other, it is a new file, but with no permission bit that the old one lacked.

use crate::error::{from_fs, from_staged};
use crate::files::{FILE_MODE, Files, Held};
use crate::head::Head;
use crate::object::Object;
use s3s::S3Result;
use types::{Attr, Cred, FileId, FsError, Mode, SetAttr};
use vfs::{FsResult, GetAttr, PutSource, SetAttrOf, Vfs};

/// A file that is ready to get its name.
pub(crate) struct Prepared<V: Vfs> {
    pub(crate) source: PutSource,
    /// The file belongs to another user, so only the superuser can give it its name.
    pub(crate) needs_root: bool,
    /// Keeps a file alive that was staged here.
    _staged: Option<Held<V>>,
}

async fn attributes<V: Vfs>(files: &Files<V>, file: FileId) -> FsResult<Attr> {
    Ok(files.vfs.getattr(&files.ctx, GetAttr { file }).await?.attr)
}

impl<V: Vfs> Head<V> {
    /// Gives `source` its mode, owner and group for a name in `dir`. `None`: `dir` was removed meanwhile.
    pub(crate) async fn prepare_file(
        &self,
        files: &Files<V>,
        dir: FileId,
        source: &PutSource,
        replaced: Option<&Object>,
    ) -> S3Result<Option<Prepared<V>>> {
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
        let (mode, (uid, gid)) = match replaced.map(|object| &object.attr) {
            Some(old) if files.may_modify(old).await? => (Mode(old.mode.0 & 0o777), (old.uid, old.gid)),
            // The old group's bits are not for the new group.
            Some(old) => {
                (Mode(0o600 | if old.mode.0 & 0o004 != 0 { old.mode.0 & 0o044 } else { 0 }), default_owner)
            }
            None => (FILE_MODE, default_owner),
        };
        let (file, staged) = match source {
            PutSource::Staged(file) => (*file, None),
            PutSource::Content { data, .. } if (uid, gid) == default_owner => {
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
        if (now.mode, now.uid, now.gid) != (mode, uid, gid) {
            let set = SetAttr { mode: Some(mode), uid: Some(uid), gid: Some(gid), ..SetAttr::default() };
            root.vfs
                .setattr(&root.ctx, SetAttrOf { file, open: None, set, if_ctime: None })
                .await
                .map_err(from_staged)?;
        }
        let needs_root = uid != user.uid && user.uid != 0;
        Ok(Some(Prepared { source: PutSource::Staged(file), needs_root, _staged: staged }))
    }
}
