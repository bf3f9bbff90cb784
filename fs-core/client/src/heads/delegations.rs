//! The delegations of a head's NFS clients: takes and returns them, and relays the owners' callbacks.
//!
//! The head knows each by an ID of this session, which outlasts the owner's. An owner sets all of them aside when the
//! connection ends, so the session reclaims them on every new one, and revokes those that it does not get back.

use super::HeadSession;
use crate::links::{Connected, Links, Member, Scope, To};
use crate::session::Shared;
use bytes::Bytes;
use fabric::FabricError;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rpc::callback::HolderCallback;
use rpc::delegation::{Claim, DelegationCall, Refusal};
use rpc::wire::{Answer, Call};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use types::{Delegation, DelegationId, FileId};
use vfs::{
    AskHolder, BoxFuture, CallbackHandler, ClientId, Delegate, HeadCallback, HolderQuestion, NotDelegated,
    OwnerId,
};

/// The limit on the delegations of a cluster's session. After a fail-over, all clients wait while it reclaims them and
/// the open behind each.
const HELD_MAX: usize = 4096;
const CONCURRENT_RECLAIMS: usize = 64;
/// How long after the first owner the others may return from a common outage without a loss of delegations.
const RETURN_MARGIN: Duration = Duration::from_secs(3);
/// How long a client is not offered delegations of an owner that had none to spare. Each refusal costs a call.
const FULL_PAUSE: Duration = Duration::from_millis(100);

/// A holder and its file.
type Key = (ClientId, FileId);
type Granted = Result<DelegationId, NotDelegated>;

/// The delegations of one session.
#[derive(Default)]
pub(crate) struct Delegations {
    /// The head's handler, and how long its clients have to return a recalled delegation.
    subscriber: OnceLock<(CallbackHandler, Duration)>,
    table: Mutex<Table>,
    /// When an owner has recently had no delegation to spare for a client.
    refusals: Mutex<HashMap<(ClientId, OwnerId), Instant>>,
}

#[derive(Default)]
struct Table {
    next: u64,
    held: BTreeMap<Key, Held>,
    keys: HashMap<DelegationId, Key>,
}

#[derive(Clone, Copy)]
struct Held {
    id: DelegationId,
    kind: Delegation,
    /// The owner's ID. `None` until its reply arrives, which a recall can overtake.
    there: Option<DelegationId>,
}

impl Delegations {
    pub(crate) fn subscribe(&self, handler: CallbackHandler, recall_timeout: Duration) {
        if self.subscriber.set((handler, recall_timeout)).is_err() {
            tracing::error!("a second head registered for delegation callbacks: ignored");
        }
    }

    fn add(&self, key: Key, kind: Delegation) -> Granted {
        let mut table = self.table.lock();
        if table.held.contains_key(&key) {
            return Err(NotDelegated::Held);
        }
        table.next += 1;
        let id = DelegationId(table.next);
        table.held.insert(key, Held { id, kind, there: None });
        table.keys.insert(id, key);
        Ok(id)
    }

    fn remove(&self, id: DelegationId) -> Option<(Key, Held)> {
        let mut table = self.table.lock();
        let key = table.keys.remove(&id)?;
        table.held.remove_entry(&key)
    }

    pub(crate) fn has_any(&self, scope: &Scope) -> bool {
        self.table.lock().held.keys().any(|key| scope.has(key.1))
    }

    fn within(&self, scope: &Scope) -> Vec<(Key, Held)> {
        self.table
            .lock()
            .held
            .iter()
            .filter(|(key, _)| scope.has(key.1))
            .map(|(key, held)| (*key, *held))
            .collect()
    }

    fn ask(&self, (client, file): Key, id: DelegationId, what: HolderQuestion) -> BoxFuture<'static, bool> {
        match self.subscriber.get() {
            Some((handler, _)) => handler(HeadCallback::Delegation(AskHolder { client, file, id, what })),
            None => Box::pin(std::future::ready(false)),
        }
    }

    /// Drops a delegation that the owner no longer has, and notifies the head.
    fn revoke(&self, id: DelegationId) {
        if let Some((key, _)) = self.remove(id) {
            let notifying = self.ask(key, id, HolderQuestion::Lost);
            env::start_here(&tokio::runtime::Handle::current(), async move {
                notifying.await;
            });
        }
    }

    /// Revokes the delegations of clients that have ended or moved.
    pub(super) fn revoke_all_of(&self, clients: &HashSet<ClientId>, scope: &Scope) {
        let lost: Vec<DelegationId> = {
            let table = self.table.lock();
            table
                .held
                .iter()
                .filter(|(key, _)| clients.contains(&key.0) && scope.has(key.1))
                .map(|(_, held)| held.id)
                .collect()
        };
        lost.into_iter().for_each(|id| self.revoke(id));
    }

    /// Asks the owner for a delegation that is in the table, and records its ID there.
    async fn take(
        &self,
        owner: &Member,
        key: Key,
        kind: Delegation,
        claim: Claim,
    ) -> Result<Granted, FabricError> {
        let Some(&(_, recall_timeout)) = self.subscriber.get() else {
            return Ok(Err(NotDelegated::NotSupported));
        };
        match call(owner, key, DelegationCall::Take { kind, claim, recall_timeout }).await {
            Ok(Answer::Delegated(Ok(there))) => {
                let mut table = self.table.lock();
                // The client has ended meanwhile.
                let Some(held) = table.held.get_mut(&key) else { return Ok(Err(NotDelegated::Contended)) };
                held.there = Some(there);
                Ok(Ok(held.id))
            }
            Ok(Answer::Delegated(Err(Refusal(why)))) => Ok(Err(why)),
            Ok(_) => Ok(Err(NotDelegated::NotSupported)),
            Err(error) => Err(error),
        }
    }

    /// Reclaims an owner's delegations on a new connection.
    pub(super) async fn restore(&self, owner: &Member, scope: &Scope) -> Result<(), FabricError> {
        let all = self.within(scope);
        for part in all.chunks(CONCURRENT_RECLAIMS) {
            let mut reclaims = Vec::with_capacity(part.len());
            for (key, held) in part {
                reclaims.push(self.take(owner, *key, held.kind, Claim::OfSession));
            }
            let outcomes = try_join_all(reclaims).await?;
            for ((key, held), outcome) in part.iter().zip(outcomes) {
                if let Err(why) = outcome {
                    tracing::warn!(?why, file = %key.1, "cannot reclaim a delegation: revoked");
                    self.revoke(held.id);
                }
            }
        }
        Ok(())
    }

    /// Recalls the delegations of `owner`. Runs while that is out of reach: it drops them after a lease, whereas Linux
    /// goes on using a delegation whose lease it cannot renew.
    ///
    /// While another owner is connected, clients do renew their leases. What they have not returned after a third
    /// of a lease is then revoked, which they learn with their next renewal.
    pub(crate) async fn recall_while_cut_off(&self, links: &Links, owner: OwnerId) {
        let Some(&(_, lease)) = self.subscriber.get() else { return };
        let held = || self.within(&Scope::Slots(links.map(), owner));
        let recall = async {
            tokio::time::sleep(lease / if links.count() == 1 { 3 } else { 6 }).await;
            for (key, held) in held() {
                self.ask(key, held.id, HolderQuestion::GiveBack).await;
            }
        };
        let revoke = async {
            tokio::time::sleep(lease / 3).await;
            if links.any().await.is_ok() {
                tokio::time::sleep(RETURN_MARGIN).await;
                held().into_iter().for_each(|(_, held)| self.revoke(held.id));
            }
        };
        tokio::join!(recall, revoke);
    }

    /// Handles a callback about the delegation that `owner` knows as `there`.
    pub(crate) async fn relay(&self, owner: &Member, key: Key, there: DelegationId, what: HolderCallback) {
        let held = self.table.lock().held.get(&key).copied();
        let id = held.filter(|held| held.there.is_none_or(|known| known == there)).map(|held| held.id);
        let answer = match (what, id) {
            (HolderCallback::IsUnchanged(question), Some(id)) => {
                DelegationCall::IsUnchanged(question, self.ask(key, id, HolderQuestion::IsUnchanged).await)
            }
            (HolderCallback::IsUnchanged(question), None) => DelegationCall::IsUnchanged(question, false),
            (HolderCallback::Recall, Some(id)) => {
                self.ask(key, id, HolderQuestion::GiveBack).await;
                return;
            }
            (HolderCallback::Recall, None) => DelegationCall::Return(there),
            (HolderCallback::Revoked, Some(id)) => return self.revoke(id),
            (HolderCallback::Revoked, None) => return,
        };
        // If this call is lost, the owner sees the session reconnect instead.
        let _ = call(owner, key, answer).await;
    }
}

async fn call(owner: &Member, (client, file): Key, call: DelegationCall) -> Result<Answer, FabricError> {
    Ok(owner.call(Call::Delegation { client, file, call }, Bytes::new(), None).await?.0)
}

impl HeadSession {
    /// Asks for a delegation. Must not be cancelled.
    pub(crate) async fn delegate(&self, shared: &Shared, client: ClientId, request: Delegate) -> Granted {
        let (key, claim) =
            ((client, request.file), if request.reclaim { Claim::OfClient } else { Claim::New });
        loop {
            let (Connected { member: owner, link }, _guard) =
                shared.links.enter(To::File(request.file)).await.map_err(|_| NotDelegated::Full)?;
            // An owner waits a lease only for a client that has a record.
            if !self.is_kept(client) {
                return Err(NotDelegated::NotSupported);
            }
            let refused = self.delegations.refusals.lock().get(&(client, link.owner)).copied();
            let is_full = refused.is_some_and(|at| at.elapsed() < FULL_PAUSE)
                || self.delegations.table.lock().held.len() >= HELD_MAX;
            if is_full && !request.reclaim && !shared.is_local() {
                return Err(NotDelegated::Full);
            }
            let id = self.delegations.add(key, request.kind)?;
            let outcome = self.delegations.take(&owner, key, request.kind, claim).await;
            if !matches!(outcome, Ok(Ok(_))) {
                self.delegations.remove(id);
            }
            if matches!(outcome, Ok(Err(NotDelegated::Full))) {
                let mut refusals = self.delegations.refusals.lock();
                refusals.retain(|_, at| at.elapsed() < FULL_PAUSE);
                refusals.insert((client, link.owner), Instant::now());
            }
            match outcome {
                Err(FabricError::Closed) => owner.close(),
                outcome => return outcome.unwrap_or(Err(NotDelegated::Full)),
            }
        }
    }
}

/// Returns a delegation to its owner.
pub(crate) async fn give_back(shared: Arc<Shared>, id: DelegationId) {
    let Some(head) = &shared.head else { return };
    let Some((_, file)) = head.delegations.table.lock().keys.get(&id).copied() else { return };
    let Ok((owner, _guard)) = shared.links.enter(To::File(file)).await else { return };
    if let Some((key, Held { there: Some(there), .. })) = head.delegations.remove(id) {
        // If this call is lost, the next recovery or recall ends the delegation.
        let _ = call(&owner.member, key, DelegationCall::Return(there)).await;
    }
}
