//! Makes locks the points at which the kernel's pages and size of a file agree with other clients, as on NFS.
//!
//! A mapping never asks for attributes, and an append takes its position from the cached size. So taking a lock drops
//! outdated pages and raises the size, and releasing a lock writes dirty pages back. While the mount is a file's only
//! user, both are left out, and the pages are written back when another client asks for the file.

use crate::pages::Pages;
use types::{DelegationId, FileId};
use vfs::{Ctx, FsResult, GetAttr, Read, Vfs};

/// What locks have done to the pages of an open file.
#[derive(Clone, Copy, Default)]
pub(crate) struct LockedPages {
    /// The file's change attribute at the last refresh.
    change: Option<u64>,
    /// [`Vfs::sole_use`] before the last refresh.
    sole_use: Option<DelegationId>,
    /// An exclusive lock has been taken, under which programs may have changed mapped pages.
    may_be_dirty: bool,
}

/// Call after a lock is granted, and before the reply.
pub(crate) async fn refresh(
    vfs: &dyn Vfs,
    ctx: &Ctx,
    pages: &Pages,
    file: FileId,
    is_exclusive: bool,
) -> FsResult<()> {
    let sole_use = vfs.sole_use(file);
    let before = pages.with_locked(file, |locked| {
        locked.may_be_dirty |= is_exclusive;
        *locked
    });
    let Some(before) = before.filter(|before| sole_use.is_none() || before.sole_use != sole_use) else {
        return Ok(());
    };
    let attr = vfs.getattr(ctx, GetAttr { file }).await?.attr;
    if before.change != Some(attr.change) {
        let mut last = None;
        if pages.has_grown(&attr) {
            let offset = attr.size - 1;
            let read = vfs.read_uncached(ctx, Read { file, open: None, offset, length: 1 }).await;
            last = read.ok().and_then(|read| Some((offset, *read.data.first()?)));
        }
        pages.refresh(&attr, last).await;
    }
    pages.with_locked(file, |locked| (locked.change, locked.sole_use) = (Some(attr.change), sole_use));
    Ok(())
}

/// Call before a lock is released or becomes shared, and when the sole use of a file ends.
pub(crate) async fn write_back(vfs: &dyn Vfs, pages: &Pages, file: FileId) {
    if pages.with_locked(file, |locked| locked.may_be_dirty) == Some(true) && vfs.sole_use(file).is_none() {
        pages.invalidate(file).await;
    }
}
