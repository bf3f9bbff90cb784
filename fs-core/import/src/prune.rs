//! Deletes at the target: an import's partial copies, and with `--delete` its copies of entries that the source has lost.

use crate::file::{TEMPORARY_PREFIX, is_temporary};
use crate::origin::UNKNOWN_VOLUME;
use crate::pass::{Directory, Pass, printable, retried};
use crate::{Error, Result};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use types::{Attr, FileId, FileKind, FsError, Name, SetAttr};
use vfs::{Rename, RenameHow};

const OTHER_VOLUME: &str = "not deleted: it came from another volume, directory or account than the source has now; \
    mount the source again, or delete the copy yourself";
const NO_IDENTITY: &str = "not deleted: it came from a volume that has neither a UUID nor a creation time, \
    so the source may be another volume now; delete the copy yourself";
const HIDDEN: &str = "not deleted: the source still has it, but leaves it out of its listing";

/// The file system and inode numbers of the entries that a directory of the source lists.
pub(crate) type ListedInodes = BTreeSet<(u64, u64)>;

impl Pass {
    /// Removes what may be removed of an entry that the source lacks, and below it. Returns whether it is gone.
    pub(crate) async fn prune(
        &self,
        top: &Directory,
        top_name: &Name,
        listed: &ListedInodes,
    ) -> Result<bool> {
        let top_path = top.path_of(top_name.as_bytes());
        let mut stack = vec![(top.attr.file, top_name.clone(), top_path, Vec::<u8>::new(), false)];
        while let Some((dir, name, path, mut below, is_emptied)) = stack.pop() {
            let Some(attr) = self.target.lookup(dir, &name).await? else { continue };
            let (origin, is_directory) = (self.origin(attr.file).await?, attr.kind == FileKind::Directory);
            let own = origin.as_ref().filter(|origin| origin.import == top.import);
            let volume = own.and_then(|origin| origin.volume(&path, &attr));
            if !is_directory && is_temporary(&name) && volume.is_none() && (own.is_some() || origin.is_none())
            {
                self.discard(dir, &name, &attr).await?;
                // A copy that has failed in this pass was in nobody's way before.
                self.has_freed
                    .fetch_or(dir != top.attr.file || self.extra_names.contains(&path), Ordering::SeqCst);
                continue;
            }
            // If the source does not show mount points, each of its directories counts as a volume.
            let is_comparable = dir == top.attr.file || top.stat.is_mount_root.is_some();
            if self.may_delete() && volume == Some(UNKNOWN_VOLUME) {
                self.progress.add_problem(&path, NO_IDENTITY);
            } else if self.may_delete() && is_comparable && volume.is_some_and(|volume| volume != top.volume)
            {
                self.progress.add_problem(&path, OTHER_VOLUME);
            } else if is_directory && !is_emptied {
                if self.may_delete() {
                    self.check_not_source(attr.file).await?;
                }
                // A directory without a record can hold only the partial copies of an older release.
                if origin.is_none() && !self.lacks_space() {
                    continue;
                }
                stack.push((dir, name, path.clone(), below.clone(), true));
                // Without a volume of its own to compare, a directory vouches for nothing below it.
                let deletes = self.may_delete() && (volume.is_some() || top.stat.is_mount_root.is_some());
                for (name, child) in self.target.list(attr.file).await? {
                    let is_searched = child.kind == FileKind::Directory && !self.may_delete();
                    if (deletes || is_searched || is_temporary(&name)) && !self.is_excluded(name.as_bytes()) {
                        let path = format!("{path}/{}", printable(name.as_bytes()));
                        let below = [below.as_slice(), b"/".as_slice(), name.as_bytes()].concat();
                        stack.push((attr.file, name, path, below, false));
                    }
                }
            } else if self.may_delete() && volume.is_some() {
                below.extend(is_directory.then_some(b'/'));
                if let Some(reason) = self.reason_to_keep(top, top_name, &below, listed).await? {
                    self.progress.add_problem(&path, &reason);
                    continue;
                }
                match self.target.remove(dir, &name, attr.kind).await {
                    Err(Error::Target(FsError::NotEmpty)) => continue,
                    removed => removed?,
                }
                self.has_freed.store(true, Ordering::SeqCst);
                self.progress.counts.lock().deleted += 1;
                // After the removal, so that a pass that ends in between leaves no copy without an owner.
                if !is_directory {
                    retried!(self, self.disown(attr.file, &path))?;
                }
            }
        }
        Ok(self.target.lookup(top.attr.file, top_name).await?.is_none())
    }

    /// Asks the source for a path, since a listing may hide entries. Returns `None` if the path is known to be gone.
    async fn reason_to_keep(
        &self,
        top: &Directory,
        name: &Name,
        below: &[u8],
        listed: &ListedInodes,
    ) -> Result<Option<String>> {
        let stat = match self.source.find(&top.entry, name, below).await {
            Ok(Some(stat)) => stat,
            Ok(None) => return Ok(None),
            Err(error @ (Error::Refused(_) | Error::Vanished)) => {
                return Ok(Some(format!(
                    "not deleted: the source does not confirm that it is gone: {error}"
                )));
            }
            Err(error) => return Err(error),
        };
        let was_directory = !below.is_empty();
        let is_replaced = was_directory != (stat.kind == FileKind::Directory);
        // A source that ignores case still finds the old name of an entry that it lists in a new spelling.
        let is_renamed = listed.contains(&(stat.filesystem, stat.number));
        Ok(if is_replaced || is_renamed { None } else { Some(HIDDEN.to_owned()) })
    }

    /// Removes this import's partial copies below the excluded directories in `top`, which the walks do not enter.
    pub(crate) async fn prune_excluded(&self, top: &Directory) -> Result<()> {
        let mut stack: Vec<(FileId, String)> = Vec::new();
        for (name, attr) in self.target.list(top.attr.file).await? {
            if attr.kind == FileKind::Directory && self.is_excluded(name.as_bytes()) {
                stack.push((attr.file, top.path_of(name.as_bytes())));
            }
        }
        while let Some((dir, path)) = stack.pop() {
            if self.origin(dir).await?.is_none() {
                continue;
            }
            for (name, attr) in self.target.list(dir).await? {
                let path = format!("{path}/{}", printable(name.as_bytes()));
                if attr.kind == FileKind::Directory {
                    stack.push((attr.file, path));
                } else if is_temporary(&name)
                    && let Some(origin) = self.origin(attr.file).await?
                    && origin.import == top.import
                    && origin.volume(&path, &attr).is_none()
                {
                    self.discard(dir, &name, &attr).await?;
                    self.has_freed.store(true, Ordering::SeqCst);
                }
            }
        }
        Ok(())
    }

    /// Removes a partial copy. It is emptied first, so that its data do not go to the recycle bin.
    pub(crate) async fn discard(&self, dir: FileId, name: &Name, attr: &Attr) -> Result<()> {
        if attr.kind != FileKind::File || attr.links != 1 {
            return self.target.remove(dir, name, FileKind::File).await;
        }
        // A concurrent pass may still be building the file. Under another name, that pass cannot publish it emptied,
        // and its checkpoint is void.
        let spare =
            Name::new(format!("{TEMPORARY_PREFIX}{:032x}", attr.file.ino.0)).map_err(Error::refused)?;
        let (from_name, to_name, how) = (name.clone(), spare.clone(), RenameHow::Replace);
        let rename = Rename { from_dir: dir, from_name, to_dir: dir, to_name, how };
        if self.target.vfs.rename(&self.target.ctx, rename).await.is_err() {
            return self.target.remove(dir, name, FileKind::File).await;
        }
        if let Some(moved) = self.target.lookup(dir, &spare).await?
            && moved.file == attr.file
            && moved.links == 1
        {
            self.target.set(moved.file, SetAttr { size: Some(0), ..SetAttr::default() }).await?;
        }
        self.target.remove(dir, &spare, FileKind::File).await
    }
}
