//! LOCK (MS-SMB2 3.3.5.14).
//!
//! The file's `Ranges` decide between SMB opens. After each change, the core is given the POSIX locks that equal
//! what the open holds in the changed range; that is where locks of NFS and FUSE clients conflict.

use crate::call::{Call, Reply};
use crate::config::{BLOCKED_LOCKS_MAX, CREDITS_MAX, LOCKS_MAX};
use crate::open::Open;
use crate::ranges::RangeLock;
use crate::status::status;
use smb_wire::flags::{access, lock};
use smb_wire::request::LockElement;
use smb_wire::{SmbResult, Status, reply};
use std::time::Duration;
use types::ByteRange;
use vfs::{Lock, LockSpace, Vfs};

/// How often a blocked lock is tried again; an unlock through SMB wakes it at once.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The credits that a compound may hold while it is blocked, so that a CANCEL or an unlock can always be read.
const BLOCKED_WEIGHT_MAX: usize = CREDITS_MAX as usize / BLOCKED_LOCKS_MAX;

pub(super) async fn lock<V: Vfs>(
    call: &Call<'_, V>,
    open: &Open,
    elements: &[LockElement],
) -> SmbResult<Reply> {
    open.for_data(access::ANY_READ | access::ANY_WRITE)?;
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
    let locks =
        elements.iter().map(|element| range_lock(open, element, element.flags & lock::EXCLUSIVE != 0));
    let locks: Vec<RangeLock> = locks.collect::<SmbResult<_>>()?;
    let mut blocked = None;
    loop {
        let released = open.file.released.notified();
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

fn range_lock(open: &Open, element: &LockElement, exclusive: bool) -> SmbResult<RangeLock> {
    let LockElement { offset, length, .. } = *element;
    offset.checked_add(length.saturating_sub(1)).ok_or(Status::INVALID_LOCK_RANGE)?;
    Ok(RangeLock { open: open.id, offset, length, exclusive })
}

/// Takes all locks or none.
async fn lock_all<V: Vfs>(call: &Call<'_, V>, open: &Open, locks: &[RangeLock]) -> SmbResult<()> {
    let _gate = open.file.gate.lock().await;
    if open.state.lock().closed {
        return Err(Status::RANGE_NOT_LOCKED);
    }
    if open.file.state.lock().ranges.len() + locks.len() > LOCKS_MAX {
        return Err(Status::INSUFFICIENT_RESOURCES);
    }
    open.state.lock().has_locked = true;
    let (mut added, mut result) = (0, Ok(()));
    while result.is_ok() && added < locks.len() {
        let lock = locks[added];
        result = Err(Status::LOCK_NOT_GRANTED);
        if open.file.state.lock().ranges.add(lock) {
            added += 1;
            result = update_core(call, open, lock.range()).await;
        }
    }
    if result.is_err() {
        for lock in &locks[..added] {
            open.file.state.lock().ranges.remove(*lock);
        }
        for lock in &locks[..added] {
            update_core(call, open, lock.range()).await?;
        }
    }
    result
}

/// Stops at the first element that fails; those before it stay unlocked.
async fn unlock<V: Vfs>(call: &Call<'_, V>, open: &Open, elements: &[LockElement]) -> SmbResult<()> {
    let _gate = open.file.gate.lock().await;
    for element in elements {
        if element.flags != lock::UNLOCK {
            return Err(Status::INVALID_PARAMETER);
        }
        let lock = range_lock(open, element, true)?;
        let removed = {
            let ranges = &mut open.file.state.lock().ranges;
            ranges.remove(lock) || ranges.remove(RangeLock { exclusive: false, ..lock })
        };
        if !removed {
            return Err(Status::RANGE_NOT_LOCKED);
        }
        open.file.released.notify_waiters();
        // Running the request again would remove a second lock of a stack.
        let updated = update_core(call, open, lock.range()).await;
        updated.map_err(
            |status| if status == Status::RETRY { Status::INSUFFICIENT_RESOURCES } else { status },
        )?;
    }
    Ok(())
}

async fn update_core<V: Vfs>(call: &Call<'_, V>, open: &Open, range: ByteRange) -> SmbResult<()> {
    let runs = open.file.state.lock().ranges.flatten(open.id, range);
    for (range, kind) in runs {
        let (file, owner, space) = (open.file.id, open.lock_owner(), LockSpace::Range);
        let lock = Lock { file, open: open.core, owner, space, range, kind, wait: false, reclaim: false };
        call.vfs.lock(call.ctx, lock).await.map_err(status)?;
    }
    Ok(())
}
