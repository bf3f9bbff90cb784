//! The operations whose effects a head session records. Each runs to completion even if its caller is
//! cancelled, so that the session's tables match the owner's.

use super::{HeadSession, revocations};
use crate::links::{Connected, Scope, To};
use crate::opens::OpenFile;
use crate::session::{FAREWELL, Shared, all_owners};
use bytes::Bytes;
use rpc::wire::Call;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use types::{ByteRange, FsError};
use vfs::*;

/// Interval between requests to interrupt a blocked lock. One may overtake the lock, or reach an old owner.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

impl Shared {
    /// Waits for an owner, and then runs `work` to completion. A caller that is cancelled while there is no
    /// owner leaves nothing behind.
    pub(crate) async fn detached<T, F>(
        self: &Arc<Self>,
        ctx: &Ctx,
        work: impl FnOnce(Arc<Shared>, Ctx) -> F,
    ) -> FsResult<T>
    where
        T: Send + 'static,
        F: Future<Output = FsResult<T>> + Send + 'static,
    {
        self.await_owner(ctx).await?;
        self.run_detached(ctx, work).await
    }

    /// Waits for a connection. Fails if the client of `ctx` has lost state meanwhile.
    async fn await_owner(&self, ctx: &Ctx) -> FsResult<()> {
        let client = self.client_at_owner(ctx.client);
        let of_client = |head: &HeadSession| Some(head.clients.lock().get(&client)?.has_lost.clone());
        let has_lost = self.head.as_ref().and_then(of_client);
        self.links.any().await?;
        if has_lost.is_some_and(|has_lost| has_lost.load(Ordering::Acquire)) {
            Err(FsError::Io)
        } else {
            Ok(())
        }
    }

    /// Runs `work` to completion.
    pub(crate) async fn run_detached<T, F>(
        self: &Arc<Self>,
        ctx: &Ctx,
        work: impl FnOnce(Arc<Shared>, Ctx) -> F,
    ) -> FsResult<T>
    where
        T: Send + 'static,
        F: Future<Output = FsResult<T>> + Send + 'static,
    {
        let work =
            Box::pin(work(self.clone(), Ctx { client: self.client_at_owner(ctx.client), ..ctx.clone() }));
        let (sender, outcome) = oneshot::channel();
        env::start_here(&Handle::current(), async move { drop(sender.send(work.await)) });
        outcome.await.unwrap_or(Err(FsError::Io))
    }

    /// Commits the retained writes whose replay would undo `request`: it would move the modification time, or
    /// mark the content as newer than its system attributes.
    pub(crate) async fn commit_before(&self, ctx: &Ctx, request: &Request) -> FsResult<()> {
        let file = match request {
            Request::Put(Put { source: PutSource::Staged(file), .. }) => *file,
            Request::SetSystem(SetSystem { file, .. }) | Request::Retain(Retain { file, .. }) => *file,
            Request::SetAttrOf(of) if of.set.mtime.is_some() && of.set.size != Some(0) => of.file,
            _ => return Ok(()),
        };
        if self.retained.has(file) && !ctx.again {
            self.commit(file, ByteRange::ALL).await?;
        }
        // A staged file that has lost a write must not get a name.
        if matches!(request, Request::Put(_)) && self.opens.has_lost(file) {
            Err(FsError::Io)
        } else {
            Ok(())
        }
    }

    pub(crate) async fn open_unnamed(&self, ctx: &Ctx, request: Request) -> FsResult<OpenReply> {
        let (Reply::Stage(reply) | Reply::Tmpfile(reply), _guard) = self.change(ctx, request).await? else {
            return Err(FsError::Io);
        };
        let open = self.opens.add(OpenFile {
            file: reply.attr.file,
            client: ctx.client,
            access: OpenAccess { read: true, write: true },
            deny: OpenAccess::default(),
            there: Some(reply.open),
            is_lost: false,
            is_closing: false,
            loss: None,
            handle: None,
        });
        Ok(OpenReply { open, ..reply })
    }

    /// The open stays in the table until the owner replies, so that a resend names it rightly at a new owner.
    pub(crate) async fn close_for_head(self: &Arc<Self>, ctx: &Ctx, request: Close) -> FsResult<()> {
        let close = |shared: Arc<Shared>, ctx: Ctx| async move {
            let open = request.open;
            let revoked = shared.opens.revoked().into_iter().find(|(_, other)| *other == open);
            let outcome = match shared.ask(&ctx, request.into()).await {
                Ok((_, _guard)) => shared.opens.remove(open).map(drop),
                // The open is lost, or the caller never had it.
                Err(FsError::BadOpen) => shared.opens.remove(open).map(drop),
                Err(error @ (FsError::NotDone | FsError::Delay | FsError::Grace)) => Err(error),
                Err(error) => shared.opens.remove(open).and(Err(error)),
            };
            if let Some((client, _)) = revoked {
                revocations::after_close(&shared, client);
            }
            outcome
        };
        self.run_detached(ctx, close).await
    }

    pub(crate) async fn write_for_head(
        self: &Arc<Self>,
        head: &HeadSession,
        ctx: &Ctx,
        request: Write,
    ) -> FsResult<WriteReply> {
        let range = match request.offset {
            WriteOffset::At(offset) => ByteRange::new(offset, request.data.len() as u64),
            WriteOffset::End => ByteRange::ALL,
        };
        let turn = head.write_order.turn(request.file, range).await;
        // Taken first: a loss right after the write must show at the commit.
        let verifier = head.verifier(request.file);
        let write = |shared: Arc<Shared>, ctx: Ctx| async move {
            let reply = shared.write_any_way(&ctx, request, false).await;
            drop(turn);
            reply
        };
        Ok(WriteReply { verifier, ..self.detached(ctx, write).await? })
    }

    pub(crate) async fn lock_for_head(
        self: &Arc<Self>,
        head: &HeadSession,
        ctx: &Ctx,
        mut request: Lock,
    ) -> FsResult<()> {
        request.owner.client = head.client_at_owner(request.owner.client);
        // An unlock is recorded before it is sent, and this one is not going to be executed.
        if ctx.again {
            return Err(FsError::NotDone);
        }
        if request.kind == LockKind::Unlock {
            return self
                .run_detached(ctx, |shared, ctx| async move { shared.lock(&ctx, request).await })
                .await;
        }
        if !request.wait {
            return self.detached(ctx, |shared, ctx| async move { shared.lock(&ctx, request).await }).await;
        }
        self.await_owner(ctx).await?;
        let (sender, outcome) = oneshot::channel();
        let (received, receipt) = oneshot::channel();
        env::spawn(self.clone().wait_for_lock(ctx.clone(), request, sender, receipt));
        let outcome = outcome.await.unwrap_or(Err(FsError::Io));
        // The task is gone only if the runtime is.
        let _ = received.send(());
        outcome
    }

    /// Runs a lock request that may block. If the caller is cancelled, interrupts the wait, and releases a
    /// lock that was granted meanwhile.
    async fn wait_for_lock(
        self: Arc<Self>,
        ctx: Ctx,
        request: Lock,
        mut sender: oneshot::Sender<FsResult<()>>,
        receipt: oneshot::Receiver<()>,
    ) {
        let cancelling = async {
            sender.closed().await;
            while let Ok(Connected { member: client, .. }) = self.links.reach(To::File(request.file)).await {
                // A lost call is repeated.
                let _ = client.call(Call::CancelLock { lock: request.clone() }, Bytes::new(), None).await;
                tokio::time::sleep(CANCEL_INTERVAL).await;
            }
        };
        let mut locking = pin!(self.lock(&ctx, request.clone()));
        let outcome = tokio::select! {
            outcome = &mut locking => outcome,
            () = cancelling => locking.await,
        };
        let is_granted = outcome.is_ok();
        let is_received = sender.send(outcome).is_ok() && receipt.await.is_ok();
        if is_granted && !is_received {
            let unlock = Lock { open: None, kind: LockKind::Unlock, wait: false, ..request.clone() };
            let ctx = Ctx { impatient: false, ..ctx.clone() };
            if let Err(error) = self.lock(&ctx, unlock).await {
                tracing::warn!(%error, file = %request.file, "cannot release the lock of a cancelled request");
            }
        }
    }

    /// Ends a client, or the session itself after `flush`.
    pub(crate) async fn end_for_head(
        self: &Arc<Self>,
        head: &HeadSession,
        ctx: &Ctx,
        client: ClientId,
        flush: impl Future<Output = FsResult<()>>,
    ) -> FsResult<()> {
        if ctx.again {
            return Err(FsError::NotDone);
        }
        if client == head.session {
            let farewell = async {
                let flushed = flush.await;
                all_owners::send(self, ctx, EndClient { client }.into()).await.and(flushed)
            };
            return tokio::time::timeout(FAREWELL, farewell).await.unwrap_or(Err(FsError::Delay));
        }
        let client = head.client_at_owner(client);
        let end = |shared: Arc<Shared>, ctx: Ctx| async move {
            all_owners::send(&shared, &ctx, EndClient { client }.into()).await
        };
        if let Some(state) = head.clients.lock().remove(&client) {
            state.has_lost.store(true, Ordering::Release);
        }
        head.delegations.revoke_all_of(&[client].into(), &Scope::All);
        self.opens.forget_client(client);
        self.behind.forget_locks_of(client, &Scope::All);
        self.run_detached(ctx, end).await
    }
}
