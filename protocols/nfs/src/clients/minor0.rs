//! Clients of NFSv4.0: SETCLIENTID, its confirmation, and the end of their reclaims (RFC 7530 section 9.1.1).
//!
//! They share the table and the stored record with the clients that use sessions. NFSv4.0 has no RECLAIM_COMPLETE,
//! so a client has finished reclaiming when it asks for new state, or has reclaimed nothing for a third of a lease.

use super::{Client, Clients, Ended, Principal};
use crate::compound::OrStatus;
use crate::server::Shared;
use crate::state::StateTable;
use env::{Random, SystemRandom, awake};
use nfs_wire::{ClientOwner, SetclientidConfirmArgs, SetclientidOk, Status, Verifier};
use std::sync::Arc;
use tokio::time::Instant;
use types::Cred;
use vfs::{Ctx, Reclaimed};

pub(super) struct Minor0 {
    /// The verifiers of the latest two SETCLIENTID replies, the newer first. Each confirms the client.
    confirms: [Verifier; 2],
    /// The time of its confirmation or its latest reclaim.
    claimed: Instant,
}

impl Clients {
    /// SETCLIENTID (RFC 7530 section 16.33.5). No delegations are granted, so the callback address is not kept.
    pub(crate) fn setclientid(
        &self,
        owner: &ClientOwner,
        principal: Principal,
        now: Instant,
        ended: &mut Ended,
    ) -> Result<SetclientidOk, Status> {
        let confirm = SystemRandom.next().to_be_bytes();
        let mut table = self.table();
        let records = table.owners.get(&owner.ownerid.0).copied().unwrap_or_default();
        if let Some(client) = table.record(records.confirmed) {
            let mut state = client.state();
            if client.principal != principal {
                if state.in_use() && !state.lapsed(now, self.bounds.lease) {
                    return Err(Status::ClidInUse);
                }
            } else if client.verifier == owner.verifier
                && let Some(minor0) = &mut state.minor0
            {
                minor0.confirms = [confirm, minor0.confirms[0]];
                // This renews no lease (RFC 7530 section 9.5), so a conflict may still end the client. But its
                // courtesy time begins again, or the id could expire before the client has had time to use it.
                state.renewed =
                    state.renewed.max(now.checked_sub(self.bounds.lease).unwrap_or(state.renewed));
                drop(state);
                if let Some(unconfirmed) = records.unconfirmed {
                    table.end(unconfirmed, ended);
                }
                return Ok(SetclientidOk { clientid: client.id, confirm });
            }
        }
        let client = self.add_unconfirmed(&mut table, (owner, principal), now, ended)?;
        let mut state = client.state();
        // A stateid alone authorizes I/O, so other clients must not be able to count up to it.
        let first = SystemRandom.next() as u32;
        state.table = StateTable::of_minor_0(client.id, first, self.bounds.states_per_client);
        state.minor0 = Some(Minor0 { confirms: [confirm; 2], claimed: now });
        Ok(SetclientidOk { clientid: client.id, confirm })
    }

    /// Whether this run of the server may have given out the id.
    pub(crate) fn is_of_this_run(&self, clientid: u64) -> bool {
        (clientid >> 32) as u32 == self.bounds.instance as u32
    }

    /// The confirmed NFSv4.0 client with this id. The caller must call [`Client::leave`].
    pub(crate) fn enter_minor_0(&self, clientid: u64, now: Instant) -> Result<Arc<Client>, Status> {
        let table = self.table();
        let Some(client) = table.clients.get(&clientid) else {
            let was_known =
                self.is_of_this_run(clientid) && (1..=table.next_client).contains(&(clientid as u32));
            return Err(if was_known { Status::Expired } else { Status::StaleClientId });
        };
        let state = client.state();
        if !state.confirmed || state.minor0.is_none() {
            return Err(Status::StaleClientId);
        }
        drop(state);
        client.enter(now);
        Ok(Arc::clone(client))
    }

    pub(super) fn confirm_minor_0(
        &self,
        client: &Arc<Client>,
        now: Instant,
        ended: &mut Ended,
    ) -> Result<(), Status> {
        let mut table = self.table();
        let mut state = client.state();
        if state.ended {
            return Err(Status::StaleClientId);
        }
        (state.confirmed, state.renewed) = (true, now);
        state.minor0.iter_mut().for_each(|minor0| minor0.claimed = now);
        drop(state);
        table.confirm(Arc::clone(client), ended);
        Ok(())
    }
}

impl Shared {
    /// SETCLIENTID_CONFIRM (RFC 7530 section 16.34.5). The caller holds the client's [`Client::recording`].
    pub(crate) async fn confirm_client(
        &self,
        client: &Arc<Client>,
        args: &SetclientidConfirmArgs,
        principal: Principal,
    ) -> Result<(), Status> {
        {
            let state = client.state();
            if state.ended || !state.minor0.as_ref().is_some_and(|own| own.confirms.contains(&args.confirm)) {
                return Err(Status::StaleClientId);
            }
            if client.principal != principal {
                return Err(Status::ClidInUse);
            }
            if state.confirmed {
                return Ok(());
            }
        }
        let record = self.clients.table().kept_of(self.config.server(), client, None);
        self.keep(client, record).await?;
        let mut ended = Ended::new();
        let confirmed = self.clients.confirm_minor_0(client, awake::now(), &mut ended);
        // If it was replaced meanwhile, its record would stay for ever.
        ended.extend(confirmed.is_err().then(|| Arc::clone(client)));
        self.end_clients(ended).await;
        confirmed
    }

    /// An NFSv4.0 client is about to reclaim state, or to ask for new state.
    pub(crate) async fn note_claim(&self, client: &Client, is_reclaim: bool) -> Result<(), Status> {
        if is_reclaim {
            client.state().minor0.iter_mut().for_each(|minor0| minor0.claimed = awake::now());
        } else if !client.state().reclaimed {
            let ctx = Ctx { client: client.vfs, ..Ctx::new(Cred::root()) };
            self.vfs.reclaimed(&ctx, Reclaimed { client: client.vfs }).await.or_status()?;
            client.state().reclaimed = true;
        }
        Ok(())
    }

    /// Ends the reclaims of the NFSv4.0 clients that have stopped making any.
    pub(crate) async fn end_quiet_reclaims(&self) {
        let (now, quiet) = (awake::now(), self.config.lease / 3);
        let is_quiet = |client: &&Arc<Client>| {
            let state = client.state();
            let is_due = state.minor0.as_ref().is_some_and(|minor0| now > minor0.claimed + quiet);
            is_due && !state.reclaimed && state.running == 0
        };
        let clients: Vec<_> = self.clients.table().by_vfs.values().filter(is_quiet).cloned().collect();
        for client in clients {
            if let Err(status) = self.note_claim(&client, false).await {
                tracing::debug!(client = client.id, ?status, "cannot end a client's reclaims yet");
            }
        }
    }
}
