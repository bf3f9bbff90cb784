//! Applies a write, allocation or reflink once, although its reply was lost.
//!
//! The daemon records how far each has got. Before a resend the session asks for that, and sends only the rest.
//! Recovery asks too, because the older writes that it replays must not undo a change that is not sent again.

use crate::links::Member;
use crate::session::once;
use fabric::FabricError;
use parking_lot::Mutex;
use rpc::wire::progress_reply;
use types::{ByteRange, FileId, FsError, RequestId};
use vfs::{
    AllocateHow, Ctx, Durability, FsResult, ProgressReply, QueryProgress, Reply, Request, Write, WriteOffset,
    WriteReply,
};

/// The bytes that a request applies to. The daemon recognises a resent append by itself.
fn target(request: &Request) -> Option<(FileId, ByteRange)> {
    match request {
        Request::Write(Write { file, offset: WriteOffset::At(offset), data, .. }) => {
            Some((*file, ByteRange::new(*offset, data.len() as u64)))
        }
        Request::WriteDirect(write) => Some((write.file, write.range)),
        Request::Allocate(allocate) => Some((allocate.file, allocate.range)),
        Request::CloneRange(clone) => {
            let length = if clone.length == 0 { u64::MAX } else { clone.length };
            Some((clone.to, ByteRange::new(clone.to_offset, length)))
        }
        _ => None,
    }
}

/// Takes out of `request` what earlier attempts have applied. Returns its outcome if it must not be sent now.
#[env::boxed]
pub(crate) async fn skip_applied(
    client: &Member,
    ctx: &Ctx,
    request: &mut Request,
) -> Result<Option<FsResult<Reply>>, FabricError> {
    let Some((file, range)) = target(request).filter(|_| ctx.request.is_some() && !ctx.again) else {
        return Ok(None);
    };
    let again = Ctx { again: true, ..ctx.clone() };
    let ProgressReply { reached, verifier } =
        match once(client, again, QueryProgress { file }.into(), None).await?.0.map(progress_reply) {
            Ok(Some(progress)) => progress,
            Err(FsError::NotDone) => return Ok(None),
            other => return Ok(Some(other.and(Err(FsError::Io)))),
        };
    if reached >= range.end {
        let written = WriteReply { offset: range.offset, durability: Durability::File, verifier };
        return Ok(Some(Ok(match request {
            Request::Allocate(_) => Reply::Allocate(()),
            Request::CloneRange(_) => Reply::CloneRange(()),
            Request::WriteDirect(_) => Reply::WriteDirect(written),
            _ => Reply::Write(written),
        })));
    }
    let applied = reached.saturating_sub(range.offset);
    match request {
        Request::Allocate(allocate) => allocate.range.offset += applied,
        Request::CloneRange(clone) => {
            clone.from_offset = clone.from_offset.saturating_add(applied);
            clone.to_offset += applied;
            clone.length = clone.length.saturating_sub(applied);
        }
        // A write is sent whole, so that it is not mixed with another.
        _ => {}
    }
    Ok(None)
}

/// The requests in flight that replace bytes of a file.
#[derive(Default)]
pub(crate) struct PendingOverwrites(Mutex<Vec<(RequestId, FileId, ByteRange)>>);

/// Keeps a request registered until it is answered or abandoned.
pub(crate) struct PendingOverwrite<'a>(&'a PendingOverwrites, RequestId);

impl Drop for PendingOverwrite<'_> {
    fn drop(&mut self) {
        let mut all = self.0.0.lock();
        if let Some(at) = all.iter().position(|(id, ..)| *id == self.1) {
            all.swap_remove(at);
        }
    }
}

impl PendingOverwrites {
    /// Registers a request, if it replaces bytes.
    pub(crate) fn note(&self, ctx: &Ctx, request: &Request) -> Option<PendingOverwrite<'_>> {
        let keeps_bytes = |how| matches!(how, AllocateHow::Reserve | AllocateHow::ReserveKeepSize);
        if ctx.again || matches!(request, Request::Allocate(allocate) if keeps_bytes(allocate.how)) {
            return None;
        }
        let (id, (file, range)) = (ctx.request?, target(request)?);
        self.0.lock().push((id, file, range));
        Some(PendingOverwrite(self, id))
    }

    pub(crate) fn of(&self, file: FileId) -> Vec<(RequestId, ByteRange)> {
        self.0.lock().iter().filter(|(_, of, _)| *of == file).map(|(id, _, range)| (*id, *range)).collect()
    }
}
