//! The second walk, which lists what has changed since the first, deletes, and sets the times of directories.

use crate::file::{has_same_content, is_temporary, temporary_name};
use crate::pass::{Directory, Item, Pass, Task, Tasks, retried};
use crate::prune::ListedInodes;
use crate::{Error, Result, Stat, digest};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{Attr, FileKind, Name, SetAttr, SetTime};

const EXTRA_NAMES_MAX: usize = 4_000_000;
const KEPT: &str = "some entries that only the target has were kept: --delete removes only the unchanged copies that this import has recorded";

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

    pub(crate) fn contains(&self, path: &str) -> bool {
        self.0.lock().contains(&digest(path.as_bytes()))
    }
}

impl Pass {
    pub(crate) async fn check_entries(self: &Arc<Self>, dir: Arc<Directory>) -> Result<()> {
        let (items, mut extra) = self.pair(&dir).await?;
        self.progress.counts.lock().checked += items.len() as u64;
        let (mut tasks, mut listed) = (Tasks::default(), ListedInodes::new());
        for item in items {
            let Some(stat) = item.entry.stat else { continue };
            if self.options.delete && !extra.is_empty() && stat.number != 0 {
                listed.insert((stat.filesystem, stat.number));
            }
            if stat.kind == FileKind::Directory {
                tasks.start_directory(self, self.clone().check_directory(item)).await?;
            } else if self.is_full() {
                // The next pass continues this partial copy.
                extra.remove(&temporary_name(&item.name, &stat)?);
            } else if !item.old.as_ref().is_some_and(|old| {
                has_same_content(&stat, old) && (stat.number == 0 || stat.btime == Some(old.btime))
            }) {
                let pass = self.clone();
                let check = async move {
                    let checked = retried!(pass, pass.check_file(&item, stat));
                    pass.record(&item.path(), checked)
                };
                tasks.start_file(self, Box::pin(check)).await?;
            }
        }
        tasks.finish().await?;
        if self.lacks_space() && !self.options.exclude.is_empty() {
            let pruned = retried!(self, self.prune_excluded(&dir));
            self.record(&dir.path, pruned)?;
        }
        let has_removed = self.remove_extra(&dir, extra, Arc::new(listed)).await?;
        if dir.stat.mtime.is_some_and(|mtime| has_removed || mtime != dir.attr.mtime) {
            let set = SetAttr { mtime: dir.stat.mtime.map(SetTime::At), ..SetAttr::default() };
            retried!(self, self.target.set(dir.attr.file, set.clone()))?;
        }
        Ok(())
    }

    /// A listing of NTFS may be out of date, so the file itself is asked before it counts as changed.
    async fn check_file(&self, item: &Item, listed: Stat) -> Result<()> {
        let old = item.old.as_ref().ok_or(Error::Changed)?;
        let own = self.origin(old.file).await?.filter(|origin| origin.import == item.parent.import);
        let is_copied = |stat: Stat| {
            has_same_content(&stat, old) && own.as_ref().is_none_or(|own| own.number == stat.number)
        };
        if is_copied(listed) {
            return Ok(());
        }
        let stat = self.source.stat(&item.entry).await?;
        if is_copied(stat) { Ok(()) } else { Err(Error::Changed) }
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
    async fn remove_extra(
        self: &Arc<Self>,
        dir: &Arc<Directory>,
        extra: BTreeMap<Name, Attr>,
        listed: Arc<ListedInodes>,
    ) -> Result<bool> {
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
            let may_remove = is_own || self.may_delete();
            if !may_remove && attr.kind != FileKind::Directory {
                self.progress.counts.lock().extra += 1;
                continue;
            }
            let (pass, dir, listed) = (self.clone(), dir.clone(), listed.clone());
            let remove = async move {
                let is_gone = retried!(pass, pass.prune(&dir, &name, &listed));
                if is_gone == Ok(false) {
                    pass.progress.counts.lock().extra += 1;
                    pass.progress.warnings.lock().extend(pass.may_delete().then_some(KEPT));
                }
                pass.record(&path, is_gone.map(drop))
            };
            tasks.start_file(self, Box::pin(remove)).await?;
            has_removed |= may_remove;
        }
        tasks.finish().await.map(|()| has_removed)
    }
}
