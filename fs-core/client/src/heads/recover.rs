//! Restores a head session at an owner, and records what its clients have lost.

use super::HeadSession;
use crate::connection::Connection;
use crate::links::{Member, Scope};
use crate::recover::{self, Recovery};
use crate::session::{Backoff, Shared, exchange};
use bytes::Bytes;
use fabric::FabricError;
use rpc::wire::{Answer, Call, CallId, CallSlot, HeadClient};
use std::collections::HashSet;
use std::sync::atomic::Ordering;
use types::{FileId, FsError};
use vfs::{ClientId, Ctx, FsResult, OpenAccess, OpenId, OwnerId, Reply, Request};

/// How often a deferred reclaim is sent.
const TRIES: usize = 60;

/// Reclaims the open with the local ID `open`. A recovery that is repeated gets the same open again.
pub(crate) async fn reclaim_open(
    client: &Member,
    open: OpenId,
    ctx: Ctx,
    request: Request,
) -> Result<FsResult<Reply>, FabricError> {
    let (id, mut pauses) = (Some(CallId { slot: CallSlot::Reclaim(open.0), sequence: 0 }), Backoff::new());
    for _ in 0..TRIES {
        let call = Call::Head { id, ctx: ctx.clone(), request: request.clone(), remark: None };
        match exchange(client, call, Bytes::new()).await?.0 {
            Err(FsError::Delay | FsError::Uncertain) => pauses.pause().await,
            reply => return Ok(reply),
        }
    }
    Ok(Err(FsError::Delay))
}

impl HeadSession {
    /// Attaches the session's clients and, at a new owner, restores their opens, locks and unstable writes.
    /// `restored` is the last owner that received all of this state.
    pub(crate) async fn restore(
        &self,
        recovery: Recovery<'_>,
        greeted: &Connection,
        restored: &mut Option<u64>,
    ) -> Result<(), FabricError> {
        let Recovery { shared, link, client, scope } = recovery;
        if !greeted.known {
            link.expiry.store(self.expiries.fetch_add(1, Ordering::AcqRel) + 1, Ordering::Release);
            // The last tenure has not handed the session over, so it may have lost writes.
            if shared.is_local() {
                self.change_all_verifiers();
            }
        }
        let is_same_owner = *restored == Some(greeted.instance);
        let mut lost = self.attach(client, is_same_owner).await?;
        if !lost.is_empty() && !scope.is_all() {
            // A client that this owner has ended goes on at the others, where it must still close its opens.
            self.lose_state(shared, &lost, scope);
            // The first owner had the records of kept clients.
            for client in lost.iter().filter(|_| link.owner == OwnerId::FIRST) {
                self.clients.lock().entry(*client).and_modify(|state| state.is_kept = false);
            }
            lost = self.attach(client, false).await?;
            // The rest belong to another session.
            lost.retain(|_| link.owner == OwnerId::FIRST);
        }
        shared.lose_clients(&lost);
        if !is_same_owner {
            recover::opens(recovery).await?;
            recover::locks(recovery).await?;
            recover::data(recovery).await?;
        }
        *restored = Some(greeted.instance);
        self.delegations.restore(client, scope).await?;
        shared.opens.revoke_where(|open| open.there.is_none() && open.deny != OpenAccess::default());
        // The end of its reclaim would record a client again, before its head has stored the loss.
        let revoked: HashSet<ClientId> =
            shared.opens.revoked().into_iter().map(|(client, _)| client).collect();
        let reclaimed: Vec<ClientId> = {
            let clients = self.clients.lock();
            let mut done = Vec::new();
            for (client, state) in clients.iter() {
                let is_held_back = state.is_kept && revoked.contains(client);
                if !state.is_reclaiming && !is_held_back {
                    done.push(*client);
                }
            }
            done
        };
        client.call(Call::Restored { reclaimed }, Bytes::new(), None).await.map(drop)
    }

    /// Names all clients to an owner. Returns those that it has ended, or has given to another session.
    async fn attach(&self, owner: &Member, is_same_owner: bool) -> Result<Vec<ClientId>, FabricError> {
        let clients: Vec<HeadClient> = {
            let clients = self.clients.lock();
            clients
                .iter()
                .map(|(client, state)| HeadClient { client: *client, is_kept: state.is_kept })
                .collect()
        };
        let (lost, is_local) =
            match owner.call(Call::Attach { clients, is_same_owner }, Bytes::new(), None).await?.0 {
                Answer::Attached(lost) => (lost, false),
                Answer::AttachedLocally(lost) => (lost, true),
                _ => return Err(FabricError::Protocol("unexpected reply type")),
            };
        self.is_local.store(is_local, Ordering::Release);
        Ok(lost)
    }

    /// Drops the opens, locks and delegations of these clients in `scope`, and fails the changes that may rely on them.
    fn lose_state(&self, shared: &Shared, clients: &[ClientId], scope: &Scope) {
        let all: HashSet<ClientId> = clients.iter().copied().collect();
        let mut had_state = shared.opens.orphan(&all, scope);
        let locks = shared.behind.claims().into_iter().filter(|lock| scope.has(lock.file));
        let locked: HashSet<(ClientId, FileId)> = locks.map(|lock| (lock.owner.client, lock.file)).collect();
        had_state.extend(locked.iter().map(|(client, _)| *client));
        shared
            .opens
            .revoke_where(|open| all.contains(&open.client) && locked.contains(&(open.client, open.file)));
        self.delegations.revoke_all_of(&all, scope);
        for client in clients {
            if let Some(state) = self.clients.lock().get_mut(client)
                && (had_state.contains(client) || state.is_kept && scope.is_all())
            {
                let client = format!("{:032x}", client.0);
                tracing::info!(client, "a client has moved or expired: its opens here fail from now on");
                std::mem::take(&mut state.has_lost).store(true, Ordering::Release);
            }
            if had_state.contains(client) {
                shared.behind.forget_locks_of(*client, scope);
            }
        }
    }
}

impl Shared {
    /// Records that these clients have ended, or belong to another session.
    pub(crate) fn lose_clients(&self, clients: &[ClientId]) {
        let Some(head) = self.head.as_ref().filter(|_| !clients.is_empty()) else { return };
        head.lose_state(self, clients, &Scope::All);
        for client in clients {
            head.clients.lock().remove(client);
        }
    }

    /// Records that a lock of `client` could not be reclaimed.
    pub(crate) fn lose_lock(&self, file: FileId, client: ClientId) {
        let Some(head) = &self.head else { return self.opens.lose(file) };
        self.opens.lose_where(|open| open.file == file && open.client == client);
        self.opens.revoke_where(|open| open.file == file && open.client == client);
        if let Some(state) = head.clients.lock().get_mut(&client) {
            std::mem::take(&mut state.has_lost).store(true, Ordering::Release);
        }
    }

    /// Records that a retained write could not be replayed.
    pub(crate) fn lose_data(&self, file: FileId) {
        crate::flush::mark_if_closed(self, file, FsError::Io);
        let Some(head) = &self.head else { return self.opens.lose(file) };
        // Kept clients notice the verifier and write again.
        head.change_verifier(file);
        self.opens.lose_where(|open| open.file == file && open.access.write && !head.is_kept(open.client));
    }
}
