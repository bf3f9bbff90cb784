//! The checks of a destination that all restores of files share, from a snapshot and from the recycle bin.
//!
//! Users can take a free name between a deletion and the restore. A *namesake* of a restricted directory must not
//! receive its files, and a name must not return beside a *case variant*, which SMB clients take for the same name.

use heads::file_path::root;
use types::{Attr, FileId, FileKind, FsError, Name, SNAPSHOTS_NAME};
use vfs::{FsResult, Lookup, LookupFolded, LookupFoldedReply, Vfs};

/// The text of [`Obstacle::Namesake`], after the directory's path.
pub(crate) const NAMESAKE: &str = "another directory with other permissions has taken its name; \
                                   rename that directory, or restore to a path outside it";

/// Why an entry cannot return to a path.
pub(crate) enum Obstacle {
    /// An ancestor [may expose](may_expose) the entry. The entry's parent is one level up.
    Namesake { levels_up: usize },
    /// The parent has this name, which differs from the entry's only in case.
    CaseVariant(Name),
    /// A request has failed.
    Failed(FsError),
}

impl From<FsError> for Obstacle {
    fn from(error: FsError) -> Obstacle {
        Obstacle::Failed(error)
    }
}

/// The text of [`Obstacle::CaseVariant`], after the destination's path.
pub(crate) fn case_variant_text(variant: &Name) -> String {
    let variant = String::from_utf8_lossy(variant.as_bytes());
    format!("{variant} exists, and differs only in case; rename it, or restore under another name")
}

/// Finds the parent of a restored entry, by following `names` from the directory `top`. `former` has the entry's
/// old ancestors, for as many of the first names as the old and the new path share.
pub(crate) async fn find_parent(
    vfs: &dyn Vfs,
    top: Attr,
    names: &[Name],
    former: &[Attr],
) -> Result<Attr, Obstacle> {
    let mut dir = top;
    for (depth, name) in names.iter().enumerate() {
        dir = vfs.lookup(&root(), Lookup { dir: dir.file, name: name.clone() }).await?.attr;
        if dir.kind != FileKind::Directory {
            return Err(FsError::NotDirectory.into());
        }
        if former.get(depth).is_some_and(|former| may_expose(former, &dir)) {
            return Err(Obstacle::Namesake { levels_up: names.len() - depth });
        }
    }
    Ok(dir)
}

/// Whether `live` has taken the name of the restricted directory `former`, and may admit other users. Files often
/// have no protection but their directory's.
pub(crate) fn may_expose(former: &Attr, live: &Attr) -> bool {
    let is_public = former.acl.is_none() && former.mode.0 & 0o555 == 0o555;
    [former.kind, live.kind] == [FileKind::Directory; 2]
        && !is_public
        && live.file.ino != former.file.ino
        && (live.uid, live.gid, live.mode, &live.acl) != (former.uid, former.gid, former.mode, &former.acl)
}

/// An entry of `dir` whose name differs from `name` only in case. `None` if `name` itself exists.
pub(crate) async fn case_variant(
    vfs: &dyn Vfs,
    dir: FileId,
    name: &Name,
) -> FsResult<Option<LookupFoldedReply>> {
    match vfs.lookup_folded(&root(), LookupFolded { dir, name: name.clone() }).await {
        Ok(found) if found.name != *name && found.name.as_bytes() != SNAPSHOTS_NAME.as_bytes() => {
            Ok(Some(found))
        }
        Ok(_) | Err(FsError::NotFound | FsError::NotSupported) => Ok(None),
        Err(error) => Err(error),
    }
}
