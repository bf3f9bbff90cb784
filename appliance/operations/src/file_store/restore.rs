//! Restores a tree from a snapshot by merging it into the live files.
//!
//! Nothing is deleted, and a directory that exists keeps its attributes. Each file appears whole or not at all, so
//! a restore that was interrupted can be repeated.

use super::compare::is_intact_copy;
use super::source::{Source, new_case_variant};
use super::transfer::{FileDownload, FileUpload, copy_streams, copy_xattrs, permissions_like};
use super::{files_of, owned_like};
use crate::restore_checks::{NAMESAKE, may_expose};
use admin::{ControlError, ErrorKind, RestoredFiles};
use heads::Heads;
use heads::file_path::{FilePath, root};
use heads::tree_walk::TreeWalk;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Attr, FileId, FileKind, FlagChange, Flags, FsError, Mode, Name, SetAttr, SetTime};
use vfs::{FsResult, GetAttr, Link, Mkdir, Mknod, NodeKind, ReadLink, SetAttrOf, Symlink, Vfs};

/// How many kept paths, and how many errors, a report lists.
const LISTED_MAX: usize = 100;
/// How many copies can wait for their other names. Further hard links become separate files.
const LINK_TARGETS_MAX: usize = 100_000;

/// A directory that the restore has created. Its times and protecting flags are set after its contents.
struct NewDirectory {
    depth: usize,
    path: FilePath,
    file: FileId,
    source: Attr,
}

struct TreeRestore {
    heads: Arc<Heads>,
    vfs: Arc<dyn Vfs>,
    replace: bool,
    /// The new directories above the current entry, outermost first.
    unfinished: Vec<NewDirectory>,
    /// For a snapshot's file with more names: its copy, and the [`Attr::change`] that the restore left it with.
    link_targets: BTreeMap<FileId, (FileId, u64)>,
    report: RestoredFiles,
}

/// Restores `from` as `to`. Only a failure of `to` itself is an error; the report has the failures below it.
pub(super) async fn run(
    heads: Arc<Heads>,
    from: FilePath,
    to: FilePath,
    replace: bool,
) -> Result<RestoredFiles, ControlError> {
    let vfs = files_of(&heads);
    let origin = Source::find(&*vfs, &from).await?;
    let source = &origin.attr;
    // A live source could contain the destination, and the walk would not end.
    if source.file.fs.snapshot_number().is_none() {
        return Err(from.refusal(ErrorKind::Invalid, "it is not in a snapshot"));
    }
    let mut restore = TreeRestore {
        heads,
        vfs: vfs.clone(),
        replace,
        unfinished: Vec::new(),
        link_targets: BTreeMap::new(),
        report: RestoredFiles::default(),
    };
    let top = if to.names().is_empty() {
        if source.kind != FileKind::Directory {
            return Err(to.error(FsError::IsDirectory));
        }
        Some(to.find(&*vfs).await?)
    } else {
        let (dir, name) = origin.destination(&*vfs, &to).await?;
        let source_dir = origin.dir_if_named(&name);
        restore.entry(&dir, name, &to, source, source_dir, 0).await?
    };
    let Some(top) = top else { return Ok(restore.report) };
    if !top.file.fs.is_live() {
        return Err(to.refusal(ErrorKind::Invalid, "a snapshot cannot be changed"));
    }
    // With each directory of the snapshot: the live path and attributes, its own identity, and the depth of its entries.
    let mut walk = TreeWalk::new(source.file, (to, top, source.file, 1_usize));
    while let Some(((path, dir, source_dir, depth), found)) = walk.next_entry(&*vfs).await {
        restore.finish_directories(depth).await;
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                restore.fail(path.error(error));
                continue;
            }
        };
        let path = path.join(found.name.clone());
        let restored = restore.entry(&dir, found.name, &path, &found.attr, Some(source_dir), depth).await;
        match restored {
            Ok(Some(live)) => walk.enter(found.attr.file, (path, live, found.attr.file, depth + 1)),
            Ok(None) => {}
            Err(error) => restore.fail(error),
        }
    }
    restore.finish_directories(0).await;
    Ok(restore.report)
}

impl TreeRestore {
    /// Restores `source` as the entry `name` of `dir`. Returns the live directory that is to get its contents.
    /// `source_dir` is the directory of `source`, unless the administrator has chosen `name`, and with it who can read
    /// the files.
    async fn entry(
        &mut self,
        dir: &Attr,
        name: Name,
        path: &FilePath,
        source: &Attr,
        source_dir: Option<FileId>,
        depth: usize,
    ) -> Result<Option<Attr>, ControlError> {
        let found = path.lookup(&*self.vfs, dir, &name).await;
        match found {
            Ok(live) if source_dir.is_some() && may_expose(source, &live) => {
                return Err(path.refusal(ErrorKind::Conflict, NAMESAKE));
            }
            Ok(live) => return self.merge(dir, name, path, source, live).await,
            Err(error) if error.kind == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let variant = new_case_variant(&*self.vfs, dir.file, &name, source_dir).await;
        if let Some(variant) = variant.map_err(|error| path.error(error))? {
            self.keep(path.ancestor(path.names().len() - 1).join(variant).to_string());
            return Ok(None);
        }
        let mut directory = None;
        if source.kind == FileKind::File {
            self.copy_file(dir, name, path, source, None).await?;
        } else {
            let made = self.create(dir.file, name, source).await.map_err(|error| path.error(error))?;
            if source.kind == FileKind::Directory {
                let (path, source) = (path.clone(), source.clone());
                self.unfinished.push(NewDirectory { depth, path, file: made.file, source });
                directory = Some(made);
            }
        }
        self.report.restored += 1;
        Ok(directory)
    }

    /// As [`Self::entry`], for a name that exists.
    async fn merge(
        &mut self,
        dir: &Attr,
        name: Name,
        path: &FilePath,
        source: &Attr,
        live: Attr,
    ) -> Result<Option<Attr>, ControlError> {
        if source.kind == FileKind::Directory && live.kind == FileKind::Directory {
            return Ok(Some(live));
        }
        let are_files = source.kind == FileKind::File && live.kind == FileKind::File;
        let is_original = are_files && live.file.ino == source.file.ino;
        // A program can overwrite a file and set its modification time back, but not the version of its content.
        let has_changed = (live.kind, live.size, live.mtime) != (source.kind, source.size, source.mtime)
            || (is_original && live.content != source.content);
        if self.replace && are_files && (has_changed || !is_original) {
            // If the comparison fails, the replacement succeeds or reports the cause.
            if !is_original && is_intact_copy(&self.vfs, source, &live).await == Ok(true) {
                return Ok(None);
            }
            self.copy_file(dir, name, path, source, Some(live)).await?;
            self.report.replaced += 1;
        } else if has_changed {
            self.keep(path.to_string());
        }
        Ok(None)
    }

    /// `path` is only for messages: users may have renamed the directories above since the walk has entered them.
    async fn copy_file(
        &mut self,
        dir: &Attr,
        name: Name,
        path: &FilePath,
        source: &Attr,
        old: Option<Attr>,
    ) -> Result<(), ControlError> {
        if old.is_none() && self.link_to_copy(dir.file, &name, source).await {
            return Ok(());
        }
        let download = FileDownload::of(self.vfs.clone(), path.clone(), source).await?;
        let copy = FileUpload::in_directory(self.heads.clone(), path.clone(), dir, name, old).await?;
        let made = copy.copy(download).await?;
        self.remember_copy(source, &made);
        Ok(())
    }

    /// Gives `name` to an earlier copy of `source`. Returns false if there is no unchanged copy, or if the link is
    /// refused, as it is for an immutable file.
    async fn link_to_copy(&mut self, dir: FileId, name: &Name, source: &Attr) -> bool {
        let Some((file, change)) = self.link_targets.remove(&source.file) else { return false };
        let current = self.vfs.getattr(&root(), GetAttr { file }).await;
        if !current.is_ok_and(|it| it.attr.change == change && it.attr.links > 0) {
            return false;
        }
        let linked = self.vfs.link(&root(), Link { file, dir, name: name.clone() }).await;
        let Ok(linked) = linked else { return false };
        self.remember_copy(source, &linked.attr);
        true
    }

    fn remember_copy(&mut self, source: &Attr, copy: &Attr) {
        if copy.links < source.links && self.link_targets.len() < LINK_TARGETS_MAX {
            self.link_targets.insert(source.file, (copy.file, copy.change));
        }
    }

    /// Creates anything but a regular file. A directory has its ACL before it has contents.
    async fn create(&self, dir: FileId, name: Name, source: &Attr) -> FsResult<Attr> {
        let (vfs, ctx) = (&self.vfs, root());
        let node = match source.kind {
            FileKind::Fifo => Some(NodeKind::Fifo),
            FileKind::Socket => Some(NodeKind::Socket),
            FileKind::CharDevice => Some(NodeKind::CharDevice(source.device)),
            FileKind::BlockDevice => Some(NodeKind::BlockDevice(source.device)),
            FileKind::Directory => None,
            FileKind::Symlink => {
                let target = vfs.readlink(&ctx, ReadLink { file: source.file }).await?.target;
                let set = owned_like(source);
                let link = vfs.symlink(&ctx, Symlink { dir, name, target, set }).await?.attr;
                self.set(link.file, with_times(source, SetAttr::default())).await?;
                return Ok(link);
            }
            FileKind::File => return Err(FsError::WrongKind),
        };
        // A repeated restore leaves the permissions of what exists, so they are given at once.
        let set = permissions_like(source, source.mode, source);
        let made = match node {
            Some(kind) => vfs.mknod(&ctx, Mknod { dir, name, kind, mode: Mode(0o600), set }).await?.attr,
            None => vfs.mkdir(&ctx, Mkdir { dir, name, mode: Mode(0o700), set }).await?.attr,
        };
        // This also removes an inherited ACL.
        self.set(made.file, with_times(source, permissions_like(source, source.mode, &made))).await?;
        copy_xattrs(vfs, source.file, made.file, b"").await?;
        if source.kind == FileKind::Directory {
            copy_streams(vfs, source.file, made.file).await?;
        }
        Ok(made)
    }

    /// Finishes the new directories at `depth` and below, whose contents are complete.
    async fn finish_directories(&mut self, depth: usize) {
        while let Some(NewDirectory { path, file, source, .. }) =
            self.unfinished.pop_if(|it| it.depth >= depth)
        {
            // A cluster at version 1 has no flags, and refuses to set them.
            let change = FlagChange { mask: Flags::SETTABLE, values: source.flags };
            let flags = source.flags.has(Flags::SETTABLE).then_some(change);
            let set = self.set(file, with_times(&source, SetAttr { flags, ..SetAttr::default() })).await;
            if let Err(error) = set {
                self.fail(
                    path.refusal(ErrorKind::Failed, format!("its times and flags are not set: {error}")),
                );
            }
        }
    }

    async fn set(&self, file: FileId, set: SetAttr) -> FsResult<()> {
        self.vfs.setattr(&root(), SetAttrOf { file, open: None, set, if_ctime: None }).await.map(drop)
    }

    fn keep(&mut self, path: String) {
        self.report.kept += 1;
        if self.report.kept_paths.len() < LISTED_MAX {
            self.report.kept_paths.push(path);
        }
    }

    fn fail(&mut self, error: ControlError) {
        self.report.failed += 1;
        if self.report.errors.len() < LISTED_MAX {
            self.report.errors.push(error.message);
        }
    }
}

fn with_times(source: &Attr, set: SetAttr) -> SetAttr {
    let (atime, mtime) = (Some(SetTime::At(source.atime)), Some(SetTime::At(source.mtime)));
    SetAttr { atime, mtime, btime: Some(source.btime), ..set }
}
