//! Coherence for head sessions. A session retains the unstable writes of all its clients, so the session is
//! the party that receives callbacks and is fenced.

use super::Coherent;
use crate::recall::delegations::DelegationTable;
use crate::sessions::mounts::MountRegistry;
use rpc::callback::{Callback, WriteSeq};
use rpc::delegation::{Claim, DelegationCall, Refusal};
use rpc::wire::Answer;
use types::{ByteRange, Delegation, FileId, FsError};
use vfs::*;

impl Coherent {
    pub(crate) fn head_sessions(&self) -> HeadSessions<'_> {
        HeadSessions(self)
    }

    /// The file system below.
    pub(crate) fn backend(&self) -> &dyn Backend {
        &*self.inner
    }

    /// The registry of sessions, if there is one.
    pub(crate) fn registry(&self) -> Option<&MountRegistry> {
        self.returning.as_deref()
    }

    /// The client of an open, if this owner has that open.
    pub(crate) fn client_of(&self, open: OpenId) -> Option<ClientId> {
        frontend::ClientRecords(self.frontend.as_deref()?.clone()).client_of(open)
    }

    /// Commits the write that `reply` acknowledges, unless it is durable.
    pub(crate) async fn made_durable(&self, file: FileId, reply: WriteReply) -> FsResult<WriteReply> {
        if reply.durability != Durability::Unstable {
            return Ok(reply);
        }
        Box::pin(self.inner.commit(&Ctx::new(types::Cred::root()), Commit { file, range: ByteRange::ALL }))
            .await?;
        Ok(WriteReply { durability: Durability::File, ..reply })
    }
}

/// The coherence of head sessions.
#[derive(Clone, Copy)]
pub(crate) struct HeadSessions<'a>(&'a Coherent);

impl<'a> HeadSessions<'a> {
    /// Whether this is the session of a standalone node's own heads.
    pub(crate) fn is_local(self, session: ClientId) -> bool {
        self.0.local.as_ref().is_some_and(|local| local.id == session)
    }

    pub(crate) fn delegations(self) -> &'a DelegationTable {
        &self.0.delegating
    }

    /// Answers a call of `session` about the delegation of `file` to `client`.
    pub(crate) async fn delegation(
        self,
        session: ClientId,
        client: ClientId,
        file: FileId,
        call: DelegationCall,
    ) -> Answer {
        match call {
            DelegationCall::Take { kind, claim, recall_timeout } => {
                if kind == Delegation::Behind || !self.0.delegating.relay(client, session, recall_timeout) {
                    return Answer::Delegated(Err(Refusal(NotDelegated::NotSupported)));
                }
                let restores = claim == Claim::OfSession && self.0.may_return(session);
                let ctx = Ctx { client, impatient: true, restores, ..Ctx::new(types::Cred::root()) };
                let request = Delegate { file, kind, reclaim: claim != Claim::New };
                return Answer::Delegated(self.0.delegate(&ctx, request).await.map_err(Refusal));
            }
            DelegationCall::Return(id) => self.0.delegating.returned_by(session, client, file, id),
            DelegationCall::IsUnchanged(question, true) => self.0.listeners.answered(question),
            DelegationCall::IsUnchanged(question, false) => self.0.listeners.declined(question),
        }
        Answer::Noted
    }

    /// Subscribes a head session that has connected. `is_new`: it has no state from an earlier connection.
    pub(crate) async fn subscribe(self, session: ClientId, is_new: bool) {
        self.0.listeners.remove(session);
        self.0.subscribers().add(session, None, is_new).await;
    }

    /// Fences a disconnected head session, so that overwrites no longer wait for it.
    pub(crate) async fn fence(self, session: ClientId) {
        if self.0.delegating.pass(session).await.is_ok() {
            self.0.unsynced.end_client(session);
        }
    }

    /// Notifies a head session that `client` now belongs to another one.
    pub(crate) fn notify_moved(self, session: ClientId, client: ClientId) {
        // A disconnected session learns it when it attaches its clients again.
        let _ = self.0.listeners.notify(session, Callback::Moved { client });
    }

    /// Handles a write that `session` retains until it is durable.
    ///
    /// # Errors
    /// Also [`FsError::Io`] for a replay after other clients have proceeded without it.
    pub(crate) async fn write(
        self,
        session: ClientId,
        ctx: &Ctx,
        request: Write,
    ) -> FsResult<(WriteReply, WriteSeq)> {
        if ctx.restores && !self.0.may_return(session) {
            return Err(FsError::Io);
        }
        let (file, of_session) = (request.file, Ctx { client: session, ..ctx.clone() });
        match self.0.write_retained_by(&of_session, ctx, request).await? {
            // The session was disconnected, so the write is not tracked and must not be retained.
            (reply, 0) => Ok((self.0.made_durable(file, reply).await?, 0)),
            tracked => Ok(tracked),
        }
    }
}
