//! Revokes the opens, locks and delegations that an NFSv4 client holds in exports that no longer admit it.
//!
//! Such a client cannot release them, because its handles are refused, and it keeps renewing its lease. The
//! client itself stays, since it may use other exports.

use crate::clients::Client;
use crate::delegations;
use crate::server::Shared;
use crate::state::Gone;
use std::collections::HashMap;
use std::sync::Arc;
use types::{Cred, FileId};
use vfs::{Close, Ctx, LockOwner, ReleaseOwner};

impl Shared {
    /// Runs after each change of the exports, and once in each lease for requests that a change has overtaken.
    pub(crate) async fn fence_forever(self: &Arc<Self>) {
        let mut changes = self.exports.subscribe();
        loop {
            for client in self.clients.confirmed() {
                self.fence(&client).await;
            }
            let _ = tokio::time::timeout(self.config.lease, changes.changed()).await;
        }
    }

    async fn fence(self: &Arc<Self>, client: &Client) {
        let fenced = {
            let mut state = client.state();
            let (exports, sources) = (self.exports.borrow(), state.sources.clone());
            let admits =
                |id| exports.by_id(id).is_some_and(|it| sources.iter().any(|ip| it.rules.shows_to(*ip)));
            let mut verdicts = HashMap::new();
            state.table.fence(|id| *verdicts.entry(id).or_insert_with(|| admits(id)))
        };
        self.trim_layouts(client).await;
        if fenced.opens.is_empty() && fenced.delegations.is_empty() {
            return;
        }
        tracing::info!(client = client.id, "revoking a client's state in exports that no longer admit it");
        let ctx = Ctx { client: client.vfs, ..Ctx::new(Cred::root()) };
        for (file, gone) in fenced.opens {
            self.release_state(&ctx, file, gone).await;
        }
        for (id, open) in fenced.delegations {
            delegations::close(self, client, open).await;
            self.vfs.give_back(id);
        }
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
