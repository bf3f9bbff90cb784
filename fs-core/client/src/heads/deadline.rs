//! How long a head's request waits for an owner that the session cannot reach.

use super::OWNER_TIMEOUT;
use crate::links::{Connected, Links, To};
use std::time::Duration;
use types::FsError;
use vfs::audit::Protocol;
use vfs::{Ctx, FsResult};

/// An SMB client loses its opens with its connection, so this outlasts an election and the minute for which a new owner
/// waits for a slow node.
const SMB_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a request waits, and its error then; `None` if it waits on.
fn limit(ctx: &Ctx, is_in_doubt: bool, owners: usize) -> Option<(Duration, FsError)> {
    // With one owner, the NFS head has checked that there is a connection.
    if ctx.impatient && !is_in_doubt && owners > 1 {
        return Some((OWNER_TIMEOUT, FsError::Delay));
    }
    match ctx.origin.as_ref().map(|origin| origin.protocol) {
        // SMB clients repeat a request only on a new connection, which its head brings about after this error.
        Some(Protocol::Smb) => Some((SMB_TIMEOUT, FsError::Uncertain)),
        Some(Protocol::S3) => {
            Some((OWNER_TIMEOUT, if is_in_doubt { FsError::Uncertain } else { FsError::Delay }))
        }
        // NFS has no reply for an unknown outcome.
        _ => None,
    }
}

/// Waits for an owner. An earlier attempt may have taken effect if the request `is_in_doubt`. A request that only
/// `releases` state waits on, or the owner would keep that state.
pub(super) async fn reach(
    links: &Links,
    to: To,
    ctx: &Ctx,
    is_in_doubt: bool,
    releases: bool,
) -> FsResult<Connected> {
    match limit(ctx, is_in_doubt, links.count()).filter(|_| !releases) {
        Some((timeout, error)) => tokio::time::timeout(timeout, links.reach(to)).await.unwrap_or(Err(error)),
        None => links.reach(to).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Cred;
    use vfs::OwnerMap;
    use vfs::audit::Origin;

    #[tokio::test(start_paused = true)]
    async fn requests_of_smb_and_s3_stop_waiting_for_an_owner() {
        let links = Links::new(OwnerMap::single(1), false);
        for (protocol, is_in_doubt, releases, expected) in [
            (Protocol::Smb, false, false, Some((120, FsError::Uncertain))),
            (Protocol::Smb, true, false, Some((120, FsError::Uncertain))),
            (Protocol::Smb, false, true, None),
            (Protocol::S3, false, false, Some((20, FsError::Delay))),
            (Protocol::S3, true, false, Some((20, FsError::Uncertain))),
            (Protocol::Nfs4, true, false, None),
        ] {
            let origin = Some(Origin { protocol, address: None, user: None });
            let ctx = Ctx { origin, ..Ctx::new(Cred::root()) };
            let waiting = reach(&links, To::FIRST, &ctx, is_in_doubt, releases);
            let begun = tokio::time::Instant::now();
            let error = tokio::time::timeout(2 * SMB_TIMEOUT, waiting).await.ok().and_then(Result::err);
            assert_eq!(
                error.map(|error| (begun.elapsed().as_secs(), error)),
                expected,
                "{protocol:?} {is_in_doubt} {releases}"
            );
        }
    }
}
