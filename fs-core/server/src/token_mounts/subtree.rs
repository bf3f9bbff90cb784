//! Checks that a directory is still below a token's directory, by walking up its parents.

use quick_cache::sync::Cache;
use std::time::Duration;
use tokio::time::Instant;
use types::{Cred, FileId, FsError, InodeId};
use vfs::{Ctx, FsResult, LookupParent, Vfs};

/// How long the result of a walk is used. A directory that is moved out stays accessible for this long.
const TTL: Duration = Duration::from_secs(1);
const CACHED_DIRECTORIES: usize = 16_384;

/// Whether nothing can leave a token with this root.
pub(super) fn is_whole_filesystem(root: FileId) -> bool {
    root.ino == InodeId::ROOT && root.fs.is_live()
}

/// When each directory was last found below a root, by root and directory.
pub(super) struct Subtrees(Cache<(FileId, FileId), Instant>);

impl Subtrees {
    pub(super) fn new() -> Subtrees {
        Subtrees(Cache::new(CACHED_DIRECTORIES))
    }

    /// Fails with [`FsError::Stale`] unless `dir` is `root` or below it. Both are of one filesystem.
    pub(super) async fn check(&self, vfs: &dyn Vfs, root: FileId, dir: FileId) -> FsResult<()> {
        if is_whole_filesystem(root) {
            return Ok(());
        }
        let (mut checked, mut walked, mut at) = (Instant::now(), Vec::new(), dir);
        while !at.is_version_of(root) {
            if let Some(earlier) = self.0.get(&(root, at)).filter(|earlier| earlier.elapsed() < TTL) {
                checked = checked.min(earlier);
                break;
            }
            let ctx = Ctx::new(Cred::root());
            let parent = Box::pin(vfs.lookup_parent(&ctx, LookupParent { dir: at })).await?.attr.file;
            // A replica may have been sent a ring of directories that no path leads to.
            if parent == at || walked.len() > usize::from(u16::MAX) {
                return Err(FsError::Stale);
            }
            walked.push(std::mem::replace(&mut at, parent));
        }
        for below in walked {
            self.0.insert((root, below), checked);
        }
        Ok(())
    }
}
