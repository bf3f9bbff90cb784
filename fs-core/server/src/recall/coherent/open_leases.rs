//! Open leases: a mount gets the content of a small file with its lookup, and then opens and reads it without a call.
//!
//! The owner keeps no open for such a file. A change recalls the lease on its attributes, and an open that must know
//! of readers recalls the open lease. Either makes the mount report the opens that it has at that moment.

use super::{Changing, Coherent, NOBODY};
use bytes::Bytes;
use frontend::ClientRecords;
use locking::{Granted, Mark};
use rpc::callback::{is_small_file, open_lease};
use std::time::Duration;
use types::{AccessMask, Attr, FileId, FsId, right};
use vfs::{Ctx, FsResult, Open, OpenTarget, Read, Reopen, Vfs};

/// How long a lookup waits for content, which may be in an object store.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Reads a file whose attributes were read after `mark`, if the caller can have its open lease.
pub(crate) async fn grant(this: &Coherent, ctx: &Ctx, attr: &Attr, mark: Mark) -> Option<Bytes> {
    let file = attr.file;
    // Every open and every refusal that leaves an audit record must be a request of the caller.
    let is_possible = is_small_file(attr)
        && access::granted(&ctx.cred, &attr.into()).contains(AccessMask::READ)
        && !access::is_audited(&ctx.cred, &attr.into(), right::READ_DATA)
        && !this.inner.open_elsewhere(file, NOBODY).deny.read
        && !this.inner.may_claim(None)
        && !this.filling.has(file);
    if !is_possible {
        return None;
    }
    // After a restart, the mount reclaims the opens that it has not reported.
    this.inner.expect_back(ctx.client).await.ok()?;
    let read = this.read(ctx, Read { file, open: None, offset: 0, length: attr.size as u32 });
    let data = tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()?.data;
    let granted = this.grant(ctx.client, open_lease(file), mark, true)?;
    (granted == Granted::Lasting && data.len() as u64 == attr.size).then_some(data)
}

/// Has the mounts report their opens of `file`, and grants no open lease while the result lives.
pub(super) async fn recall<'a>(
    this: &'a Coherent,
    ctx: &Ctx,
    file: Option<FileId>,
) -> Option<Box<Changing<'a>>> {
    // No open lease is granted while state is being restored.
    let file = file.filter(|_| !ctx.restores && !ctx.again)?;
    Some(Box::new(Box::pin(this.change(NOBODY, vec![open_lease(file)], &[])).await))
}

/// Has the mounts report their opens in a filesystem.
pub(super) async fn recall_all(this: &Coherent, fs: FsId) {
    let mut leased = this.leases.lock().leased(|file| file.fs == fs);
    leased.retain(|what| *what == open_lease(what.file()));
    drop(this.change(NOBODY, leased, &[]).await);
}

/// The file that an open denies to readers. One that has another owner than its name has no open lease.
pub(super) async fn denied_by_open(this: &Coherent, request: &Open) -> FsResult<Option<FileId>> {
    Ok(match &request.target {
        _ if !request.deny.read => None,
        OpenTarget::File(file) => Some(*file),
        OpenTarget::Entry { dir, name } => {
            Box::pin(this.found(*dir, name.clone())).await?.map(|(file, _)| file)
        }
    })
}

/// The file that a change of an open denies to readers.
pub(super) fn denied_by_reopen(this: &Coherent, request: &Reopen) -> Option<FileId> {
    ClientRecords(this.frontend.as_deref().filter(|_| request.deny.read)?.clone()).file_of(request.open)
}
