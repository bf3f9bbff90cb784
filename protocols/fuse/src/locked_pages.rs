//! Makes locks the points at which programs on several mounts can share a mapping, as on NFS.
//!
//! Releasing a lock writes dirty pages back. Taking a lock revalidates the file, since a mount that has it open only for
//! writing, or is muted, gets no notifications. While the mount is a file's only user, both are left out, and the pages
//! are written back when another client asks for the file.

use crate::page_cache::PageCache;
use crate::pages::Pages;
use std::sync::Arc;
use types::{DelegationId, FileId};
use vfs::{Ctx, Vfs};

/// What locks have done to the pages of an open file.
#[derive(Clone, Copy, Default)]
pub(crate) struct LockedPages {
    /// [`Vfs::sole_use`] before the last revalidation.
    sole_use: Option<DelegationId>,
    /// An exclusive lock has been taken, under which programs may have changed mapped pages.
    may_be_dirty: bool,
}

/// Call after a lock is granted, and before the reply.
pub(crate) async fn refresh(
    vfs: &dyn Vfs,
    ctx: &Ctx,
    (pages, cache): (&Pages, &Arc<PageCache>),
    file: FileId,
    is_exclusive: bool,
) {
    let sole_use = vfs.sole_use(file);
    let may_be_outdated = pages.with_locked(file, |locked| {
        locked.may_be_dirty |= is_exclusive;
        sole_use.is_none() || locked.sole_use != sole_use
    });
    if may_be_outdated == Some(true) {
        cache.revalidate(ctx, file).await;
        pages.with_locked(file, |locked| locked.sole_use = sole_use);
    }
}

/// Call before a lock is released or becomes shared, and when the sole use of a file ends.
pub(crate) async fn write_back(vfs: &dyn Vfs, (pages, cache): (&Pages, &Arc<PageCache>), file: FileId) {
    if pages.with_locked(file, |locked| locked.may_be_dirty) == Some(true) && vfs.sole_use(file).is_none() {
        cache.write_back(file).await;
    }
}
