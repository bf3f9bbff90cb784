//! Executes the requests of head sessions, each once.
//!
//! A change runs in a task of its own, which outlives the connection, and its outcome is cached. A call that
//! is resent after a reconnect gets that outcome. This covers the state that lives only in the owner's memory,
//! such as opens and locks; across a change of owner, the request's identity in the shard's log does the rest.

use super::{Heads, Table, paths};
use crate::sessions::suspension::Suspensions;
use bytes::Bytes;
use fabric::Peer;
use rpc::callback::WriteSeq;
use rpc::wire::{self, Answer, CallId, Piggyback, RequestNote};
use std::sync::Arc;
use tokio::sync::{Notify, watch};
use types::FsError;
use vfs::{ClientId, Ctx, FsResult, Lock, Reply, Request};

/// A request with its context and note.
type HeadRequest = (Ctx, Request, Option<RequestNote>);

/// A reply, with the sequence number if it is that of a write.
type Outcome = FsResult<(Reply, Option<WriteSeq>)>;

/// The latest call of a slot.
pub(super) struct CachedCall {
    sequence: u64,
    /// `None` while the call runs.
    outcome: watch::Receiver<Option<Outcome>>,
    /// The client that the call gives state. The outcome is void once that client has been ended.
    pub(super) client: Option<ClientId>,
    /// For a lock request that may block: the request, and the signal that interrupts it.
    blocking: Option<(Lock, Arc<Notify>)>,
}

impl CachedCall {
    /// Whether the call was deferred, and is to be executed again when it is resent.
    fn is_deferred(&self) -> bool {
        matches!(*self.outcome.borrow(), Some(Err(FsError::Delay | FsError::Grace | FsError::Uncertain)))
    }
}

impl Table {
    /// Whether `client` belongs to a connected or suspended session other than `session`.
    fn is_served_elsewhere(&self, client: ClientId, session: ClientId, suspensions: &Suspensions) -> bool {
        let other = self.clients.get(&client).filter(|bound| bound.session != session);
        other.and_then(|bound| self.sessions.get(&bound.session)).is_some_and(|other| other.peer.is_some())
            || other.is_some_and(|bound| suspensions.has(bound.session))
    }
}

impl Heads {
    /// Answers a request of `session`.
    pub(in crate::sessions) async fn request(
        self: &Arc<Self>,
        peer: &Peer,
        session: ClientId,
        id: Option<CallId>,
        request: HeadRequest,
    ) -> (Answer, Bytes) {
        // A local session loses its connection only with the tenure, so it resends nothing to this owner. A blocked
        // lock must be found to be cancelled, and ending a client must outlive the caller.
        let needs_task = matches!(request.1, Request::Lock(Lock { wait: true, .. }) | Request::EndClient(_));
        let id = id.filter(|_| needs_task || !self.vfs.head_sessions().is_local(session));
        let outcome = match id {
            Some(id) => Box::pin(self.execute_once(peer, session, id, request)).await,
            None => Box::pin(self.execute(session, request)).await,
        };
        let written = outcome.as_ref().ok().and_then(|(_, written)| *written);
        wire::split_reply(outcome.map(|(reply, _)| reply), written.map(Piggyback::Written))
    }

    /// Interrupts the session's blocked requests for `lock`.
    pub(in crate::sessions) fn cancel_lock(&self, session: ClientId, lock: &Lock) {
        let table = self.table.lock();
        let calls = table.sessions.get(&session).into_iter().flat_map(|state| state.calls.values());
        for (blocked, interrupt) in calls.filter_map(|call| call.blocking.as_ref()) {
            if *blocked == (Lock { open: blocked.open, ..lock.clone() }) {
                interrupt.notify_one();
            }
        }
    }

    async fn execute_once(
        self: &Arc<Self>,
        peer: &Peer,
        session: ClientId,
        id: CallId,
        request: HeadRequest,
    ) -> Outcome {
        let written = if let Request::Write(write) = &request.1 { Some(write.file) } else { None };
        let blocking = match &request.1 {
            Request::Lock(lock) if lock.wait => Some((lock.clone(), Arc::new(Notify::new()))),
            _ => None,
        };
        let interrupt = blocking.as_ref().map(|(_, interrupt)| interrupt.clone());
        let client = rpc::wire::HeadClient::of(&request.0, &request.1).first().map(|bound| bound.client);
        let (mut outcome, sender) = {
            let mut table = self.table.lock();
            let state = table.sessions.get_mut(&session);
            // The answer goes nowhere: a connection that has been replaced is closed.
            let state =
                state.filter(|state| state.connection == Some(peer.connection)).ok_or(FsError::Delay)?;
            match state.calls.get(&id.slot) {
                // The caller has given up on this call.
                Some(call) if call.sequence > id.sequence => return Err(FsError::StaleRequest),
                Some(call) if call.sequence == id.sequence && !call.is_deferred() => {
                    (call.outcome.clone(), None)
                }
                _ => {
                    let (sender, outcome) = watch::channel(None);
                    let call =
                        CachedCall { sequence: id.sequence, outcome: outcome.clone(), client, blocking };
                    let replaced = state.calls.insert(id.slot, call);
                    debug_assert!(
                        replaced.is_none_or(|it| it.sequence < id.sequence || it.is_deferred()),
                        "a head's call is executed once"
                    );
                    (outcome, Some(sender))
                }
            }
        };
        let is_resent = sender.is_none();
        if let Some(sender) = sender {
            let this = self.clone();
            env::spawn(async move {
                let executing = Box::pin(this.execute(session, request));
                let outcome = match interrupt {
                    None => executing.await,
                    Some(interrupt) => tokio::select! {
                        biased;
                        outcome = executing => outcome,
                        () = interrupt.notified() => Err(FsError::Interrupted),
                    },
                };
                // An abandoned call has no receiver.
                let _ = sender.send(Some(outcome));
            });
        }
        let outcome = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        match (outcome.unwrap_or(Err(FsError::Io))?, written) {
            // A fence since the first attempt has dropped the record of this write, so it must not be retained.
            ((Reply::Write(reply), _), Some(file)) if is_resent => {
                Ok((Reply::Write(self.vfs.made_durable(file, reply).await?), None))
            }
            (reply, _) => Ok(reply),
        }
    }

    async fn execute(
        self: &Arc<Self>,
        session: ClientId,
        (mut ctx, request, remark): HeadRequest,
    ) -> Outcome {
        ctx.from_head = true;
        let clients = rpc::wire::HeadClient::of(&ctx, &request);
        for client in &clients {
            self.take_client(session, *client).await;
        }
        let reply = match (request, remark) {
            (Request::Write(write), None) if !self.vfs.head_sessions().is_local(session) => {
                let (reply, written) = Box::pin(self.vfs.head_sessions().write(session, &ctx, write)).await?;
                return Ok((Reply::Write(reply), Some(written)));
            }
            (Request::Commit(commit), Some(RequestNote::Noted(noted))) => {
                let ctx = Ctx { client: session, ..ctx };
                Box::pin(self.vfs.commit_noted(&ctx, commit, noted)).await.map(Reply::Commit)
            }
            (_, Some(_)) => Err(FsError::Invalid),
            (Request::EndClient(end), None) if !ctx.again => {
                Box::pin(self.end_for(session, end.client)).await.map(Reply::EndClient)
            }
            (Request::LookupPath(path), None) => {
                Box::pin(paths::lookup_path(&self.vfs, session, &ctx, path)).await.map(Reply::LookupPath)
            }
            (request @ Request::Stage(_), None) => {
                // The next owner keeps the nameless file only if it expects the client to reclaim it.
                self.vfs.backend().expect_back(ctx.client).await?;
                request.run(&*self.vfs, &ctx).await
            }
            (request, None) => request.run(&*self.vfs, &ctx).await,
        };
        // A client that was ended while the request ran must not keep what it got.
        for client in clients.into_iter().filter(|bound| !bound.is_kept).map(|bound| bound.client) {
            if self.end_if_unbound(client) {
                return Err(FsError::Interrupted);
            }
        }
        reply.map(|reply| (reply, None))
    }

    /// Ends `client` at the request of `session`, or the session itself.
    async fn end_for(&self, session: ClientId, client: ClientId) -> FsResult<()> {
        if client == session {
            self.end_session(session).await;
            return Ok(());
        }
        // A head ends the clients that fall silent, and that includes those that have moved to another node.
        self.heads_recovered().await;
        let suspensions = &self.mounts.suspensions;
        self.end(|table| {
            Vec::from_iter((!table.is_served_elsewhere(client, session, suspensions)).then_some(client))
        })
        .await
    }
}
