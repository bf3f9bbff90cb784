//! Requests about a whole client, which each owner carries out for its own files.

use super::{START_TIMEOUT, Shared};
use crate::links::To;
use futures_util::future::join_all;
use std::sync::Arc;
use types::FsError;
use vfs::{Ctx, FsResult, Request};

/// Sends a request to all owners. Waits for the first, and for the others while they are connected; one that is away
/// gets the request when it returns.
#[env::boxed]
pub(crate) async fn send(shared: &Arc<Shared>, ctx: &Ctx, request: Request) -> FsResult<()> {
    // Only an owner can tell how many there are.
    shared.links.any().await?;
    let first = async { shared.ask(ctx, request.clone()).await.map(drop) };
    // The first owner's reply makes the clients known to the recoveries at the others.
    if matches!(request, Request::AdoptClients(_)) {
        first.await?;
        return send_to_others(shared, ctx, &request).await;
    }
    let (first, others) = tokio::join!(first, send_to_others(shared, ctx, &request));
    first.and(others)
}

async fn send_to_others(shared: &Arc<Shared>, ctx: &Ctx, request: &Request) -> FsResult<()> {
    // The reclaims that follow an adoption must not overtake it.
    let (must_arrive, mut replies) = (matches!(request, Request::AdoptClients(_)), Vec::new());
    for link in shared.links.all().into_iter().skip(1) {
        let (to, sender, request) = (To::Owner(link.owner), shared.clone(), request.clone());
        let ctx = Ctx { request: None, impatient: false, ..ctx.clone() };
        let was_suspended = shared.links.is_suspended(link.owner);
        let lost = async move {
            if was_suspended {
                // An owner that takes longer is away.
                let _ = tokio::time::timeout(START_TIMEOUT, shared.links.reach(to)).await;
            }
            shared.links.lost(to).await;
        };
        let sending = env::spawn(async move {
            // After that long, the owner has ended the session's clients by itself.
            let sent =
                tokio::time::timeout(sender.options.patience, sender.send_to(to, &ctx, &request, None)).await;
            match sent.unwrap_or(Err(FsError::Delay)) {
                // After a regrouping, the recovery tells the new owners of all clients.
                Ok(_) | Err(FsError::Stale) => Ok(()),
                Err(error) => Err(error),
            }
        });
        replies.push(async move {
            tokio::select! {
                biased;
                sent = sending => sent.unwrap_or(Err(FsError::Io)),
                () = lost, if !must_arrive => Ok(()),
            }
        });
    }
    join_all(replies).await.into_iter().collect()
}
