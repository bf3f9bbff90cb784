//! Follows symbolic links, on the shares that do.
//!
//! A target is walked like a client's path, with the user's rights and the share's veto patterns, but by exact names.
//! An absolute target depends on where a client has mounted the filesystem, so it leads nowhere.

use super::{Walk, find};
use crate::attrs::getattr;
use crate::call::Call;
use crate::config::PATH_DEPTH_MAX;
use crate::status::status;
use smb_wire::{SmbResult, Status};
use types::{Attr, Cred, FileId, FileKind, Name};
use vfs::{Ctx, LookupParent, ReadLink};

/// Components of all targets in one path. This also ends loops.
const LINK_STEPS_MAX: usize = 256;
const NOWHERE: Status = Status::OBJECT_PATH_NOT_FOUND;

impl Walk {
    /// Follows a link in the current directory. Ends in the directory of the target, and returns its entry; `None` if
    /// the target is the directory in which the walk ends.
    pub(super) async fn follow(
        &mut self,
        call: &Call<'_>,
        name: &Name,
        link: FileId,
    ) -> SmbResult<Option<(Name, Attr)>> {
        let mut remaining = self.read_target(call, link).await?;
        while let Some(component) = remaining.pop() {
            match component.as_slice() {
                b"" | b"." => {}
                b".." => {
                    // Any lookup checks the right to search the directory that is left.
                    find(call, &self.entry(name.clone())).await?;
                    let (left, _) = self.below.pop().ok_or(NOWHERE)?;
                    if left.fs != self.dir().fs {
                        return Err(NOWHERE);
                    }
                }
                bytes => {
                    let wanted = self.entry(Name::new(bytes.to_vec()).map_err(|_| NOWHERE)?);
                    let found = find(call, &wanted).await?.filter(|(found, _)| found.name == wanted.name);
                    let (_, attr) = found.ok_or(NOWHERE)?;
                    if attr.kind == FileKind::Symlink {
                        remaining.extend(self.read_target(call, attr.file).await?);
                    } else if remaining.is_empty() {
                        return Ok(Some((wanted.name, attr)));
                    } else {
                        self.enter(wanted.name, &attr)?;
                    }
                }
            }
        }
        Ok(None)
    }

    /// The components of a link's target, last first.
    async fn read_target(&mut self, call: &Call<'_>, file: FileId) -> SmbResult<Vec<Vec<u8>>> {
        let target = call.vfs.readlink(call.ctx, ReadLink { file }).await.map_err(status)?.target;
        let components: Vec<Vec<u8>> = target.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec).collect();
        self.link_steps += components.len();
        if target.starts_with(b"/") || self.link_steps > LINK_STEPS_MAX {
            Err(NOWHERE)
        } else {
            Ok(components)
        }
    }
}

/// The attributes that a listing of `dir` shows for a link: those of its target, if the user can follow it.
pub(crate) async fn shown_in_listing(
    call: &Call<'_>,
    dir: FileId,
    name: &Name,
    link: FileId,
) -> SmbResult<Option<Attr>> {
    match target_attributes(call, dir, name, link).await {
        Err(NOWHERE | Status::ACCESS_DENIED | Status::FILE_DELETED) => Ok(None),
        result => result.map(Some),
    }
}

async fn target_attributes(call: &Call<'_>, dir: FileId, name: &Name, link: FileId) -> SmbResult<Attr> {
    // The directory may have been moved since it was opened, so its ancestors are read again. Their names do not matter.
    let (root, ctx, mut walk) = (call.tree.disk()?.root, Ctx::new(Cred::root()), Walk::new(dir));
    while walk.root != root && !walk.root.is_version_of(root) {
        let dir = walk.root;
        walk.root = call.vfs.lookup_parent(&ctx, LookupParent { dir }).await.map_err(status)?.attr.file;
        if walk.root == dir || walk.below.len() >= PATH_DEPTH_MAX {
            return Err(NOWHERE);
        }
        walk.below.insert(0, (dir, name.clone()));
    }
    match walk.follow(call, name, link).await? {
        Some((_, attr)) => Ok(attr),
        None => getattr(call, walk.dir()).await,
    }
}
