//! Tree delegations: a mount buffers the new entries of a directory, and all changes below them.
//!
//! The delegation is a write-behind delegation of the tree's root. All other inodes of the tree are created after the
//! grant, so every path to them leads through a lookup or listing of the root, and that recalls it. The server
//! therefore keeps nothing about them.

mod existing;

use super::{Coherent, NOBODY};
use bytes::Bytes;
use env::{Clock, SystemClock};
use frontend::{TreeCredit, report_lost_batch};
use locking::Need;
use parking_lot::Mutex;
use rpc::tree::{TreeAnswer, TreeCall, TreeGrant};
use std::collections::HashMap;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use types::{Cred, Delegation, DelegationId, FileId, FsError, Leased};
use vfs::*;

/// Batches of one client in progress. A mount sends one at a time, and again after losing its connection.
const BATCHES_MAX: usize = 4;
/// How often a tree is checked for its end, and for requests that need its credit.
const CREDIT_POLL: Duration = Duration::from_millis(100);

/// The replay record that holds a tree's reservation: a client and one of its channels.
type Channel = Option<(u128, u32)>;

fn channel_of(ctx: &Ctx) -> Channel {
    ctx.request.map(|request| (request.client, request.channel))
}

#[derive(Default)]
pub(super) struct Trees {
    /// The delegations that were granted for trees, by root. Some may have ended.
    granted: Mutex<HashMap<FileId, (DelegationId, Channel)>>,
    /// The client of each batch in progress. A batch recalls no leases, so no other client may overtake it.
    applying: Mutex<Vec<ClientId>>,
    /// How many of them belong to a recovery.
    restoring: AtomicUsize,
    applied: Notify,
    pub(super) users: existing::Users,
}

/// A batch in progress.
struct Applying<'a> {
    trees: &'a Trees,
    client: ClientId,
    restores: bool,
}

impl Drop for Applying<'_> {
    fn drop(&mut self) {
        let mut applying = self.trees.applying.lock();
        if let Some(at) = applying.iter().position(|client| *client == self.client) {
            applying.swap_remove(at);
        }
        self.trees.restoring.fetch_sub(usize::from(self.restores), Ordering::SeqCst);
        self.trees.applied.notify_waiters();
    }
}

impl Trees {
    /// Call before checking the client's right to send a batch.
    fn begin_batch(&self, ctx: &Ctx) -> FsResult<Applying<'_>> {
        let mut applying = self.applying.lock();
        if applying.iter().filter(|client| **client == ctx.client).count() >= BATCHES_MAX {
            return Err(FsError::Delay);
        }
        applying.push(ctx.client);
        self.restoring.fetch_add(usize::from(ctx.restores), Ordering::SeqCst);
        Ok(Applying { trees: self, client: ctx.client, restores: ctx.restores })
    }

    /// Runs `end` at a time when `client` has no batch in progress.
    pub(super) async fn between_batches(&self, client: ClientId, end: impl Fn()) {
        loop {
            let applied = self.applied.notified();
            {
                let applying = self.applying.lock();
                if !applying.contains(&client) {
                    return end();
                }
            }
            applied.await;
        }
    }

    /// Waits for the batches of mounts that died or were fenced during their recovery.
    pub(super) async fn restored(&self) {
        while self.restoring.load(Ordering::SeqCst) > 0 {
            let applied = Box::pin(self.applied.notified());
            if self.restoring.load(Ordering::SeqCst) > 0 {
                applied.await;
            }
        }
    }
}

/// Keeps a credit until its tree's delegation has ended, and recalls that when another request needs the quota.
async fn keep_credit(
    weak: Weak<Coherent>,
    (client, root, id): (ClientId, FileId, DelegationId),
    credit: TreeCredit,
) {
    let nobody = Ctx { client: NOBODY, ..Ctx::new(Cred::root()) };
    loop {
        tokio::time::sleep(CREDIT_POLL).await;
        let Some(this) = weak.upgrade().filter(|it| it.delegating.held_by(client, root) == Some(id)) else {
            return;
        };
        if credit.is_wanted() {
            // After an error, the next round tries again.
            let _ = this.delegating.clear(&nobody, &[(root, Need::Change)]).await;
        }
    }
}

impl Coherent {
    /// Whether the cluster version allows trees.
    pub(crate) async fn supports_trees(&self) -> bool {
        self.inner.accepts_batches(None).await
    }

    /// Answers a mount's call about the tree below `root`. It must not be cancelled.
    ///
    /// # Errors
    /// [`FsError::Busy`] if the tree is not delegated now; [`FsError::Io`] if the mount has lost it.
    pub(crate) async fn tree_call(
        self: &Arc<Self>,
        ctx: &Ctx,
        root: FileId,
        (call, data): (TreeCall, Bytes),
    ) -> FsResult<TreeAnswer> {
        if ctx.request.is_none() || ctx.again {
            return Err(FsError::Invalid);
        }
        let hold = |id| {
            // Another channel may still have the reservation of an earlier tree, whose inodes others now use.
            let is_tree = self.trees.granted.lock().get(&root) == Some(&(id, channel_of(ctx)));
            self.delegating.late(ctx.client, root, id).filter(|_| is_tree)
        };
        match call {
            TreeCall::Delegate => self.delegate_tree(ctx, root, false).await,
            TreeCall::DelegateExisting => {
                existing::admit(self, ctx, root).await?;
                self.delegate_tree(ctx, root, true).await
            }
            TreeCall::Reserve(id) => {
                let _held = hold(id).ok_or(FsError::Io)?;
                self.inner.reserve_inodes(ctx, root, true).await.map(TreeAnswer::Reserved)
            }
            TreeCall::Apply(id, changes) => {
                // Other clients wait for a batch of a recovery, so only a mount that may recover begins one.
                let restores = ctx.restores && self.may_return(ctx.client);
                let _applying = self.trees.begin_batch(&Ctx { restores, ..ctx.clone() })?;
                // After a restart all other clients wait for the mount, which is as good as the delegation.
                let held = if ctx.restores { None } else { hold(id) };
                if held.is_none() && !(restores && self.may_return(ctx.client)) {
                    report_lost_batch(self.frontend()?, root, "it did not answer in time".to_owned()).await;
                    return Err(FsError::Io);
                }
                // The parent directory lists the times of the root.
                let _uncached = self.inner.break_caching(ctx, root, CacheUse::Entries(None, None)).await?;
                let quotas = self.frontend()?.quotas();
                let _credit = if restores { quotas.open_credit(ctx, root).await } else { None };
                self.inner.apply_batch(ctx, Batch { root, changes, data }).await?;
                // A recovery ends the tree.
                let may_continue = !restores
                    && self.inner.accepts_batches(Some(root)).await
                    && quotas.refill_credit(&ctx.cred, root).await;
                Ok(TreeAnswer::Applied { may_continue })
            }
        }
    }

    async fn delegate_tree(self: &Arc<Self>, ctx: &Ctx, root: FileId, exists: bool) -> FsResult<TreeAnswer> {
        let client = ctx.client;
        if ctx.restores
            || !self.listeners.has(client)
            || self.closed.load(Ordering::Acquire)
            || !self.inner.accepts_batches(Some(root)).await
        {
            return Err(FsError::Busy);
        }
        // The files that the mount has opened by itself are reclaimed after a restart.
        self.inner.expect_back(client).await?;
        let is_in_use = || {
            let OpenElsewhere { access, .. } = self.inner.open_elsewhere(root, client);
            let mut leases = self.leases.lock();
            let leased = leases.leased(|file| file == root);
            // A change of the mount itself, or one with an unknown outcome, may still take effect.
            let is_changing = leases.changes_since(Leased::Attributes(root), leases.mark()).is_none();
            access != OpenAccess::default()
                || is_changing
                || leased.into_iter().any(|what| leases.is_held_by_others(self.now(), client, what))
        };
        let wanted = Delegate { file: root, kind: Delegation::Behind, reclaim: false };
        let id = self.delegated(ctx, wanted, is_in_use).await.map_err(|_| FsError::Busy)?;
        let granting = async {
            self.inner.break_caching(ctx, root, CacheUse::Entries(None, None)).await?;
            let (numbers, names) = if exists {
                existing::reserve(self, ctx, root).await.map(|(numbers, names)| (numbers, Some(names)))?
            } else {
                (self.inner.reserve_inodes(ctx, root, false).await?, None)
            };
            let attr = self.inner.getattr(ctx, GetAttr { file: root }).await?.attr;
            // The reservation may be the cached reply to an earlier call, and the directory may have grown.
            if attr.size != names.as_ref().map_or(0, |names| names.entries.len() as u64) {
                return Err(FsError::NotEmpty);
            }
            let quotas = self.frontend()?.quotas();
            let credit = quotas.open_credit(ctx, root).await;
            if !quotas.refill_credit(&ctx.cred, root).await {
                return Err(FsError::Busy);
            }
            if let Some(credit) = credit {
                env::spawn(keep_credit(Arc::downgrade(self), (client, root, id), credit));
            }
            let now = SystemClock::new().now();
            let grant = Box::new(TreeGrant { id, attr, cred: ctx.cred.clone(), now, numbers });
            Ok(match names {
                Some(names) => TreeAnswer::GrantedExisting(grant, names),
                None => TreeAnswer::Granted(grant),
            })
        };
        let grant = granting.await.inspect_err(|_| self.delegating.give_back(id))?;
        let mut trees = self.trees.granted.lock();
        if trees.len() == trees.capacity() {
            trees.retain(|root, _| self.delegating.is_buffered(NOBODY, *root));
            let left = trees.len();
            trees.reserve(left);
        }
        trees.insert(root, (id, channel_of(ctx)));
        Ok(grant)
    }

    /// Recalls the tree below `dir`, if another client has it.
    pub(super) async fn recall_tree(&self, ctx: &Ctx, dir: FileId) -> FsResult<()> {
        self.trees.users.note(ctx.client, dir);
        if self.is_others_tree(ctx, dir) {
            Box::pin(self.delegating.clear(ctx, &[(dir, Need::Change)])).await?;
        }
        Ok(())
    }

    /// Reads entries of `dir`, at a time when no other client has the tree below it.
    pub(super) async fn read_entries<T, F>(&self, ctx: &Ctx, dir: FileId, read: impl Fn() -> F) -> FsResult<T>
    where
        F: Future<Output = FsResult<T>>,
    {
        loop {
            self.recall_tree(ctx, dir).await?;
            let reply = read().await;
            if !self.is_others_tree(ctx, dir) {
                return reply;
            }
        }
    }

    fn is_others_tree(&self, ctx: &Ctx, dir: FileId) -> bool {
        !ctx.restores
            && !ctx.again
            && self.trees.granted.lock().contains_key(&dir)
            && self.delegating.is_buffered(ctx.client, dir)
    }
}
