//! Resolves a client's path inside its share.
//!
//! A path cannot leave the share: it is walked down from the share's root one stored name at a time, `..` is
//! no name, and symbolic links are never followed. Only the step into a snapshot needs a check.

use crate::call::Call;
use crate::config::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use crate::names;
use crate::status::status;
use smb_wire::{SmbResult, Status};
use types::{Attr, Cred, FileId, FileKind, FsError, Name};
use vfs::{Ctx, EntryPath, LookupFolded, LookupParent};

/// The path of an entry as clients spell it.
pub(crate) fn spelled(entry: &EntryPath) -> String {
    entry.prefix.clone() + &names::spelled(&entry.name).unwrap_or_default()
}

/// The entry as it is stored, whose name may differ in case, and its inode.
pub(crate) async fn find(call: &Call<'_>, entry: &EntryPath) -> SmbResult<Option<(EntryPath, Attr)>> {
    let lookup = |name| call.vfs.lookup_folded(call.ctx, LookupFolded { dir: entry.dir, name });
    let mut found = lookup(entry.name.clone()).await;
    if let (Err(FsError::NotFound), Some(plain)) = (&found, names::with_plain_end(&entry.name)) {
        found = lookup(plain).await;
    }
    let found = match found {
        Ok(found) => found,
        Err(FsError::NotFound) => return Ok(None),
        Err(FsError::Stale) => return Err(Status::OBJECT_PATH_NOT_FOUND),
        Err(error) => return Err(status(error)),
    };
    if entry.dir.fs.listed().is_some() && !Box::pin(was_in_share(call, found.attr.file)).await? {
        return Ok(None);
    }
    Ok(Some((EntryPath { name: found.name, ..entry.clone() }, found.attr)))
}

/// Whether a directory of a snapshot was in the share then. It may have been moved in since.
async fn was_in_share(call: &Call<'_>, mut dir: FileId) -> SmbResult<bool> {
    let (root, ctx) = (call.tree.disk()?.root, Ctx::new(Cred::root()));
    while !dir.is_version_of(root) {
        let parent = call.vfs.lookup_parent(&ctx, LookupParent { dir }).await.map_err(status)?.attr.file;
        if parent == dir {
            return Ok(false);
        }
        dir = parent;
    }
    Ok(true)
}

/// Walks to the directory of the last component, which need not exist. `None` is the root of the share. The
/// entry's prefix is empty or ends in a backslash.
pub(crate) async fn resolve(call: &Call<'_>, path: &str) -> SmbResult<Option<EntryPath>> {
    resolve_from(call, call.tree.disk()?.root, path).await
}

/// Like [`resolve`], from the share's root in a snapshot or the live one.
pub(crate) async fn resolve_from(call: &Call<'_>, root: FileId, path: &str) -> SmbResult<Option<EntryPath>> {
    let mut entry: Option<EntryPath> = None;
    for name in components(path)? {
        entry = Some(match entry {
            None => EntryPath { ancestors: Vec::new(), prefix: String::new(), dir: root, name },
            Some(parent) => {
                let found = find(call, &parent).await?;
                if found.as_ref().is_some_and(|(_, attr)| attr.kind == FileKind::Symlink)
                    && root == call.tree.disk()?.root
                {
                    return Err(Status::STOPPED_ON_SYMLINK);
                }
                let found = found.filter(|(_, attr)| attr.kind == FileKind::Directory);
                let (parent, attr) = found.ok_or(Status::OBJECT_PATH_NOT_FOUND)?;
                let prefix = spelled(&parent) + "\\";
                let mut ancestors = parent.ancestors;
                ancestors.push(parent.dir);
                EntryPath { ancestors, prefix, dir: attr.file, name }
            }
        });
    }
    Ok(entry)
}

fn components(path: &str) -> SmbResult<Vec<Name>> {
    if path.len() > PATH_BYTES_MAX || path.split('\\').count() > PATH_DEPTH_MAX {
        return Err(Status::OBJECT_NAME_INVALID);
    }
    if path.starts_with('\\') {
        return Err(Status::INVALID_PARAMETER);
    }
    // The unnamed stream is the file itself.
    let path = match path.rsplit_once("::") {
        Some((file, stream)) if stream.eq_ignore_ascii_case("$DATA") => file,
        _ => path,
    };
    path.split_terminator('\\').map(names::stored).collect()
}
