//! The second walk, which lists what has changed since the first, deletes, and sets the times of directories.

use crate::file::{has_same_content, is_temporary};
use crate::pass::{Directory, Item, Pass, Task, Tasks, retried};
use crate::{Error, Result, digest};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{Attr, FileId, FileKind, Name, SetAttr, SetTime};

const EXTRA_NAMES_MAX: usize = 4_000_000;

/// The digests of the paths that only the target had in the first walk. Only those may be deleted: an entry that has
/// left its directory since then may have moved into one that the second walk has passed.
#[derive(Default)]
pub(crate) struct ExtraNames(Mutex<BTreeSet<u128>>);

impl ExtraNames {
    pub(crate) fn add(&self, dir: &Directory, extra: BTreeMap<Name, Attr>) {
        for name in extra.into_keys() {
            let mut all = self.0.lock();
            if all.len() < EXTRA_NAMES_MAX {
                all.insert(digest(dir.path_of(name.as_bytes()).as_bytes()));
            }
        }
    }

    fn contains(&self, path: &str) -> bool {
        self.0.lock().contains(&digest(path.as_bytes()))
    }
}

impl Pass {
    pub(crate) async fn check_entries(self: &Arc<Self>, dir: Arc<Directory>) -> Result<()> {
        let (items, extra) = self.pair(&dir).await?;
        self.progress.counts.lock().checked += items.len() as u64;
        let mut tasks = Tasks::default();
        for item in items {
            let Some(stat) = item.entry.stat else { continue };
            if stat.kind == FileKind::Directory {
                tasks.start_directory(self, self.clone().check_directory(item)).await?;
            } else if !item.old.as_ref().is_some_and(|old| has_same_content(&stat, old)) {
                let checked = self.check_file(&item).await;
                self.record(&item.path(), checked)?;
            }
        }
        tasks.finish().await?;
        let has_removed = self.remove_extra(&dir, extra).await?;
        if dir.stat.mtime.is_some_and(|mtime| has_removed || mtime != dir.attr.mtime) {
            let set = SetAttr { mtime: dir.stat.mtime.map(SetTime::At), ..SetAttr::default() };
            retried!(self, self.target.set(dir.attr.file, set.clone()))?;
        }
        Ok(())
    }

    /// The sizes and times in a listing of NTFS may be out of date, so this asks the file itself.
    async fn check_file(&self, item: &Item) -> Result<()> {
        let old = item.old.as_ref().ok_or(Error::Changed)?;
        let stat = retried!(self, self.source.stat(&item.entry))?;
        if has_same_content(&stat, old) { Ok(()) } else { Err(Error::Changed) }
    }

    fn check_directory(self: Arc<Self>, item: Item) -> Task {
        Box::pin(async move {
            let path = item.path();
            let checked = self.enter_and_check(item).await;
            self.record_listing(&path, checked)
        })
    }

    async fn enter_and_check(self: &Arc<Self>, item: Item) -> Result<()> {
        let attr = item.old.clone().filter(|old| old.kind == FileKind::Directory).ok_or(Error::Changed)?;
        let stat = retried!(self, self.source.stat(&item.entry))?;
        self.check_descent(&item, &stat).await?;
        self.check_entries(item.entered(stat, attr)).await
    }

    /// Removes temporary files, and the rest if that is allowed. Returns whether it has tried to remove anything.
    async fn remove_extra(self: &Arc<Self>, dir: &Directory, extra: BTreeMap<Name, Attr>) -> Result<bool> {
        // The listing of a directory that changes may lack entries that it still has.
        if self.may_delete() && !extra.is_empty() {
            let now = retried!(self, self.source.stat(&dir.entry))?;
            if now.fingerprint() != dir.stat.fingerprint() {
                self.record_listing(&dir.path, Err(Error::Changed))?;
            }
        }
        let (mut tasks, mut has_removed) = (Tasks::default(), false);
        for (name, attr) in extra {
            let is_own = attr.kind != FileKind::Directory && is_temporary(&name);
            let path = dir.path_of(name.as_bytes());
            if !is_own && !self.extra_names.contains(&path) {
                self.progress
                    .add_problem(&path, "it left the source, or came to the target, during the import");
                continue;
            }
            if !is_own && !self.may_delete() {
                self.progress.counts.lock().extra += 1;
                continue;
            }
            let (pass, parent) = (self.clone(), dir.attr.file);
            let remove = async move {
                let removed = if is_own {
                    retried!(pass, pass.target.remove(parent, &name, FileKind::File))
                } else {
                    retried!(pass, pass.delete(parent, &name))
                };
                pass.record(&path, removed)
            };
            tasks.start_file(self, Box::pin(remove)).await?;
            has_removed = true;
        }
        tasks.finish().await.map(|()| has_removed)
    }

    /// Deletes an entry with all below it. It stops at a directory that holds an excluded name.
    pub(crate) async fn delete(&self, dir: FileId, name: &Name) -> Result<()> {
        let Some(attr) = self.target.lookup(dir, name).await? else { return Ok(()) };
        let mut stack = vec![(dir, name.clone(), attr, false)];
        while let Some((dir, name, attr, is_emptied)) = stack.pop() {
            if !self.may_delete() {
                return Err(Error::refused("it was not deleted, because a listing has failed"));
            }
            if attr.kind == FileKind::Directory && !is_emptied {
                let own = attr.file;
                self.check_not_source(own).await?;
                stack.push((dir, name, attr, true));
                for (name, attr) in self.target.list(own).await? {
                    if !self.is_excluded(name.as_bytes()) {
                        stack.push((own, name, attr, false));
                    }
                }
            } else {
                self.target.remove(dir, &name, attr.kind).await?;
                self.progress.counts.lock().deleted += 1;
            }
        }
        Ok(())
    }
}
