//! Grants head sessions the leases under which they cache the upper part of a path.

use crate::recall::coherent::Coherent;
use frontend::RECYCLE_BIN_NAME;
use rpc::callback::LEASE_TTL;
use types::{Leased, Name, SNAPSHOTS_NAME};
use vfs::{ClientId, Ctx, FsResult, LookupPath, LookupPathReply, Vfs};

/// Looks a path up. Only one that goes on at another owner gets leases: for the others they would save no call.
pub(super) async fn lookup_path(
    vfs: &Coherent,
    session: ClientId,
    ctx: &Ctx,
    request: LookupPath,
) -> FsResult<LookupPathReply> {
    let (mut dir, mark) = (request.dir, vfs.mark());
    let mut reply = vfs.lookup_path(ctx, request).await?;
    if reply.end.is_none() && dir.fs.is_live() {
        for step in &mut reply.passed {
            if !is_reserved(&step.name) && vfs.grant(session, Leased::Attributes(dir), mark, false).is_some()
            {
                step.lease = LEASE_TTL;
            }
            dir = step.file;
        }
    }
    Ok(reply)
}

/// Whether a name can come and go without a change of its directory.
fn is_reserved(name: &Name) -> bool {
    [SNAPSHOTS_NAME, RECYCLE_BIN_NAME]
        .into_iter()
        .any(|reserved| Name::new(reserved).is_ok_and(|reserved| reserved.eq_ignore_case(name)))
}
