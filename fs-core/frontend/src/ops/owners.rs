//! The parts of operations that run at the owner of an inode, on behalf of another owner.

pub(crate) use super::open::{Found, open_forwarded};
pub(crate) use super::open_handle::{NewHandle, open_new_handle};
pub(crate) use super::put::put_forwarded;

use super::caching::{Attempt, after_breaks};
use super::may_use::may_use;
use super::name_handle::TARGET_DIRECTORY;
use super::remove::Victim;
use super::use_handle::check_locks;
use crate::Frontend;
use crate::owners::holds::files::FileCall;
use crate::owners::holds::{Outcome, Ticket};
use futures_util::future::try_join_all;
use locking::{CacheConflict, Locks, OpenKey};
use namespace::Removed;
use serde::{Deserialize, Serialize};
use types::{ByteRange, FileId, Name};
use vfs::{Ctx, FsResult, OpenAccess, OpenId};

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
        Outcome::Released | Outcome::Unknown => {}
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
    may_use(fe, ctx, file, open, OpenAccess { read: true, write: false }).await?;
    fe.peers().flush_at_owner(file).await
}

pub(crate) fn check_read(fe: &Frontend, file: FileId, open: OpenId, range: ByteRange) -> FsResult<()> {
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

pub(super) async fn handle_facts(fe: &Frontend, file: FileId) -> FsResult<HandleFacts> {
    match fe.holds.foreign(file) {
        Some(owner) => fe.holds.ask(owner, FileCall::Handles(file)).await,
        None => Ok(fe.locks.read(file, HandleFacts::of)),
    }
}

/// Whether any owner has a handle that was opened by a path through `dir`.
pub(super) async fn has_handles_below(fe: &Frontend, dir: FileId) -> FsResult<bool> {
    Ok(fe.locks.has_handles_below(dir)
        || fe.holds.ask_others::<bool>(FileCall::HasHandlesBelow(dir)).await?.contains(&true))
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
    let call = || FileCall::CloseCached { ctx: ctx.clone(), files: files.to_vec(), below, spared };
    let calls: Vec<_> =
        fe.owners().others().filter(is_concerned).map(|owner| holds.ask::<()>(owner, call())).collect();
    try_join_all(calls).await.map(drop)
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
