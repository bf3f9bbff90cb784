//! Writes whose stripes the client stores itself: the owner grants the stripes, and then commits them.
//!
//! Only the common case is handled. Everything else is refused, and the client repeats it as an ordinary write.

use super::may_use::may_use_inode;
use super::use_handle::check_locks;
use crate::inode::active::{Held, State};
use crate::metadata_read::{Stop, answer};
use crate::quotas::growth;
use crate::writeback::grants::{WriteGrant, WriteScope};
use crate::{DataPlane, Frontend};
use direct::{WRITE_BYTES_MAX, WRITE_BYTES_MIN, metrics};
use map::OrderedMap;
use namespace::STRIPES_PER_COMMAND;
use namespace::queries::{inode, xattr};
use namespace::records::Inode;
use std::sync::atomic::Ordering;
use types::limits::FILE_BYTES_MAX;
use types::{ByteRange, Flags, FsError};
use vfs::{Ctx, Durability, GrantWrite, GrantWriteReply, OpenAccess, OpenId, WriteDirect, WriteReply};

/// A grant needs this much more space and quota than it uses. Clients buffer the writes that follow a granted one,
/// and near a limit each write must learn of it at once.
const MARGIN_BYTES: u64 = 64 << 20;

const REFUSED: FsError = FsError::NotSupported;

pub(crate) async fn grant_write(
    fe: &Frontend,
    ctx: &Ctx,
    GrantWrite { file, open, range }: GrantWrite,
) -> Result<GrantWriteReply, FsError> {
    let plane = fe.write_back().granting().ok_or(REFUSED)?;
    let bytes = range.end.checked_sub(range.offset).filter(|_| range.end <= FILE_BYTES_MAX);
    let sizes = WRITE_BYTES_MIN as u64..=WRITE_BYTES_MAX as u64;
    let bytes = bytes.filter(|bytes| sizes.contains(bytes)).ok_or(FsError::Invalid)?;
    fe.snapshots().writable(file.fs)?;
    let active = fe.inodes.get(file);
    let trial = fe.unlocked(|| admit(fe, ctx, &active, open, range, MARGIN_BYTES)).await?.quota.take();
    trial.into_iter().for_each(|reservation| fe.quotas().cancel(reservation));
    let scope = WriteScope { client: ctx.client, file, range };
    if !fe.encodings().stores_plain(file.fs).await? || !fe.write_back().grants.has_room(&scope) {
        return Err(REFUSED);
    }
    if !fe.write_back().has_space_for(bytes + MARGIN_BYTES) {
        return Err(REFUSED);
    }
    let _room = fe.write_back().reserve_now(bytes).await?.ok_or(REFUSED)?;
    // At most 16 MiB.
    let (mut stripes, mut laid, mut rest) = (Vec::new(), Vec::new(), bytes as u32);
    while rest > 0 {
        let id = fe.write_back().stripe_id(file).await?;
        let granted = plane.grant_write(id.stripe, rest).filter(|_| stripes.len() < STRIPES_PER_COMMAND);
        let granted = granted.ok_or(REFUSED)?;
        rest -= granted.place.length;
        stripes.push(granted);
        laid.push(id);
    }
    let grants = stripes.iter().map(|stripe| stripe.grant.clone()).collect();
    let id = fe.write_back().keep_grant(scope, WriteGrant { stripes, laid }).ok_or(REFUSED)?;
    Ok(GrantWriteReply { id, stripes: grants })
}

pub(crate) async fn write_direct(
    fe: &Frontend,
    ctx: &Ctx,
    request: WriteDirect,
) -> Result<WriteReply, FsError> {
    let range = request.range;
    let plane = fe.write_back().granting().ok_or(REFUSED)?;
    let entry = fe.write_back().grants.find(ctx.client, &request).ok_or(REFUSED)?;
    // A resent request waits for the first, so that the client's next write cannot overtake it.
    let mut grant = entry.grant.lock().await;
    let Some(WriteGrant { stripes, .. }) = grant.as_ref() else {
        return Err(if entry.is_in_doubt.load(Ordering::Acquire) { FsError::Uncertain } else { REFUSED });
    };
    if !plane.are_written(stripes, &request.receipts) {
        return Err(FsError::Invalid);
    }
    let committed = Box::pin(commit(fe, ctx, plane, &request, &mut grant)).await;
    match (&*grant, committed) {
        (Some(_), _) => {}
        (None, Err(FsError::Uncertain)) => entry.is_in_doubt.store(true, Ordering::Release),
        (None, _) => entry.used.notify_one(),
    }
    committed?;
    fe.maintenance().activity.written.fetch_add(range.len(), Ordering::Relaxed);
    metrics::WRITTEN.add(range.len());
    Ok(WriteReply { offset: range.offset, durability: Durability::File, verifier: fe.verifier })
}

/// Takes the grant once its command is to be proposed. Until then a failure leaves it to expire.
async fn commit(
    fe: &Frontend,
    ctx: &Ctx,
    plane: &DataPlane,
    request: &WriteDirect,
    grant: &mut Option<WriteGrant>,
) -> Result<(), FsError> {
    let &WriteDirect { file, open, range, .. } = request;
    super::stream::check_write(fe, ctx, file, open).await?;
    fe.watches().note_writer(file, open).await;
    let active = fe.inodes.get(file);
    super::setattr::settle_doubts(fe, &active).await?;
    let _turn = fe.write_back().direct_turn(&active).await?;
    let _quota = fe.unlocked(|| admit(fe, ctx, &active, open, range, 0)).await?;
    let stripes = &grant.as_ref().ok_or(REFUSED)?.stripes;
    // The conversion of a filesystem that has been given a key waits for the stripes in flight.
    if !fe.encodings().stores_plain(file.fs).await? || !plane.adopt(stripes, &request.receipts).await {
        return Err(REFUSED);
    }
    let change_seen = active.state.lock().change_seen;
    let change = fe
        .write_back()
        .commit_granted(file, ctx.request, range, grant.take().ok_or(REFUSED)?, change_seen)
        .await?;
    active.state.lock().note_change(change);
    Ok(())
}

/// Makes the checks of a write. Returns a state that holds the quota for the range and `margin` bytes after it.
async fn admit(
    fe: &Frontend,
    ctx: &Ctx,
    active: &Held,
    open: Option<OpenId>,
    range: ByteRange,
    margin: u64,
) -> Result<State, Stop> {
    let file = active.file;
    let look = |map: &dyn OrderedMap, state: &State| {
        let inode = inode::inode(map, file)?;
        let has_privileges = xattr::has_privileges(map, &ctx.cred, file, &inode)?;
        let charged = ByteRange { end: range.end.saturating_add(margin), ..range };
        let growth =
            if fe.quotas().apply_to(file.fs) { growth(map, (file, &inode), state, charged)? } else { None };
        Ok((inode, has_privileges, growth))
    };
    let check =
        |(inode, has_privileges, growth): (Inode, bool, Option<_>), _: &mut State| -> Result<State, Stop> {
            may_use_inode(fe, ctx, (file, &inode), open, OpenAccess { read: false, write: true })?;
            answer(inode::refuse_retained(&inode, fe.clock.earliest()))?;
            check_locks(fe, file, open, range, true)?;
            if has_privileges || inode.extension.flags.has(Flags::APPEND_ONLY) {
                return Err(REFUSED.into());
            }
            let mut holder = State::default();
            if let Some(growth) = growth {
                fe.quotas().admit_write(ctx, file, growth, &mut holder).map_err(|_| REFUSED)?;
            }
            Ok(holder)
        };
    fe.query_with_dirty(active, State::turn_of_write_backs, look, check).await
}
