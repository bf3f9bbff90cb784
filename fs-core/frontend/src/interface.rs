//! The VFS interface of the frontend: audits each request, and runs it as its [`Operation`] prescribes.

use crate::owners::holds::{Delegated, under};
use crate::propose::run_to_completion;
use crate::{Frontend, activity, audit, ops};
use std::any::Any;
use std::sync::{Arc, OnceLock};
use types::{DelegationId, Feature, FileId, FileKind, FsError, Name};
use vfs::*;

/// `execute` calls the request's function in [`ops`].
async fn run<O: Operation>(
    frontend: &Frontend,
    ctx: &Ctx,
    request: O,
    execute: impl for<'a> FnOnce(&'a Frontend, &'a Ctx, O) -> BoxFuture<'a, FsResult<O::Reply>> + Send + 'static,
) -> FsResult<O::Reply> {
    let pending = match audit::log_for(ctx) {
        Some(log) => frontend.audit().begin_audit(log, ctx, request.clone().into()).await,
        None => None,
    };
    let (route, written) = (request.route(), activity::written_bytes(&request));
    if ctx.restores
        && let Route::File(file) = route
    {
        Box::pin(frontend.removals().admit_recovery(file.fs)).await?;
    }
    let result = match (O::RETRY, O::CANCELLATION) {
        (Retry::NotRecorded, _) if ctx.again => Err(FsError::NotDone),
        (_, Cancellation::Allowed) => execute(frontend, ctx, request).await,
        (_, Cancellation::Ignored) => {
            let (frontend, ctx) = (frontend.clone(), ctx.clone());
            // The new task inherits the holds of the coherence layer.
            run_to_completion(under(Vec::new(), async move { execute(&frontend, &ctx, request).await })).await
        }
    };
    let bytes = result.as_ref().map_or((0, 0), |reply| (activity::read_bytes(reply), written));
    activity::record(frontend, ctx, route, bytes);
    if let Some(pending) = pending {
        let reply = result.as_ref().map(|reply| reply as &(dyn Any + Sync));
        frontend.audit().end_audit(pending, reply.map_err(|error| *error)).await;
    }
    result
}

/// Runs an open with [`CreateHow::Guarded`], for a caller that has recalled nothing of a file at that name. With
/// `delegates`, a file at another owner may come with a lease on its attributes, and its write-behind delegation.
///
/// # Errors
/// Those of the open, and [`FsError::NotDone`] if an earlier attempt has created the file. Other clients may be using
/// that file, so it is not opened.
#[env::boxed]
pub async fn open_new(
    frontend: &Frontend,
    ctx: &Ctx,
    request: Open,
    delegates: bool,
) -> FsResult<(OpenReply, Option<Delegated>)> {
    let delegation = Arc::new(OnceLock::new());
    let result = delegation.clone();
    let reply = run(frontend, ctx, request, move |this, ctx, request| {
        Box::pin(async move {
            let (reply, delegated) = ops::open_new(this, ctx, request, delegates).await?;
            result.get_or_init(|| delegated);
            Ok(reply)
        })
    })
    .await?;
    Ok((reply, delegation.get().copied().flatten()))
}

macro_rules! implement {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $reply:ty;)*) => {
        #[env::boxed]
        impl Vfs for Frontend {
            $(async fn $method(&self, ctx: &Ctx, request: $request) -> FsResult<$reply> {
                run(self, ctx, request, |this, ctx, request| Box::pin(ops::$method(this, ctx, request))).await
            })*

            fn tenant(&self) -> &'static str {
                tenant::DEFAULT
            }

            async fn connected(&self) {}

            // Only the coherence layer grants delegations, and only a mount's client buffers writes.
            fn subscribe(&self, _: Subscription, _: CallbackHandler) {}

            async fn delegate(&self, _: &Ctx, _: Delegate) -> Result<DelegationId, NotDelegated> {
                Err(NotDelegated::NotSupported)
            }

            fn give_back(&self, _: DelegationId) {}

            async fn settle(&self, _: FileId, _: OpenId) -> FsResult<()> {
                Ok(())
            }

            async fn sync_directory(&self, _: FileId) -> FsResult<()> {
                Ok(())
            }

            fn take_loss(&self, _: FileId, _: OpenId) -> FsResult<()> {
                Ok(())
            }
        }
    };
}

with_operations!(implement);

#[env::boxed]
impl Backend for Frontend {
    async fn resolve(&self, dir: FileId, name: Name) -> FsResult<(FileId, FileKind)> {
        ops::resolve(self, dir, &name).await
    }

    async fn accepts_batches(&self, root: Option<FileId>) -> bool {
        self.supports(Feature::WriteBehind)
            && match root {
                Some(root) => self.may_buffer(root).await,
                None => true,
            }
    }

    async fn reserve_inodes(&self, ctx: &Ctx, root: FileId, extends: bool) -> FsResult<Vec<FileId>> {
        ops::reserve_inodes(self, ctx, root, extends).await
    }

    async fn apply_batch(&self, ctx: &Ctx, batch: Batch) -> FsResult<()> {
        if ctx.restores {
            self.removals().admit_recovery(batch.root.fs).await?;
        }
        activity::record(self, ctx, Route::File(batch.root), (0, batch.data.len() as u64));
        let (this, ctx) = (self.clone(), ctx.clone());
        run_to_completion(async move { ops::apply_batch(&this, &ctx, batch).await }).await
    }

    fn hold(&self, file: FileId, client: ClientId, locks: &[Lock]) {
        self.locks.hold(file, client, locks);
    }

    fn open_elsewhere(&self, file: FileId, client: ClientId) -> OpenElsewhere {
        self.locks.elsewhere(file, client)
    }

    fn readers_elsewhere(&self, file: FileId, client: ClientId) -> Vec<ClientId> {
        let readers = self.locks.read(file, |locks| locks.other_readers(locking::Client(client.0)));
        readers.into_iter().map(|reader| ClientId(reader.0)).collect()
    }

    async fn expect_back(&self, client: ClientId) -> FsResult<()> {
        let (this, holds) = (self.clone(), locking::Holds::open(locking::ShareAccess::NONE));
        run_to_completion(async move { this.reclaim().note_holds(client, holds).await }).await
    }

    fn may_claim(&self, client: Option<ClientId>) -> bool {
        self.reclaim().clients.in_grace() && client.is_none_or(|client| self.reclaim().clients.owes(client))
    }

    async fn break_caching(&self, ctx: &Ctx, file: FileId, used: CacheUse) -> FsResult<Option<CacheGuard>> {
        ops::break_caching(self, ctx, file, used).await
    }

    fn knows_grant(&self, client: ClientId, write: &WriteDirect) -> bool {
        self.write_back().grants.find(client, write).is_some()
    }

    fn caches_writes(&self, asker: ClientId, file: FileId) -> bool {
        ops::caches_writes(self, asker, file)
    }

    fn reclaiming(&self) -> Vec<ClientId> {
        self.reclaim().clients.owed()
    }

    async fn all_claimed(&self) {
        self.reclaim().clients.grace_is_over().await;
    }
}
