//! The first walk, which creates and updates.

use crate::pass::{Directory, Item, Pass, Task, Tasks, retried};
use crate::prune::ListedInodes;
use crate::{Error, Result, Stat};
use std::sync::Arc;
use types::{Attr, FileKind};

impl Pass {
    pub(crate) async fn copy_entries(self: &Arc<Self>, dir: Arc<Directory>) -> Result<()> {
        let (items, extra) = self.pair(&dir).await?;
        self.extra_names.add(&dir, extra);
        self.progress.counts.lock().found += items.len() as u64;
        let mut tasks = Tasks::default();
        for item in items {
            if item.entry.stat.is_some_and(|stat| stat.kind == FileKind::Directory) {
                tasks.start_directory(self, self.clone().copy_directory(item)).await?;
                continue;
            }
            if self.is_full() {
                continue;
            }
            let pass = self.clone();
            let copy = async move {
                let copied = retried!(pass, pass.copy_file(&item));
                pass.record(&item.path(), copied)
            };
            tasks.start_file(self, Box::pin(copy)).await?;
        }
        tasks.finish().await
    }

    fn copy_directory(self: Arc<Self>, item: Item) -> Task {
        Box::pin(async move {
            let (path, made) = (item.path(), retried!(self, self.make_directory(&item)));
            let copied = match made {
                Ok((stat, attr)) => self.copy_entries(item.entered(stat, attr)).await,
                Err(error) => Err(error),
            };
            self.record_listing(&path, copied)
        })
    }

    /// A directory gets its permissions before its entries, and its times in the second walk.
    async fn make_directory(&self, item: &Item) -> Result<(Stat, Attr)> {
        let inode = self.source.inspect(&item.entry).await?;
        self.check_descent(item, &inode.stat).await?;
        match &item.old {
            Some(old) if old.kind == FileKind::Directory => {
                self.update(&item.path(), &inode, old).await?;
                self.claim(item, &inode.stat, old.file, self.origin(old.file).await?, None).await?;
                return Ok((inode.stat, old.clone()));
            }
            Some(_) => {
                self.source.list(&item.entry).await?;
                self.make_way(item).await?;
            }
            None => {}
        }
        let attr = self.target.mkdir(&item.parent.attr, &item.name, inode.permissions.is_some()).await?;
        self.claim(item, &inode.stat, attr.file, None, None).await?;
        self.set_attributes(&item.path(), &inode, &attr, true).await?;
        self.progress.counts.lock().copied += 1;
        Ok((inode.stat, attr))
    }

    /// Deletes a directory that is in the way of a file, or the reverse.
    pub(crate) async fn make_way(&self, item: &Item) -> Result<()> {
        if !self.may_delete() {
            return Err(Error::refused("it is a directory on one side only, and this pass deletes nothing"));
        }
        if self.prune(&item.parent, &item.name, &ListedInodes::new()).await? {
            return Ok(());
        }
        Err(Error::refused(
            "it is a directory on one side only, and the target's is not this import's to delete",
        ))
    }
}
