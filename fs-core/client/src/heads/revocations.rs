//! Keeps a client that has lost a lock or a share reservation from being recorded for such state again, until its head
//! has stored the loss. See [`vfs::Vfs::revoked_opens`].
//!
//! This concerns only kept clients. The others end with the session, which reclaims nothing that is lost.

use super::HeadSession;
use crate::links::To;
use crate::opens::OpenFile;
use crate::session::{Shared, all_owners};
use std::sync::Arc;
use types::Cred;
use vfs::{ClientId, Ctx, LockKind, OpenAccess, OpenTarget, Reclaimed, Request};

/// Whether a request can record its client as entitled to reclaim locks or share reservations.
fn entitles(request: &Request) -> bool {
    match request {
        Request::Lock(lock) => lock.kind != LockKind::Unlock,
        Request::Open(open) => open.deny != OpenAccess::default(),
        request => matches!(request, Request::Reclaimed(_)),
    }
}

/// Whether `client` has a share reservation at an owner that the session does not reach, and so may have lost it.
fn has_unreachable_reservation(shared: &Shared, client: ClientId) -> bool {
    let is_unreachable = |open: &OpenFile| {
        open.client == client
            && open.deny != OpenAccess::default()
            && shared.links.is_down(To::File(open.file))
    };
    !shared.links.missing().is_empty() && shared.opens.all().iter().any(|(_, open)| is_unreachable(open))
}

impl HeadSession {
    /// Whether `request` must wait. `is_resent`: an earlier attempt may have taken effect.
    pub(super) fn holds_back(
        &self,
        shared: &Shared,
        client: ClientId,
        request: &Request,
        is_resent: bool,
    ) -> bool {
        if !entitles(request) || !self.is_kept(client) {
            return false;
        }
        // The owner of a directory forwards such an open, also to an owner that the session does not reach.
        let is_by_name =
            matches!(request, Request::Open(open) if matches!(open.target, OpenTarget::Entry { .. }));
        shared.opens.has_revoked(client)
            || is_by_name && !is_resent && has_unreachable_reservation(shared, client)
    }
}

/// Call after a revoked open of `client` is closed. After the last, this ends the reclaim that a recovery has left open.
pub(super) fn after_close(shared: &Arc<Shared>, client: ClientId) {
    let has_reclaimed = |head: &HeadSession| {
        head.clients.lock().get(&client).is_some_and(|state| state.is_kept && !state.is_reclaiming)
    };
    if !shared.head.as_ref().is_some_and(has_reclaimed) || shared.opens.has_revoked(client) {
        return;
    }
    let (shared, ctx) = (shared.clone(), Ctx { client, ..Ctx::new(Cred::root()) });
    env::spawn(async move {
        if let Err(error) = all_owners::send(&shared, &ctx, Reclaimed { client }.into()).await {
            tracing::warn!(%error, "cannot end a client's reclaim: the grace period goes on");
        }
    });
}
