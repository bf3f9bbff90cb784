//! Says where SMB requests come from, and records the opens and connections that are refused.

use crate::tree::{Disk, Tree};
use smb_wire::Status;
use std::net::SocketAddr;
use vfs::Ctx;
use vfs::audit::{Origin, Protocol, Record};

pub(crate) fn origin(peer: SocketAddr, user: &str) -> Origin {
    Origin { protocol: Protocol::Smb, address: Some(peer.ip().to_canonical()), user: Some(user.into()) }
}

/// Records a CREATE of `path` in `tree` that has failed with `status`, if that is a refusal.
pub(crate) fn open_failed(tenant: &str, ctx: &Ctx, tree: &Tree, path: &str, status: Status) {
    let (Some(log), Some(origin), Some(Disk { share, .. })) = (vfs::audit::log(), &ctx.origin, &tree.disk)
    else {
        return;
    };
    let reason = match status {
        Status::ACCESS_DENIED | Status::PRIVILEGE_NOT_HELD | Status::CANNOT_DELETE => "permission denied",
        Status::SHARING_VIOLATION => "denied by a share reservation",
        _ => return,
    };
    let path = format!("{}/{}", share.path.trim_end_matches('/'), path.replace('\\', "/"));
    let record = Record::refusal(origin.clone(), "open", reason.to_owned());
    log.record(
        &vfs::tenant::qualified(tenant, &share.filesystem),
        &Record { cred: Some(ctx.cred.clone()), path: Some(path.into_bytes()), ..record },
    );
}

/// Records that `share` has refused a connection.
pub(crate) fn connect_refused(
    tenant: &str,
    peer: SocketAddr,
    user: &str,
    share: &serve::Share,
    reason: &str,
) {
    if let Some(log) = vfs::audit::log() {
        let record = Record::refusal(origin(peer, user), "mount", reason.to_owned());
        log.record(
            &vfs::tenant::qualified(tenant, &share.filesystem),
            &Record { details: Some(share.name.clone()), ..record },
        );
    }
}
