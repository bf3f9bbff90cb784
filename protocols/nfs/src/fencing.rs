//! Revokes the opens, locks and delegations that an NFSv4 client holds in exports that no longer admit it, and those that
//! an owner has taken from it while this server was cut off.
//!
//! Such a client cannot release them, and it keeps renewing its lease. The client itself stays, since it may have other
//! state. Its record bars it from reclaims before anything is released, and until it has freed the revoked stateids
//! (RFC 8881 section 8.4.3).

use crate::clients::Client;
use crate::delegations;
use crate::server::Shared;
use crate::state::Gone;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use types::{Cred, FileId};
use vfs::{ClientId, Close, Ctx, LockOwner, OpenId, Reclaimed, ReleaseOwner};

/// The interval between checks for lost opens, and between attempts to store a revocation.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Shared {
    pub(crate) async fn fence_forever(self: &Arc<Self>) {
        tokio::join!(self.follow_exports(), self.follow_losses());
    }

    /// Runs after each change of the exports, and once in each lease for requests that a change has overtaken.
    async fn follow_exports(self: &Arc<Self>) {
        let (mut changes, none) = (self.exports.subscribe(), HashSet::new());
        loop {
            for client in self.clients.confirmed() {
                self.revoke_state(&client, &none).await;
            }
            let _ = tokio::time::timeout(self.config.lease, changes.changed()).await;
        }
    }

    /// Revokes and closes the [`vfs::Vfs::revoked_opens`] of this server's clients.
    async fn follow_losses(self: &Arc<Self>) {
        loop {
            env::ticks::tick(POLL_INTERVAL).await;
            let mut by_client = BTreeMap::<ClientId, HashSet<OpenId>>::new();
            for (client, open) in self.vfs.revoked_opens() {
                by_client.entry(client).or_default().insert(open);
            }
            for (id, lost) in by_client {
                let Some(client) = self.clients.by_vfs_id(id) else { continue };
                if !self.revoke_state(&client, &lost).await {
                    continue;
                }
                let ctx = Ctx { client: id, ..Ctx::new(Cred::root()) };
                for open in lost {
                    // Only an open that had not reached the state table is still there.
                    let _ = self.vfs.close(&ctx, Close { open }).await;
                }
                // If an owner had deleted the record, the session takes the client for a new one that has yet to reclaim.
                let has_reclaimed = client.state().reclaimed;
                if has_reclaimed && let Err(error) = self.vfs.reclaimed(&ctx, Reclaimed { client: id }).await
                {
                    tracing::warn!(%error, "cannot end a client's reclaim: the grace period goes on");
                }
            }
        }
    }

    /// Revokes what the exports do not admit, and what depends on the `lost` opens. Returns `false` if the client has
    /// ended instead.
    async fn revoke_state(self: &Arc<Self>, client: &Arc<Client>, lost: &HashSet<OpenId>) -> bool {
        let recording = client.recording.lock().await;
        let (fenced, has_loss) = {
            let mut state = client.state();
            let (exports, sources) = (self.exports.borrow(), state.sources.clone());
            let admits =
                |id| exports.by_id(id).is_some_and(|it| sources.iter().any(|ip| it.rules.shows_to(*ip)));
            let mut verdicts = HashMap::new();
            let fenced = state.table.fence(|id| *verdicts.entry(id).or_insert_with(|| admits(id)), lost);
            (fenced, state.table.has_unacknowledged_loss())
        };
        let has_fenced = !fenced.opens.is_empty() || !fenced.delegations.is_empty();
        while has_fenced && has_loss && !self.store_record(client).await {
            // Its state must stay until its record is deleted.
            if client.state().ended {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        drop(recording);
        self.trim_layouts(client).await;
        if has_fenced {
            tracing::info!(
                client = client.id,
                "revoking a client's state: it has lost an export or an owner"
            );
        }
        let ctx = Ctx { client: client.vfs, ..Ctx::new(Cred::root()) };
        for (file, gone) in fenced.opens {
            self.release_state(&ctx, file, gone).await;
        }
        for (id, open) in fenced.delegations {
            delegations::close(self, client, open).await;
            self.vfs.give_back(id);
        }
        true
    }

    /// Stores the client's record as it is now, and returns whether it has. The caller holds [`Client::recording`].
    pub(crate) async fn store_record(&self, client: &Arc<Client>) -> bool {
        let Some(record) = self.clients.record(client) else { return false };
        let stored = self.keep(client, record).await;
        if let Err(status) = stored {
            tracing::warn!(client = client.id, ?status, "cannot store whether a client has lost state");
        }
        if client.state().ended {
            // It ended meanwhile, and the record would stay for ever.
            self.end_clients(vec![Arc::clone(client)]).await;
        }
        stored.is_ok()
    }

    /// Releases locks and opens that have left the state table of the client in `ctx`.
    pub(crate) async fn release_state(&self, ctx: &Ctx, file: FileId, gone: Gone) {
        for owner in gone.lock_owners {
            let owner = LockOwner { client: ctx.client, owner };
            if let Err(error) = self.vfs.release_owner(ctx, ReleaseOwner { file, owner }).await {
                tracing::warn!(%file, %error, "cannot release the locks of a closed file");
            }
        }
        for open in gone.opens {
            if let Err(error) = self.vfs.close(ctx, Close { open }).await {
                tracing::warn!(%file, %error, "close failed");
            }
        }
    }
}
