//! Ends the clients of head sessions that are gone, and those that no session brings back after a fail-over.

use super::{Heads, Table, root};
use crate::recall::delegations::RENEWAL_MARGIN;
use crate::sessions::mounts::{HEAD_RECONNECT_TIMEOUT, POLL_INTERVAL};
use crate::sessions::serve::RECONNECT_GRACE;
use env::awake;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use vfs::{ClientId, EndClient, FsResult, Head, KeptClients, Vfs};

/// How long a disconnected session's own clients keep their opens and locks, unless its node is known to run.
const SESSION_LEASE: Duration = Duration::from_secs(10);

impl Table {
    /// The clients of `session`; the kept ones only if `with_kept`.
    fn clients_of(&self, session: ClientId, with_kept: bool) -> Vec<ClientId> {
        let all = self.clients.iter().filter(|(_, bound)| bound.session == session);
        all.filter(|(_, bound)| with_kept || !bound.is_kept).map(|(client, _)| *client).collect()
    }
}

pub(super) async fn sleep_until(until: Instant) {
    let _ = awake::timeout_at(until, std::future::pending::<()>()).await;
}

impl Heads {
    /// Bounds the recovery after a change of owner. Once the previous owner's heads have had their time, ends
    /// the clients that hold up the grace period and cannot return: all but kept clients and mounts.
    pub(in crate::sessions) async fn recover(self: Arc<Self>) {
        self.lease.held().await;
        // A standalone node records no client that cannot return.
        let Some(registry) = self.vfs.registry().filter(|_| self.vfs.local.is_none()) else { return };
        registry.start();
        for session in registry.missing_heads() {
            self.table.lock().sessions.entry(session).or_default();
            env::spawn(self.clone().expire(session, None));
        }
        sleep_until(awake::now() + registry.head_timeout).await;
        self.lease.held().await;
        registry.look().await;
        self.heads_recovered().await;
        // The kept clients are listed in the first group, which is not needed otherwise.
        if self.vfs.backend().reclaiming().is_empty() {
            return;
        }
        let kept = loop {
            match self.kept_clients().await {
                Ok(kept) => break kept,
                Err(error) => tracing::warn!(%error, "cannot list the kept clients: retrying"),
            }
            tokio::time::sleep(HEAD_RECONNECT_TIMEOUT).await;
        };
        loop {
            let mut unclaimed = self.vfs.backend().reclaiming();
            unclaimed.retain(|client| !kept.contains(client) && !self.mounts.has_mount(*client));
            if unclaimed.is_empty() {
                return;
            }
            unclaimed.retain(|client| !registry.may_return(*client));
            self.end_or_warn(|table| {
                unclaimed.into_iter().filter(|client| !table.clients.contains_key(client)).collect()
            })
            .await;
            tokio::time::sleep(POLL_INTERVAL).await;
            self.lease.held().await;
            registry.look().await;
        }
    }

    async fn kept_clients(&self) -> FsResult<HashSet<ClientId>> {
        let (mut kept, mut after) = (HashSet::new(), None);
        loop {
            let page =
                self.vfs.kept_clients(&root(ClientId(0)), KeptClients { head: Head::Nfs, after }).await?;
            after = page.clients.last().map(|(client, _)| *client);
            kept.extend(page.clients.into_iter().map(|(client, _)| client));
            if page.end || after.is_none() {
                return Ok(kept);
            }
        }
    }

    /// Unless `session` gets a newer connection than `connection`: fences it, then ends its own clients, then
    /// its kept clients.
    pub(super) async fn expire(self: Arc<Self>, session: ClientId, connection: Option<u64>) {
        if let Some(connection) = connection {
            self.mounts.suspensions.ended(session, connection).await;
        }
        let (left, client_lease) = (awake::now(), self.options.client_lease);
        let absent_after = |time: Duration| self.absent_at(session, connection, left + time);

        // The registry decides when to fence a session of the previous owner.
        if connection.is_some() {
            let Some(_transition) = absent_after(RECONNECT_GRACE).await else { return };
            self.vfs.head_sessions().fence(session).await;
        }

        let mut lease = SESSION_LEASE.min(client_lease);
        let transition = loop {
            let Some(transition) = absent_after(lease).await else { return };
            if !self.vfs.registry().is_some_and(|registry| registry.is_slow(session, left)) {
                break transition;
            }
            lease += POLL_INTERVAL;
        };
        tracing::warn!(
            session = format!("{:032x}", session.0),
            "a node's heads are gone: ending their clients"
        );
        self.end_session(session).await;
        drop(transition);

        let may_be_delegated = self.vfs.head_sessions().delegations().awaits(session);
        let margin = if may_be_delegated { RENEWAL_MARGIN } else { Duration::ZERO };
        let Some(_transition) = absent_after(client_lease + margin).await else { return };
        self.end_or_warn(|table| table.clients_of(session, true)).await;
        self.table.lock().sessions.remove(&session);
    }

    /// Waits until `time`. If the session has not reconnected, keeps it from doing so while the guard lives.
    async fn absent_at(
        &self,
        session: ClientId,
        connection: Option<u64>,
        time: Instant,
    ) -> Option<OwnedMutexGuard<()>> {
        sleep_until(time).await;
        self.lease.held().await;
        let transition = self.table.lock().sessions.get(&session)?.transition.clone();
        let transition = transition.lock_owned().await;
        (self.table.lock().sessions.get(&session)?.connection == connection).then_some(transition)
    }

    /// Ends a session's own clients, unregisters it and deletes its stored replies.
    pub(super) async fn end_session(&self, session: ClientId) {
        if let Some(state) = self.table.lock().sessions.get_mut(&session) {
            state.is_intact = false;
        }
        self.end_or_warn(|table| table.clients_of(session, false)).await;
        self.vfs.end_mount(session).await;
    }

    /// Returns whether `client` belongs to no session, and if so ends it in the background.
    pub(super) fn end_if_unbound(self: &Arc<Self>, client: ClientId) -> bool {
        let is_unbound = move |table: &Table| !table.clients.contains_key(&client);
        if !is_unbound(&self.table.lock()) {
            return false;
        }
        let this = self.clone();
        env::spawn(async move {
            this.end_or_warn(|table| Vec::from_iter(is_unbound(table).then_some(client))).await;
        });
        true
    }

    async fn end_or_warn(&self, choose: impl FnOnce(&Table) -> Vec<ClientId>) {
        if let Err(error) = self.end(choose).await {
            tracing::warn!(%error, "cannot end a client of a head: its opens and locks remain");
        }
    }

    /// Ends the clients that `choose` picks, and returns the last error. Must not be cancelled.
    pub(super) async fn end(&self, choose: impl FnOnce(&Table) -> Vec<ClientId>) -> FsResult<()> {
        let clients = {
            let table = &mut *self.table.lock();
            let clients = choose(table);
            for client in &clients {
                table.clients.remove(client);
                table.ending.insert(*client);
            }
            for state in table.sessions.values_mut() {
                state
                    .calls
                    .retain(|_, call| call.client.is_none_or(|client| !table.ending.contains(&client)));
            }
            clients
        };
        let mut result = Ok(());
        for client in clients {
            result = self.vfs.end_client(&root(client), EndClient { client }).await.and(result);
            self.table.lock().ending.remove(&client);
        }
        result
    }
}
