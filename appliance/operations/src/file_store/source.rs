//! The source of a copy or restore, with the ancestors that it has in its snapshot, and the way to its destination.

use crate::restore_checks::{self, NAMESAKE, Obstacle, case_variant_text};
use admin::{ControlError, ErrorKind};
use heads::file_path::{FilePath, root};
use types::{Attr, FileId, FsError, Name};
use vfs::{FsResult, Lookup, Vfs};

pub(super) struct Source {
    pub(super) attr: Attr,
    /// The root of its live filesystem.
    root: FileId,
    /// The directories of its original path, without the root. Empty for a live file.
    ancestors: Vec<(Name, Attr)>,
    /// Its directory in the snapshot, and its name there.
    entry: Option<(FileId, Name)>,
}

impl Source {
    pub(super) async fn find(vfs: &dyn Vfs, path: &FilePath) -> Result<Source, ControlError> {
        let mut attr = path.ancestor(0).find(vfs).await?;
        let (root, mut ancestors, mut entry) = (attr.file, Vec::new(), None);
        for name in path.names() {
            let found = path.lookup(vfs, &attr, name).await?;
            // `.snapshots` and the snapshot's name are not in the original path.
            if attr.file.fs.listed().is_none() && found.file.fs.listed().is_none() {
                ancestors.push((name.clone(), found.clone()));
            }
            entry = Some((attr.file, name.clone()));
            attr = found;
        }
        if attr.file.fs.is_live() {
            return Ok(Source { attr, root, ancestors: Vec::new(), entry: None });
        }
        ancestors.pop_if(|(_, last)| last.file == attr.file);
        Ok(Source { attr, root, ancestors, entry })
    }

    /// Its directory in the snapshot, if `name` is its name there. Any other name is the administrator's choice.
    pub(super) fn dir_if_named(&self, name: &Name) -> Option<FileId> {
        self.entry.as_ref().filter(|(_, own)| own == name).map(|(dir, _)| *dir)
    }

    /// The directory of `to`, and the name in it. Refuses a namesake of one of the source's ancestors.
    pub(super) async fn destination(
        &self,
        vfs: &dyn Vfs,
        to: &FilePath,
    ) -> Result<(Attr, Name), ControlError> {
        let Some((name, above)) = to.names().split_last() else { return Err(to.error(FsError::IsDirectory)) };
        let top = to.ancestor(0).find(vfs).await?;
        let former = if top.file == self.root { self.shared_ancestors(above) } else { Vec::new() };
        let dir = restore_checks::find_parent(vfs, top, above, &former).await;
        Ok((dir.map_err(|obstacle| refusal(to, obstacle))?, name.clone()))
    }

    /// The ancestors that have the first of these names.
    fn shared_ancestors(&self, names: &[Name]) -> Vec<Attr> {
        let shared = self.ancestors.iter().zip(names).take_while(|((own, _), name)| own == *name);
        shared.map(|((_, attr), _)| attr.clone()).collect()
    }
}

/// A case variant of `name` in `dir` that the snapshot's directory `source_dir` does not have. Without `source_dir`
/// the administrator has chosen the name, and none counts.
pub(super) async fn new_case_variant(
    vfs: &dyn Vfs,
    dir: FileId,
    name: &Name,
    source_dir: Option<FileId>,
) -> FsResult<Option<Name>> {
    let Some(source_dir) = source_dir else { return Ok(None) };
    let Some(variant) = restore_checks::case_variant(vfs, dir, name).await? else { return Ok(None) };
    match vfs.lookup(&root(), Lookup { dir: source_dir, name: variant.name.clone() }).await {
        Ok(_) => Ok(None),
        Err(FsError::NotFound) => Ok(Some(variant.name)),
        Err(error) => Err(error),
    }
}

/// The error for an obstacle to the destination `to`.
pub(super) fn refusal(to: &FilePath, obstacle: Obstacle) -> ControlError {
    match obstacle {
        Obstacle::Namesake { levels_up } => {
            to.ancestor(to.names().len() - levels_up).refusal(ErrorKind::Conflict, NAMESAKE)
        }
        Obstacle::CaseVariant(variant) => to.refusal(ErrorKind::Conflict, case_variant_text(&variant)),
        Obstacle::Failed(FsError::NotFound | FsError::Stale) => to.refusal(
            ErrorKind::NotFound,
            "its directory does not exist: restore that directory, or restore to another path",
        ),
        Obstacle::Failed(error) => to.error(error),
    }
}
