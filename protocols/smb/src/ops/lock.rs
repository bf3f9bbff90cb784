//! LOCK (MS-SMB2 3.3.5.14).

use crate::call::{Call, Reply};
use crate::config::{BLOCKED_LOCKS_MAX, CREDITS_MAX};
use crate::open::Open;
use crate::status::status;
use smb_wire::flags::{access, capability, lock};
use smb_wire::request::LockElement;
use smb_wire::{SmbResult, Status, reply};
use std::time::Duration;
use types::{FileKind, FsError};
use vfs::{HandleLock, HandleOp};

/// How often a blocked lock is tried again; an unlock through this server wakes it at once.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The credits that a compound may hold while it is blocked, so that a CANCEL or an unlock can always be read.
const BLOCKED_WEIGHT_MAX: usize = CREDITS_MAX as usize / BLOCKED_LOCKS_MAX;

/// Runs a request unless it is the replay of one that has succeeded. Only clients that can replay send a sequence.
pub(super) async fn once(
    call: &Call<'_>,
    open: &Open,
    elements: &[LockElement],
    sequence: u32,
) -> SmbResult<Reply> {
    let terms = call.connection.negotiated.get().map_or(0, |negotiated| negotiated.terms.capabilities);
    let is_sequenced = terms & capability::MULTI_CHANNEL != 0
        || terms & capability::LEASING != 0 && open.continuity.survival().is_some();
    if is_sequenced && open.continuity.is_lock_replay(sequence) {
        return Ok(Reply::ok(reply::empty()));
    }
    let reply = lock(call, open, elements).await?;
    if is_sequenced {
        open.continuity.note_lock(sequence);
    }
    crate::persistent::record(call.server, open).await.map(|()| reply)
}

async fn lock(call: &Call<'_>, open: &Open, elements: &[LockElement]) -> SmbResult<Reply> {
    if open.kind == FileKind::Directory {
        return Err(Status::INVALID_PARAMETER);
    }
    open.require(access::ANY_READ | access::ANY_WRITE)?;
    if elements[0].flags & lock::UNLOCK != 0 {
        unlock(call, open, elements).await?;
        return Ok(Reply::ok(reply::empty()));
    }
    let blocks = elements.iter().any(|element| element.flags & lock::FAIL_IMMEDIATELY == 0);
    let is_lock = |element: &LockElement| {
        matches!(element.flags & !lock::FAIL_IMMEDIATELY, lock::SHARED | lock::EXCLUSIVE)
    };
    if !elements.iter().all(is_lock) || (blocks && elements.len() > 1) {
        return Err(Status::INVALID_PARAMETER);
    }
    let new_lock = |element: &LockElement| -> SmbResult<HandleLock> {
        check_range(element)?;
        let (id, exclusive) = (call.server.next_id(), element.flags & lock::EXCLUSIVE != 0);
        Ok(HandleLock { id, offset: element.offset, length: element.length, exclusive })
    };
    let locks: Vec<HandleLock> = elements.iter().map(new_lock).collect::<SmbResult<_>>()?;
    let mut blocked = None;
    loop {
        let released = open.released.notified();
        match lock_all(call, open, &locks).await {
            Err(Status::LOCK_NOT_GRANTED) if blocks => {}
            result => return result.map(|()| Reply::ok(reply::empty())),
        }
        if blocked.is_none() {
            let permit = call.connection.blocked_locks.try_acquire().ok();
            blocked = Some(
                permit.filter(|_| call.weight <= BLOCKED_WEIGHT_MAX).ok_or(Status::INSUFFICIENT_RESOURCES)?,
            );
        }
        call.waiter.wait(released, POLL_INTERVAL).await?;
    }
}

fn check_range(element: &LockElement) -> SmbResult<()> {
    element.offset.checked_add(element.length.saturating_sub(1)).map(drop).ok_or(Status::INVALID_LOCK_RANGE)
}

/// Takes all locks or none.
async fn lock_all(call: &Call<'_>, open: &Open, locks: &[HandleLock]) -> SmbResult<()> {
    let mut held = open.locks.lock().await;
    if open.state.lock().closed {
        return Err(Status::RANGE_NOT_LOCKED);
    }
    open.apply(call.vfs, HandleOp::Lock(locks.to_vec())).await.map_err(|error| match error {
        FsError::QuotaExceeded => Status::INSUFFICIENT_RESOURCES,
        error => status(error),
    })?;
    held.extend(locks);
    Ok(())
}

/// Stops at the first element that fails; those before it stay unlocked.
async fn unlock(call: &Call<'_>, open: &Open, elements: &[LockElement]) -> SmbResult<()> {
    let mut held = open.locks.lock().await;
    let (mut kept, mut ids) = (held.clone(), Vec::new());
    let result = elements.iter().try_for_each(|element| {
        if element.flags != lock::UNLOCK {
            return Err(Status::INVALID_PARAMETER);
        }
        check_range(element)?;
        let find = |exclusive| {
            let wanted = (element.offset, element.length, exclusive);
            kept.iter().position(|lock| (lock.offset, lock.length, lock.exclusive) == wanted)
        };
        let at = find(true).or_else(|| find(false)).ok_or(Status::RANGE_NOT_LOCKED)?;
        ids.push(kept.swap_remove(at).id);
        Ok(())
    });
    if !ids.is_empty() {
        open.apply(call.vfs, HandleOp::Unlock(ids)).await.map_err(status)?;
        *held = kept;
        open.released.notify_waiters();
    }
    result
}
