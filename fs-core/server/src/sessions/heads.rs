//! Head sessions: the connections over which the protocol servers of each node reach the owner.
//!
//! A session carries the requests of many clients, and each client belongs to the session that last gave it
//! state. A *kept* client (NFS) has a stored record and can move to another node; the others (SMB, S3) are the
//! session's *own* and end with it. `calls` executes requests; `expiry` ends what no session claims.

mod calls;
mod delegations;
mod expiry;
mod paths;

use crate::recall::coherent::Coherent;
use crate::recall::delegations::Unreachable;
use crate::sessions::cluster::LeaseGate;
use crate::sessions::mounts::POLL_INTERVAL;
use crate::sessions::serve::{ServeOptions, Service};
use crate::sessions::suspension;
use calls::CachedCall;
use env::SpawnOn;
use fabric::Peer;
use parking_lot::Mutex;
use rpc::wire::{Answer, CallSlot, HeadClient};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::Mutex as AsyncMutex;
use types::Cred;
use vfs::{ClientId, Ctx, Reclaimed, Vfs};

fn root(client: ClientId) -> Ctx {
    Ctx { client, ..Ctx::new(Cred::root()) }
}

/// The head sessions of one tenure.
pub(super) struct Heads {
    vfs: Arc<Coherent>,
    options: ServeOptions,
    mounts: Arc<Service>,
    lease: Arc<LeaseGate>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    sessions: HashMap<ClientId, Session>,
    /// The session of each connection that has not ended.
    connections: HashMap<u64, ClientId>,
    clients: HashMap<ClientId, Binding>,
    /// Clients that are being ended. No session gets them meanwhile.
    ending: HashSet<ClientId>,
}

#[derive(Default)]
struct Session {
    /// The current connection. Changes that arrive on an older one are dropped.
    peer: Option<Peer>,
    /// The number of the latest connection; `None` if the session has not connected to this owner.
    connection: Option<u64>,
    /// The session's own clients have not been ended since it last recovered.
    is_intact: bool,
    /// Held by a greeting and by each step of expiry, so that they do not interleave.
    transition: Arc<AsyncMutex<()>>,
    calls: HashMap<CallSlot, CachedCall>,
}

/// The session that a client belongs to.
#[derive(Clone, Copy)]
struct Binding {
    session: ClientId,
    is_kept: bool,
}

impl Table {
    fn restored(&mut self, session: ClientId) {
        if let Some(state) = self.sessions.get_mut(&session) {
            state.is_intact = true;
            state.calls.retain(|slot, _| matches!(slot, CallSlot::Channel(_)));
        }
    }
}

impl Heads {
    pub(super) fn new(
        vfs: Arc<Coherent>,
        options: ServeOptions,
        mounts: Arc<Service>,
        lease: Arc<LeaseGate>,
    ) -> Arc<Heads> {
        Arc::new(Heads { vfs, options, mounts, lease, table: Mutex::default() })
    }

    /// The session that has greeted on this connection.
    pub(super) fn session_of(&self, peer: &Peer) -> Option<ClientId> {
        self.table.lock().connections.get(&peer.connection).copied()
    }

    pub(super) fn is_connected(&self, session: ClientId) -> bool {
        self.table.lock().sessions.get(&session).is_some_and(|state| state.peer.is_some())
    }

    /// Suspends `session`, unless it has given up this connection.
    pub(super) fn suspend(&self, peer: &Peer, session: ClientId) -> Option<u32> {
        let table = self.table.lock();
        table
            .sessions
            .get(&session)?
            .peer
            .as_ref()
            .filter(|current| current.connection == peer.connection)?;
        suspension::begin(&self.mounts, session, peer.connection)
    }

    /// Makes `peer` the connection of `session`.
    pub(super) async fn hello(&self, peer: &Peer, session: ClientId, is_new: bool) -> Answer {
        let transition = self.table.lock().sessions.entry(session).or_default().transition.clone();
        let _transition = transition.lock().await;
        let may_return = self.vfs.registry().is_none_or(|registry| registry.head_connected(session));
        let (known, replaced) = {
            let mut table = self.table.lock();
            let state = table.sessions.entry(session).or_default();
            if state.connection.is_some_and(|latest| latest > peer.connection) {
                // A delayed greeting on a connection that the session has given up.
                drop(table);
                peer.disconnect();
                return Answer::Noted;
            }
            if state.connection.replace(peer.connection).is_none() {
                state.is_intact = may_return;
            }
            let greeted = (state.is_intact, state.peer.replace(peer.clone()));
            table.connections.insert(peer.connection, session);
            self.mounts.suspensions.end(session);
            greeted
        };
        if let Some(replaced) = replaced {
            replaced.disconnect();
        }
        self.set_delegations_aside(Unreachable::Session(session));
        self.vfs.head_sessions().subscribe(session, is_new).await;
        Answer::Hello { instance: self.options.instance, known }
    }

    /// Binds the clients that a session brings from the previous owner. Returns those that it has lost.
    pub(super) async fn attach(
        &self,
        session: ClientId,
        clients: Vec<HeadClient>,
        is_same_owner: bool,
    ) -> Vec<ClientId> {
        // A session that was fenced may name clients that have since moved, so the others go first.
        if !clients.is_empty() && self.vfs.registry().is_some_and(|registry| !registry.may_return(session)) {
            self.heads_recovered().await;
        }
        let mut lost = Vec::new();
        for client in clients {
            let is_free = |bound: Option<ClientId>| bound.map_or(!is_same_owner, |bound| bound == session);
            if !self.bind(session, client, is_free).await {
                lost.push(client.client);
            }
        }
        lost
    }

    /// The session has restored its state, and these clients have nothing more to reclaim.
    pub(super) async fn restored(&self, session: ClientId, reclaimed: Vec<ClientId>) {
        let clients: Vec<ClientId> = {
            let mut table = self.table.lock();
            table.restored(session);
            let is_elsewhere =
                |client: &ClientId| table.clients.get(client).is_some_and(|bound| bound.session != session);
            reclaimed.into_iter().filter(|client| !is_elsewhere(client)).chain([session]).collect()
        };
        for client in clients {
            if let Err(error) = self.vfs.reclaimed(&root(client), Reclaimed { client }).await {
                tracing::warn!(%error, "cannot end a client's reclaim: the grace period goes on");
            }
        }
    }

    /// Gives `client` to `session`, which is about to give it state.
    pub(super) async fn take_client(&self, session: ClientId, client: HeadClient) {
        self.bind(session, client, |_| true).await;
    }

    /// Gives `client` to `session`, if `allows` agrees to take it from the session that has it now.
    async fn bind(
        &self,
        session: ClientId,
        HeadClient { client, is_kept }: HeadClient,
        allows: impl Fn(Option<ClientId>) -> bool,
    ) -> bool {
        loop {
            {
                let mut table = self.table.lock();
                if !table.ending.contains(&client) {
                    let before = table.clients.get(&client).copied();
                    if !allows(before.map(|before| before.session)) {
                        return false;
                    }
                    let is_kept = is_kept || before.is_some_and(|before| before.is_kept);
                    table.clients.insert(client, Binding { session, is_kept });
                    if let Some(local) = self.vfs.local.as_ref().filter(|_| before.is_none() && !is_kept) {
                        local.records.exempt(client);
                    }
                    let Some(before) = before.filter(|before| before.session != session) else { return true };
                    self.vfs.head_sessions().notify_moved(before.session, client);
                    break;
                }
            }
            Box::pin(tokio::time::sleep(POLL_INTERVAL)).await;
        }
        self.set_delegations_aside(Unreachable::Moved(client));
        true
    }

    /// Waits until the previous owner's head sessions have recovered or have been given up.
    async fn heads_recovered(&self) {
        let Some(registry) = self.vfs.registry() else { return };
        while !registry.missing_heads().is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            registry.look().await;
        }
    }

    /// A connection has ended.
    pub(super) fn gone(self: &Arc<Self>, peer: &Peer) {
        let mut table = self.table.lock();
        let Some(session) = table.connections.remove(&peer.connection) else { return };
        let Some(state) = table.sessions.get_mut(&session) else { return };
        if state.peer.take_if(|current| current.connection == peer.connection).is_none() {
            return;
        }
        self.vfs.subscribers().remove(session);
        // Outside a runtime the tenure is ending.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            // Under the lock, so that it cannot overtake the session's next recovery.
            self.set_delegations_aside(Unreachable::Session(session));
            drop(table);
            runtime.spawn_boxed(self.clone().expire(session, Some(peer.connection)));
        }
    }
}
