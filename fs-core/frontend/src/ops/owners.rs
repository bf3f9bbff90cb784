//! The parts of operations that run at the owner of an inode, on behalf of another owner.

pub(crate) use super::open::{Found, open_created, open_forwarded};
pub(crate) use super::open_handle::{NewHandle, open_new_handle};
pub(crate) use super::put::put_forwarded;

use super::caching::{Attempt, after_breaks};
use super::may_use::may_use;
use super::name_handle::TARGET_DIRECTORY;
use super::remove::Victim;
use super::use_handle::check_locks;
use crate::owners::holds::{AwaitSessions, Outcome, Step, Ticket};
use crate::{Frontend, Topic};
use futures_util::future::try_join_all;
use locking::{CacheConflict, Locks, OpenKey};
use namespace::Removed;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout;
use types::{ByteRange, Cred, FileId, Name};
use vfs::{Ctx, FsResult, OpenAccess, OpenId, OwnerId};

/// How long a change that handles cannot refuse waits for an owner to report its handles.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Holds an inode while another owner changes one of its entries.
pub(crate) async fn keep_inode(
    fe: &Frontend,
    ticket: Ticket,
    file: FileId,
    (dir, name): (FileId, Name),
    keeps_opens_out: bool,
) {
    // Held, so that the change attribute that readers have seen is still known afterwards.
    let _node = fe.inodes.get(file);
    let victim = if keeps_opens_out { Victim::own(fe, file).await } else { Victim::default() };
    let denies_removal = fe.locks.check_removal(Some(file), dir, &name).is_err();
    match fe.holds.keep(ticket, denies_removal).await {
        Outcome::Released => {}
        Outcome::Unknown => {
            drop(victim);
            // This read waits for a transaction that has prepared the inode.
            let _ = fe.inode(file).await;
            fe.note_some_change(file);
            // The command may have left an orphan, or an intent to drain.
            fe.maintenance().needs_scan.store(true, Ordering::Relaxed);
        }
        Outcome::Changed => fe.note_some_change(file),
        Outcome::Removed(removed) => victim.gone(fe, &removed).await,
    }
}

/// An inode has lost a link to a command whose reply was cached.
pub(crate) async fn removed(fe: &Frontend, removed: &Removed) {
    Victim::default().gone(fe, removed).await;
}

/// Prepares a file for being cloned from.
pub(crate) async fn clone_source(
    fe: &Frontend,
    ctx: &Ctx,
    file: FileId,
    open: Option<OpenId>,
) -> FsResult<()> {
    open.map_or(Ok(()), |open| fe.opens.check_tenure(open))?;
    may_use(fe, ctx, file, open, OpenAccess { read: true, write: false }).await?;
    fe.peers().flush_at_owner(file).await
}

pub(crate) fn check_read(fe: &Frontend, file: FileId, open: OpenId, range: ByteRange) -> FsResult<()> {
    fe.opens.check_tenure(open)?;
    check_locks(fe, file, Some(open), range, false)
}

/// What the handles of an inode mean for a rename.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct HandleFacts {
    pub(super) has_handles: bool,
    pub(super) is_delete_pending: bool,
    /// A handle conflicts with opening this directory as the target of a rename.
    pub(super) refuses_target: bool,
}

impl HandleFacts {
    pub(crate) fn of(locks: &Locks) -> HandleFacts {
        HandleFacts {
            has_handles: locks.has_handles(),
            is_delete_pending: locks.is_delete_pending(),
            refuses_target: locks.refuses_handle(TARGET_DIRECTORY),
        }
    }
}

pub(super) async fn handle_facts(fe: &Frontend, ctx: &Ctx, file: FileId) -> FsResult<HandleFacts> {
    match fe.holds.foreign(file) {
        Some(owner) => fe.holds.forward(owner, ctx, Step::Handles(file)).await,
        None => Ok(fe.locks.read(file, HandleFacts::of)),
    }
}

/// Whether any owner has a handle that was opened by a path through `dir`.
pub(super) async fn has_handles_below(fe: &Frontend, ctx: &Ctx, dir: FileId) -> FsResult<bool> {
    if fe.locks.has_handles_below(dir) {
        return Ok(true);
    }
    let calls: Vec<_> = fe
        .owners()
        .others()
        .map(|owner| fe.holds.forward::<bool>(owner, ctx, Step::HasHandlesBelow(dir)))
        .collect();
    Ok(try_join_all(calls).await?.contains(&true))
}

/// Has clients close the handles that they only cache, at all owners: those of `files` except `spared`, and those
/// `below` a directory.
pub(super) async fn close_cached(
    fe: &Frontend,
    ctx: &Ctx,
    files: &[FileId],
    below: Option<FileId>,
    spared: Option<OpenId>,
) -> FsResult<()> {
    close_cached_here(fe, ctx, files, below, spared).await?;
    let holds = &fe.holds;
    let is_concerned =
        |owner: &_| below.is_some() || files.iter().any(|file| holds.foreign(*file) == Some(*owner));
    let call = || Step::CloseCached { files: files.to_vec(), below, spared };
    let calls: Vec<_> = fe
        .owners()
        .others()
        .filter(is_concerned)
        .map(|owner| holds.forward::<()>(owner, ctx, call()))
        .collect();
    try_join_all(calls).await.map(drop)
}

/// Like [`close_cached`] for the handles below `dir`, before a change that they cannot refuse. It goes on without an
/// owner that is away, since a successor restores handles without their leases.
pub(super) async fn close_cached_below(fe: &Frontend, ctx: &Ctx, dir: FileId) -> FsResult<()> {
    close_cached_here(fe, ctx, &[], Some(dir), None).await?;
    let calls: Vec<_> = fe.owners().others().map(|owner| close_cached_at(fe, ctx, dir, owner)).collect();
    try_join_all(calls).await.map(drop)
}

async fn close_cached_at(fe: &Frontend, ctx: &Ctx, dir: FileId, owner: OwnerId) -> FsResult<()> {
    if fe.owners().is_notifying(owner, Topic::Readiness) {
        return Ok(());
    }
    let close = Step::CloseCached { files: Vec::new(), below: Some(dir), spared: None };
    match timeout(PROBE_TIMEOUT, fe.holds.forward::<bool>(owner, ctx, Step::HasHandlesBelow(dir))).await {
        Ok(Ok(true)) => return fe.holds.forward(owner, ctx, close).await,
        Ok(Ok(false)) => {}
        _ => {
            // Later changes pass it over until it answers this.
            fe.owners().notify(owner, AwaitSessions(Ctx::new(Cred::root())));
            // It may only be slow.
            let (holds, ctx) = (fe.holds.clone(), ctx.clone());
            env::spawn(async move { holds.forward::<()>(owner, &ctx, close).await });
        }
    }
    Ok(())
}

/// Like [`close_cached`], for this owner's inodes.
pub(crate) async fn close_cached_here(
    fe: &Frontend,
    ctx: &Ctx,
    files: &[FileId],
    below: Option<FileId>,
    spared: Option<OpenId>,
) -> FsResult<()> {
    let (locks, conflict) = (&fe.locks, CacheConflict::Unlink(spared.map(|open| OpenKey(open.0))));
    let attempt = |_| {
        let below = below.and_then(|dir| locks.break_handles_below(dir));
        let deadlines = files.iter().filter_map(|file| locks.break_caching(*file, conflict));
        std::future::ready(Ok(Attempt::from(deadlines.chain(below).min())))
    };
    after_breaks(fe, ctx, attempt).await
}
