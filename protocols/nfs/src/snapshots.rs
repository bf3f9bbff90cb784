//! Checks that a handle of a snapshot belongs to the filesystem of its export.

use quick_cache::sync::Cache;
use types::{Cred, FileId, FsId};
use vfs::{Ctx, FsResult, LookupParent, Vfs};

const CACHED_SNAPSHOTS: usize = 4096;

/// The filesystems of recently used snapshots. That of a snapshot never changes.
pub(crate) struct Origins(Cache<FsId, FsId>);

impl Default for Origins {
    fn default() -> Origins {
        Origins(Cache::new(CACHED_SNAPSHOTS))
    }
}

impl Origins {
    /// Whether `fs` is `exported`, one of its snapshots, or the ID of its `.snapshots` directories.
    pub(crate) async fn belongs(&self, vfs: &dyn Vfs, fs: FsId, exported: FsId) -> FsResult<bool> {
        if fs == exported || fs.snapshot_number().is_none() {
            return Ok(fs == exported || fs.listed() == Some(exported));
        }
        if let Some(origin) = self.0.get(&fs) {
            return Ok(origin == exported);
        }
        // The parent of a snapshot's root is its filesystem's `.snapshots`.
        let (ctx, dir) = (Ctx::new(Cred::root()), FileId::root(fs));
        let parent = Box::pin(vfs.lookup_parent(&ctx, LookupParent { dir })).await?.attr.file;
        let Some(origin) = parent.fs.listed() else { return Ok(false) };
        self.0.insert(fs, origin);
        Ok(origin == exported)
    }
}
