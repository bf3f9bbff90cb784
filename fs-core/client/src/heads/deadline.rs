//! How long a head's request waits for an owner that the session cannot reach.

use super::OWNER_TIMEOUT;
use crate::links::{Connected, Links, To};
use types::FsError;
use vfs::audit::Protocol;
use vfs::{Ctx, FsResult};

/// The error of a request that has waited for [`OWNER_TIMEOUT`]; `None` if it waits on.
fn late_error(ctx: &Ctx, is_in_doubt: bool, owners: usize) -> Option<FsError> {
    match ctx.origin.as_ref().map(|origin| origin.protocol) {
        // SMB clients repeat a request only on a new connection, which its head brings about after this error.
        Some(Protocol::Smb) => Some(FsError::Uncertain),
        Some(Protocol::S3) => Some(if is_in_doubt { FsError::Uncertain } else { FsError::Delay }),
        // NFS has no reply for an unknown outcome. With one owner, its head has checked that there is a connection.
        _ => (ctx.impatient && !is_in_doubt && owners > 1).then_some(FsError::Delay),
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
    match late_error(ctx, is_in_doubt, links.count()).filter(|_| !releases) {
        Some(error) => tokio::time::timeout(OWNER_TIMEOUT, links.reach(to)).await.unwrap_or(Err(error)),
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
            (Protocol::Smb, false, false, Some(FsError::Uncertain)),
            (Protocol::Smb, true, false, Some(FsError::Uncertain)),
            (Protocol::Smb, false, true, None),
            (Protocol::S3, false, false, Some(FsError::Delay)),
            (Protocol::S3, true, false, Some(FsError::Uncertain)),
            (Protocol::Nfs4, true, false, None),
        ] {
            let origin = Some(Origin { protocol, address: None, user: None });
            let ctx = Ctx { origin, ..Ctx::new(Cred::root()) };
            let waiting = reach(&links, To::FIRST, &ctx, is_in_doubt, releases);
            let ended = tokio::time::timeout(2 * OWNER_TIMEOUT, waiting).await;
            assert_eq!(ended.ok().and_then(Result::err), expected, "{protocol:?} {is_in_doubt} {releases}");
        }
    }
}
