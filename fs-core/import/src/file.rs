//! Copies anything but a directory. It is built under a temporary name, and renamed when it is whole and durable.

use crate::content::Content;
use crate::origin::Origin;
use crate::pass::{Item, Pass};
use crate::target::first_attributes;
use crate::{Error, Inode, Result, Stat, digest};
use env::{Clock, SystemClock};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{Attr, ByteRange, FileId, FileKind, FsError, Name};
use vfs::{Commit, Link, Mknod, NodeKind, ReadLink, Rename, RenameHow, Symlink};

pub(crate) const TEMPORARY_PREFIX: &str = ".plexus-import-";
const HARD_LINKED_FILES_MAX: usize = 4_000_000;

/// The copy of a file with several names, once it exists.
type SharedCopy = Arc<tokio::sync::Mutex<Option<FileId>>>;

/// The files with several names that a pass has met.
#[derive(Default)]
pub(crate) struct HardLinks {
    /// By the source's fingerprint.
    copies: Mutex<HashMap<u128, SharedCopy>>,
    /// The inodes of the target that stand for one of them.
    taken: Mutex<HashMap<FileId, u128>>,
}

impl HardLinks {
    fn copy_of(&self, stat: &Stat) -> Result<SharedCopy> {
        if stat.links <= 1 || stat.number == 0 {
            return Ok(SharedCopy::default());
        }
        let (mut copies, key) = (self.copies.lock(), stat.fingerprint());
        if copies.len() >= HARD_LINKED_FILES_MAX && !copies.contains_key(&key) {
            return Err(Error::Refused(format!("more than {HARD_LINKED_FILES_MAX} files have hard links")));
        }
        Ok(copies.entry(key).or_default().clone())
    }

    /// Whether `old` can stand for this file. It cannot if some of its names belong to another.
    fn take(&self, stat: &Stat, old: &Attr) -> bool {
        if old.links <= 1 {
            return true;
        }
        let key = stat.fingerprint();
        old.links <= stat.links && *self.taken.lock().entry(old.file).or_insert(key) == key
    }
}

/// The same for the same version of a file, so that the next pass finds a partial copy.
pub(crate) fn temporary_name(name: &Name, stat: &Stat) -> Result<Name> {
    Name::new(format!("{TEMPORARY_PREFIX}{:032x}", digest(name.as_bytes()) ^ stat.fingerprint()))
        .map_err(Error::refused)
}

pub(crate) fn is_temporary(name: &Name) -> bool {
    let digits = name.as_bytes().strip_prefix(TEMPORARY_PREFIX.as_bytes());
    digits.is_some_and(|digits| digits.len() == 32 && digits.iter().all(u8::is_ascii_hexdigit))
}

/// Whether type, size and modification time are equal.
pub(crate) fn has_same_content(stat: &Stat, attr: &Attr) -> bool {
    let is_same = match stat.kind {
        FileKind::File => stat.size == attr.size,
        FileKind::CharDevice | FileKind::BlockDevice => stat.device == attr.device,
        _ => true,
    };
    is_same && stat.kind == attr.kind && stat.mtime == Some(attr.mtime)
}

impl Pass {
    pub(crate) async fn copy_file(&self, item: &Item) -> Result<()> {
        let inode = self.source.inspect(&item.entry).await?;
        if inode.stat.kind == FileKind::Directory {
            return Err(Error::Vanished);
        }
        if item.old.as_ref().is_some_and(|old| old.kind == FileKind::Directory) {
            if inode.stat.kind == FileKind::File && inode.stat.size > 0 {
                // The directory stays if its replacement cannot be read.
                self.source.read(&item.entry, 0, 1).await?;
            }
            self.make_way(item).await?;
        }
        let shared = self.hard_links.copy_of(&inode.stat)?;
        let mut copy = shared.lock().await;
        let (vfs, ctx, dir) = (&self.target.vfs, &self.target.ctx, item.dir());
        if let Some(old) = item.old.as_ref().filter(|old| has_same_content(&inode.stat, old)) {
            let origin = self.origin(old.file).await?;
            let mut old = old.clone();
            if old.kind == FileKind::File && !origin.as_ref().is_some_and(|it| it.is_untouched(&old)) {
                // The content version of a file changes once more when its dirty data are written back.
                vfs.commit(ctx, Commit { file: old.file, range: ByteRange::ALL }).await?;
                old.content = self.target.attr(old.file).await?.content;
            }
            let (written, old) = (copy.is_none().then_some(old.content), &old);
            if copy.is_none() && self.is_current(item, &inode, old, origin.as_ref()).await? {
                self.update(&item.path(), &inode, old).await?;
                *copy = Some(old.file);
            }
            if *copy == Some(old.file) {
                return self.claim(item, &inode.stat, old.file, origin, written).await;
            }
        }
        let from_name = temporary_name(&item.name, &inode.stat)?;
        let file = match *copy {
            Some(file) => {
                self.target.remove(dir, &from_name, FileKind::File).await?;
                self.claim(item, &inode.stat, file, self.origin(file).await?, None).await?;
                vfs.link(ctx, Link { file, dir, name: from_name.clone() }).await?.attr.file
            }
            None => Box::pin(self.build(item, &inode, &from_name)).await?,
        };
        let is_foreign = self.replaces_foreign_file(item).await;
        let (to_name, how) = (item.name.clone(), RenameHow::Replace);
        vfs.rename(ctx, Rename { from_dir: dir, from_name, to_dir: dir, to_name, how }).await?;
        *copy = Some(file);
        self.progress.counts.lock().copied += 1;
        if is_foreign {
            self.progress.overwritten.lock().get_or_insert_with(|| (item.path(), 0)).1 += 1;
        }
        Ok(())
    }

    /// Whether the target has a file of this name that is not this import's unchanged copy.
    async fn replaces_foreign_file(&self, item: &Item) -> bool {
        let Some(old) = item.old.as_ref().filter(|old| old.kind != FileKind::Directory) else { return false };
        let Ok(Some(origin)) = self.origin(old.file).await else { return true };
        origin.import != item.parent.import || origin.volume(&item.path(), old).is_none()
    }

    async fn is_current(
        &self,
        item: &Item,
        inode: &Inode,
        old: &Attr,
        origin: Option<&Origin>,
    ) -> Result<bool> {
        if !self.hard_links.take(&inode.stat, old) {
            return Ok(false);
        }
        // Another file may have the same size and time. A copy without a record has only its creation time to show that.
        let is_known = origin.map_or(inode.stat.btime == Some(old.btime), |origin| {
            origin.is_version(&inode.stat) && origin.is_untouched(old)
        });
        match old.kind {
            FileKind::Symlink => {
                Ok(self.target.vfs.readlink(&self.target.ctx, ReadLink { file: old.file }).await?.target
                    == inode.link)
            }
            FileKind::File if self.options.verify || !is_known => {
                self.content(item, inode, old).is_equal().await
            }
            _ => Ok(true),
        }
    }

    fn content<'a>(&'a self, item: &'a Item, inode: &Inode, attr: &Attr) -> Content<'a> {
        let Stat { size, is_sparse, .. } = inode.stat;
        Content { pass: self, entry: &item.entry, size, is_sparse, file: attr.file }
    }

    /// Makes the whole copy under the temporary `name`.
    async fn build(&self, item: &Item, inode: &Inode, name: &Name) -> Result<FileId> {
        let (attr, done) = match self.create(item, inode, name).await {
            Err(Error::Target(FsError::Exists)) => self.resume(item, inode, name).await?,
            created => (created?, 0),
        };
        self.claim(item, &inode.stat, attr.file, None, None).await?;
        let content = self.content(item, inode, &attr);
        if attr.kind == FileKind::File {
            // A second change within the same second would leave a time of whole seconds as it is.
            let now = SystemClock::new().now().seconds;
            if inode.stat.mtime.is_some_and(|time| time.nanoseconds == 0 && time.seconds.abs_diff(now) < 2) {
                tokio::time::sleep(Duration::from_secs(2)).await;
            }
            content.copy(done, Some(name)).await?;
        }
        self.set_attributes(&item.path(), inode, &attr, true).await?;
        if attr.kind == FileKind::File {
            let written = self.target.attr(attr.file).await?.content;
            self.claim(item, &inode.stat, attr.file, None, Some(written)).await?;
        }
        let differs = attr.kind == FileKind::File && self.options.verify && !content.is_equal().await?;
        if self.source.stat(&item.entry).await?.fingerprint() != inode.stat.fingerprint() {
            self.discard(item.dir(), name, &attr).await?;
            return Err(Error::Changed);
        }
        if differs {
            Err(Error::refused("the copy differs from a second read of the source"))
        } else {
            Ok(attr.file)
        }
    }

    /// The partial copy at `name` with the bytes that it has, or a new inode in its place.
    async fn resume(&self, item: &Item, inode: &Inode, name: &Name) -> Result<(Attr, u64)> {
        if let Some(attr) = self.target.lookup(item.dir(), name).await? {
            let done = self.content(item, inode, &attr).checkpoint(name).await?;
            if done > 0 && attr.kind == FileKind::File && attr.links == 1 {
                return Ok((attr, done));
            }
            self.discard(item.dir(), name, &attr).await?;
            self.has_freed.fetch_or(attr.size > 0, Ordering::SeqCst);
        }
        Ok((self.create(item, inode, name).await?, 0))
    }

    async fn create(&self, item: &Item, inode: &Inode, name: &Name) -> Result<Attr> {
        let (vfs, ctx, dir, name) = (&self.target.vfs, &self.target.ctx, item.dir(), name.clone());
        let (mode, set) = first_attributes(&item.parent.attr, inode.stat.kind, inode.permissions.is_some());
        let kind = match inode.stat.kind {
            FileKind::File | FileKind::Directory => NodeKind::File,
            FileKind::Fifo => NodeKind::Fifo,
            FileKind::Socket => NodeKind::Socket,
            FileKind::CharDevice => NodeKind::CharDevice(inode.stat.device),
            FileKind::BlockDevice => NodeKind::BlockDevice(inode.stat.device),
            FileKind::Symlink => {
                return Ok(vfs
                    .symlink(ctx, Symlink { dir, name, target: inode.link.clone(), set })
                    .await?
                    .attr);
            }
        };
        Ok(vfs.mknod(ctx, Mknod { dir, name, kind, mode, set }).await?.attr)
    }
}
