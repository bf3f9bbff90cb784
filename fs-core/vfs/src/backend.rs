//! What the coherence layer needs from the file system below it, beyond requests. No head uses this.

use crate::{
    Batch, CacheGuard, CacheUse, ClientId, Ctx, FsResult, Lock, Lookup, OpenElsewhere, Vfs, WriteDirect,
};
use std::any::Any;
use types::{Cred, FileId, FileKind, Name};

/// A file system that keeps the opens, locks and leases of its inodes in this process.
#[env::boxed]
pub trait Backend: Vfs + Any {
    /// The inode that a name leads to, regardless of permissions.
    ///
    /// # Errors
    /// Those of [`Lookup`].
    async fn resolve(&self, dir: FileId, name: Name) -> FsResult<(FileId, FileKind)> {
        let found = self.lookup(&Ctx::new(Cred::root()), Lookup { dir, name }).await?;
        Ok((found.attr.file, found.attr.kind))
    }

    /// What the opens and locks of clients other than `client` do with a file.
    fn open_elsewhere(&self, file: FileId, client: ClientId) -> OpenElsewhere;

    /// The client of each open of a file for reading, except the opens of `client`.
    fn readers_elsewhere(&self, file: FileId, client: ClientId) -> Vec<ClientId>;

    /// Replaces all locks of `client` on a file. The caller must know that no other client has any.
    fn hold(&self, file: FileId, client: ClientId, locks: &[Lock]);

    /// Records durably that the grace period after a restart must wait for `client`, as if it had an open.
    ///
    /// # Errors
    /// If the record cannot be written.
    async fn expect_back(&self, client: ClientId) -> FsResult<()>;

    /// Whether `client` may still reclaim what it had before a restart; with `None`, whether any client may.
    fn may_claim(&self, client: Option<ClientId>) -> bool;

    /// The clients that may still reclaim what they had before a restart.
    fn reclaiming(&self) -> Vec<ClientId>;

    /// Waits until the grace period is over.
    async fn all_claimed(&self);

    /// Breaks the SMB oplocks and leases of `file` that conflict with what the client of `ctx` is about to do,
    /// and waits for their holders where that is needed. For a change, returns a guard.
    ///
    /// # Errors
    /// [`types::FsError::Delay`] for clients that retry by themselves.
    async fn break_caching(&self, ctx: &Ctx, file: FileId, used: CacheUse) -> FsResult<Option<CacheGuard>>;

    /// Whether an SMB client may have unsent writes to `file`, and `asker` is of another protocol.
    fn caches_writes(&self, asker: ClientId, file: FileId) -> bool;

    /// Whether `client` has the grant that `write` names.
    fn knows_grant(&self, client: ClientId, write: &WriteDirect) -> bool;

    /// Whether mounts can buffer changes of names: at all, or now in the tree below `root`.
    async fn accepts_batches(&self, root: Option<FileId>) -> bool;

    /// Reserves inode numbers for the batches of the request's channel. Unless it `extends` a reservation, `root`
    /// must be an empty directory of the caller.
    ///
    /// # Errors
    /// [`types::FsError::NoSpace`] if the tree has all the numbers that it may have.
    async fn reserve_inodes(&self, ctx: &Ctx, root: FileId, extends: bool) -> FsResult<Vec<FileId>>;

    /// Applies a batch durably. The caller has made sure that no other client uses the tree.
    ///
    /// # Errors
    /// That of the first change that fails. None has taken effect then.
    async fn apply_batch(&self, ctx: &Ctx, batch: Batch) -> FsResult<()>;
}
