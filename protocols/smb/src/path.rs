//! Resolves a client's path inside its share.
//!
//! A path cannot leave the share: it is walked down from the share's root one stored name at a time, `..` is
//! no name, and symbolic links are never followed.

use crate::call::Call;
use crate::config::{PATH_BYTES_MAX, PATH_DEPTH_MAX};
use crate::names;
use crate::status::status;
use smb_wire::{SmbResult, Status};
use types::{Attr, FileId, FileKind, FsError, Name};
use vfs::{LookupFolded, Vfs};

/// A directory entry, which need not exist, and the way to it.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The directories above `dir`, from the root of the share down.
    ancestors: Vec<FileId>,
    /// The path of `dir` as clients spell it: empty, or ending in a backslash.
    prefix: String,
    pub(crate) dir: FileId,
    pub(crate) name: Name,
}

impl Entry {
    pub(crate) fn path(&self) -> String {
        self.prefix.clone() + &names::spelled(&self.name).unwrap_or_default()
    }

    pub(crate) fn is_below(&self, dir: FileId) -> bool {
        self.dir == dir || self.ancestors.contains(&dir)
    }

    pub(crate) fn is_same(&self, other: &Entry) -> bool {
        self.dir == other.dir && self.name == other.name
    }

    /// The entry as it is stored, whose name may differ in case, and its inode.
    pub(crate) async fn find<V: Vfs>(&self, call: &Call<'_, V>) -> SmbResult<Option<(Entry, Attr)>> {
        match call.vfs.lookup_folded(call.ctx, LookupFolded { dir: self.dir, name: self.name.clone() }).await
        {
            Ok(found) => Ok(Some((Entry { name: found.name, ..self.clone() }, found.attr))),
            Err(FsError::NotFound) => Ok(None),
            Err(FsError::Stale) => Err(Status::OBJECT_PATH_NOT_FOUND),
            Err(error) => Err(status(error)),
        }
    }
}

/// Walks to the directory of the last component. `None` is the root of the share.
pub(crate) async fn resolve<V: Vfs>(call: &Call<'_, V>, path: &str) -> SmbResult<Option<Entry>> {
    let mut entry: Option<Entry> = None;
    for name in components(path)? {
        entry = Some(match entry {
            None => Entry { ancestors: Vec::new(), prefix: String::new(), dir: call.tree.disk()?.root, name },
            Some(parent) => {
                let found = parent.find(call).await?.filter(|(_, attr)| attr.kind == FileKind::Directory);
                let (parent, attr) = found.ok_or(Status::OBJECT_PATH_NOT_FOUND)?;
                let prefix = parent.path() + "\\";
                let mut ancestors = parent.ancestors;
                ancestors.push(parent.dir);
                Entry { ancestors, prefix, dir: attr.file, name }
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
