//! Sends the queued closes of new files, with the returns of their delegations.
//!
//! No other client notices the delay: whatever conflicts with the open also makes the daemon call the mount back.
//! Until its close is answered, recovery restores such an open like any other.

use super::{Backoff, Shared, sequence};
use crate::links::To;
use bytes::Bytes;
use fabric::FabricError;
use rpc::wire::STEPS_MAX;
use types::{Cred, FileId};
use vfs::{Close, Ctx};

/// Sends the close of `file`, if it is queued, together with the others for the same owner.
pub(crate) async fn send(shared: &Shared, file: FileId) {
    let (behind, mut pauses) = (&shared.behind, Backoff::new());
    let ctx = Ctx { client: shared.options.client(), ..Ctx::new(Cred::root()) };
    while !behind.closes_with(file).is_empty() {
        let Ok((owner, guard)) = shared.links.enter(To::File(file)).await else { return };
        let _asking = owner.link.asking.lock().await;
        let mut closes = behind.closes_with(file);
        closes.retain(|(other, _)| {
            *other == file || shared.links.owner_of(To::File(*other)) == Some(guard.owner)
        });
        closes.truncate(STEPS_MAX);
        if closes.is_empty() {
            return;
        }
        let (mut steps, mut returned) = (Vec::new(), Vec::new());
        for &(file, open) in &closes {
            behind.closed(file, open);
            // If this return is lost, the daemon recalls the delegation when another client needs the file.
            returned.extend(behind.finished(file));
            if let Some(open) = shared.opens.id_there(open) {
                steps.push((ctx.clone(), Close { open }.into(), None));
            }
        }
        match sequence::send(&owner, steps, returned, Bytes::new()).await {
            Err(FabricError::Closed | FabricError::TimedOut) => owner.member.close(),
            Err(FabricError::Busy) => pauses.pause().await,
            outcome => {
                if let Err(error) = outcome {
                    tracing::warn!(%error, "cannot close files: they stay open in the daemon");
                }
                for (_, open) in closes {
                    behind.dequeue_close(open);
                    // The open is gone already if its client has ended.
                    let _ = shared.opens.remove(open);
                }
            }
        }
    }
}
