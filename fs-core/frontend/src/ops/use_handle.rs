//! Requests on open handles: locks, delete-pending and closing.

use super::caching::clear;
use super::close::{close_open, release_inode};
use super::directory_leases::ListedChange;
use crate::Frontend;
use crate::inode::opens::Role;
use locking::{CacheConflict, Holds, OpenKey};
use types::{ByteRange, FileId, FsError};
use vfs::{CheckName, Ctx, HandleOp, HandleState, OpenAccess, OpenId, UseHandle};

pub(crate) async fn use_handle(fe: &Frontend, ctx: &Ctx, request: UseHandle) -> Result<HandleState, FsError> {
    let UseHandle { file, open, op } = request;
    let opened = fe.opens.of(open, file)?;
    let (closes, locks) = (op.closes(), matches!(op, HandleOp::Lock(_)));
    let key = Some(OpenKey(open.0));
    let ends_writing = closes || matches!(&op, HandleOp::Reduce(mode) if !mode.access.write);
    let writer = ends_writing.then(|| ListedChange::of_writer(fe, open)).flatten();
    match &op {
        HandleOp::Lock(_) => {
            if fe.reclaim().clients.is_reclaimable(file) {
                fe.reclaim().clients.may_lock()?;
            }
            fe.reclaim().note_holds(opened.client, Holds::LOCK).await?;
        }
        // A handle that another client only caches would put the deletion off.
        HandleOp::SetDeletePending(Some(_)) => clear(fe, ctx, file, CacheConflict::Unlink(key)).await?,
        HandleOp::Reduce(mode) => {
            let OpenAccess { read, write } = opened.access;
            let access = OpenAccess { read: read && mode.access.read, write: write && mode.access.write };
            fe.opens.change(open, access);
        }
        _ => {}
    }
    let state = fe.locks.use_handle(file, open, op)?;
    let is_deleted = state.name.as_ref().is_some_and(|name| name.deleter.is_some());
    if is_deleted {
        fe.watches().deleted(file);
    }
    drop(writer);
    if locks {
        // Reads from a cache would ignore the lock.
        fe.locks.break_caching(file, CacheConflict::Write(key));
    }
    if state.must_delete {
        // The removal then deletes the inode at once, rather than leaving an orphan.
        if fe.opens.give_up_data(open) {
            release_inode(fe, file).await;
        }
    } else if closes {
        close_open(fe, open).await?;
    }
    if is_deleted && fe.watches().are_active() {
        Box::pin(fe.watches().pass_events_on()).await;
    }
    Ok(state)
}

pub(crate) async fn check_name(fe: &Frontend, _: &Ctx, request: CheckName) -> Result<(), FsError> {
    fe.locks.read(request.file, |locks| locks.check_name(request.dir, &request.name))
}

/// Fails if `open` is a handle and a byte-range lock forbids the read or write.
pub(super) fn check_locks(
    fe: &Frontend,
    file: FileId,
    open: Option<OpenId>,
    range: ByteRange,
    write: bool,
) -> Result<(), FsError> {
    let handle = open.filter(|open| fe.opens.find(*open).is_ok_and(|opened| opened.role == Role::Handle));
    let blocked = handle.is_some_and(|open| fe.locks.blocks_io(file, open, range, write));
    if blocked { Err(FsError::LockConflict) } else { Ok(()) }
}
