//! Sets the attributes of a new file in the call that flushes its buffered data, for programs such as tar and `cp -p`.

use super::{Shared, sequence};
use crate::channels::Channel;
use crate::links::To;
use fabric::FabricError;
use rpc::wire::{self, Piggyback, RequestNote};
use types::limits::IO_BYTES_MAX;
use types::{FsError, SetAttr};
use vfs::{Ctx, FsResult, Operation, Reply, Request, SetAttrOf};

/// Sets attributes other than the size.
pub(super) async fn set(shared: &Shared, ctx: &Ctx, request: SetAttrOf) -> FsResult<Reply> {
    let Some(version) = shared.behind.version(request.file) else { return send(shared, ctx, request).await };
    if shared.retained.has(request.file)
        && let Some(attr) = shared.behind.keep_chown(ctx, &request, &shared.known)
    {
        return Ok(Reply::SetAttrOf(vfs::GetAttrReply::untrusted(attr)));
    }
    let reply = send(shared, ctx, request).await?;
    if let Reply::SetAttrOf(reply) = &reply {
        shared.behind.attributes_set(&reply.attr, version, shared.known.ask());
    }
    Ok(reply)
}

/// Flushes the file, so that no earlier write overrides a time, and then sends the request.
async fn send(shared: &Shared, ctx: &Ctx, request: SetAttrOf) -> FsResult<Reply> {
    let (file, &SetAttr { mode, uid, gid, atime, mtime, .. }) = (request.file, &request.set);
    let is_repeatable = request.set == SetAttr { mode, uid, gid, atime, mtime, ..SetAttr::default() }
        && request.open.is_none()
        && request.if_ctime.is_none();
    let (reply, _guard) = if is_repeatable && shared.behind.is_new(file) {
        // Requests for an absent owner must not use up the channels.
        shared.links.reach(To::File(file)).await?;
        let mut channel = shared.channels.take().await?;
        match Box::pin(with_flush(shared, ctx, &mut channel, &request)).await {
            Err(FsError::Delay | FsError::Grace | FsError::Uncertain) => {}
            outcome => return outcome,
        }
        let (ctx, request) = (Ctx { request: Some(channel.id()), ..ctx.clone() }, Request::from(request));
        let _asked = shared.unanswered.note(channel.id(), &ctx.cred, &request);
        shared.deliver(file).await;
        Box::pin(shared.send(&ctx, &request, None)).await?
    } else {
        shared.deliver(file).await;
        shared.change(ctx, request.into()).await?
    };
    if mtime.is_some() {
        shared.retained.pin_mtime(file);
    }
    Ok(reply)
}

/// Sends the file's only buffered run and the request in one call. After [`FsError::Delay`], the caller must send
/// what is left of the two, the request under the channel's current ID.
///
/// If the reply is lost, the run is written again, and may undo the request. So that is executed again as well. No
/// other client sees the file in between, because callbacks wait for the flush.
async fn with_flush(
    shared: &Shared,
    ctx: &Ctx,
    channel: &mut Channel<'_>,
    request: &SetAttrOf,
) -> FsResult<Reply> {
    const APART: FsError = FsError::Delay;
    let (file, behind) = (request.file, &shared.behind);
    let order = behind.order(file).ok_or(APART)?;
    let _order = order.lock().await;
    let last = behind.last(file);
    let run = behind
        .next(file, last)
        .filter(|run| run.number == last && run.data.len() < IO_BYTES_MAX)
        .ok_or(APART)?;
    let gate = shared.retained.gate(file);
    let _together = gate.read().await;
    let _in_flight =
        (shared.retained.write(file), behind.commits(file), shared.known.change(&request.effects().targets));
    loop {
        let (owner, _guard) = shared.links.enter(To::File(file)).await?;
        let note = RequestNote::Late(behind.delegation(file).ok_or(APART)?, 0);
        let (mut flush, data) = wire::split_request(run.request(file));
        shared.opens.translate(&mut flush).or(Err(APART))?;
        let ctx = Ctx { request: Some(channel.id()), ..ctx.clone() };
        let steps = vec![(run.ctx.clone(), flush, Some(note)), (ctx, request.clone().into(), None)];
        let mut outcomes = match sequence::send(&owner, steps, Vec::new(), data.clone()).await {
            Ok(outcomes) => outcomes.into_iter(),
            Err(error) => {
                channel.advance();
                if !matches!(error, FabricError::Closed | FabricError::TimedOut) {
                    return Err(APART);
                }
                owner.member.close();
                continue;
            }
        };
        let Some((Ok(flushed), piggyback)) = outcomes.next() else { return Err(APART) };
        if let (Reply::Write(reply), Some(Piggyback::Written(turn))) = (flushed, piggyback) {
            shared.record_write(file, data, &reply, turn);
        }
        behind.sent(file, run.number, Ok(()));
        let outcome = outcomes.next().ok_or(APART)?.0;
        // A replay must also keep a time that may have been set.
        if request.set.mtime.is_some() && matches!(outcome, Ok(_) | Err(FsError::Uncertain)) {
            shared.retained.pin_mtime(file);
        }
        return outcome;
    }
}
