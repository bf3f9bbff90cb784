//! Sessions with several owners.
//!
//! A session is connected to every owner. The first decides which session a client belongs to and when a client
//! or a session has ended, and passes that on, so no two owners can come to different verdicts. The others only
//! fence a session that is away, and drop what they keep of the session itself.

use crate::recall::coherent::Coherent;
use crate::sessions::mounts::MountRegistry;
use frontend::owners::{OwnerCall, Owners, Topic};
use rpc::wire::HeadClient;
use serde::{Deserialize, Serialize};
use types::{Cred, FsError};
use vfs::{ClientId, Ctx, EndClient, FsResult, OwnerId, Reclaimed, Vfs};

/// A message about sessions.
#[derive(Serialize, Deserialize)]
pub(crate) enum SessionCall {
    /// Returns once the receiver serves clients.
    Ready,
    /// To the first owner: give a client to this head session.
    Bind(ClientId, HeadClient),
    /// To the first owner: end a client unless it belongs to a head session. The reply is whether it does not.
    EndIfUnbound(ClientId),
    /// To the first owner: a session has been away for too long. End it, unless it is known there.
    EndIfUnknown(ClientId),
    /// A client now belongs to another head session.
    Moved(ClientId),
    /// These clients of head sessions are about to be ended.
    Ending(Vec<ClientId>),
    /// The first owner has ended a client or a session.
    Ended(ClientId, Departure),
    /// These clients have finished reclaiming.
    Reclaimed(Vec<ClientId>),
    /// A head session has restored its state.
    Restored(ClientId),
    /// The sender is about to fence a session, which can then replay nothing anywhere: commit its writes.
    Fencing(ClientId),
}

/// What has ended.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Departure {
    /// A client that is not a session.
    Client,
    /// A session that may still be running.
    Session,
    /// A mount that was unmounted, so that its cache leases end too.
    Unmount,
}

impl OwnerCall for SessionCall {
    const TOPIC: Topic = Topic::Sessions;
    type Reply = bool;
}

pub(super) fn root(client: ClientId) -> Ctx {
    Ctx { client, ..Ctx::new(Cred::root()) }
}

impl Coherent {
    pub(crate) fn session_owners(&self) -> SessionOwners<'_> {
        SessionOwners(self)
    }
}

/// This owner's part in the decisions about sessions that all owners share.
#[derive(Clone, Copy)]
pub(crate) struct SessionOwners<'a>(&'a Coherent);

impl<'a> SessionOwners<'a> {
    /// The owners of the tenure, if there are several.
    pub(crate) fn several(self) -> Option<&'a Owners> {
        self.0.registry().map(MountRegistry::owners).filter(|owners| !owners.is_alone())
    }

    /// Whether this owner follows the decisions of another.
    pub(crate) fn follows(self) -> bool {
        self.several().is_some_and(|owners| !owners.is_first())
    }

    /// Sends a call to the other owners, if there are any, and waits for them.
    pub(crate) async fn notify_others(self, call: SessionCall) -> FsResult<()> {
        match self.several() {
            Some(owners) => Box::pin(owners.call_others(call)).await.map(drop),
            None => Ok(()),
        }
    }

    pub(crate) async fn ask_first(self, call: SessionCall) -> FsResult<bool> {
        Box::pin(self.several().ok_or(FsError::Io)?.call(OwnerId::FIRST, call)).await
    }

    /// Ends a session that is gone for good, at all owners. An owner other than the first only asks for that.
    pub(crate) async fn end_session_everywhere(self, session: ClientId) {
        if self.several().is_none() {
            return self.0.end_mount(session).await;
        }
        self.0.subscribers().unregister(session).await;
        let ending = async {
            if self.follows() {
                return self.ask_first(SessionCall::EndIfUnknown(session)).await.map(drop);
            }
            self.0.end_client(&root(session), EndClient { client: session }).await?;
            self.notify_others(SessionCall::Ended(session, Departure::Session)).await
        };
        if let Err(error) = ending.await {
            tracing::warn!(%error, "cannot end a departed client: its opens and locks remain");
        }
    }

    /// Handles [`SessionCall::Ended`].
    pub(super) async fn follow_end(self, client: ClientId, departure: Departure) -> FsResult<()> {
        if departure != Departure::Client {
            // A session that is still running subscribes again with its next poll.
            self.0.subscribers().remove(client);
            self.0.away(client);
            if departure == Departure::Unmount {
                self.0.left(client);
            }
            self.0.subscribers().unregister(client).await;
        }
        self.0.end_client(&root(client), EndClient { client }).await
    }

    /// Ends the reclaims of these clients at this owner.
    pub(super) async fn end_reclaims(self, clients: &[ClientId]) {
        for &client in clients {
            if let Err(error) = self.0.reclaimed(&root(client), Reclaimed { client }).await {
                tracing::warn!(%error, "cannot end a client's reclaim: the grace period goes on");
            }
        }
    }
}
