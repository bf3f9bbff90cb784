//! Removing names: unlink, rmdir and the conditional removal.

use super::create::change;
use super::refusal::Checked;
use crate::Frontend;
use crate::inode::active::Held;
use crate::maintenance::Work;
use crate::owners::holds::files::{FileCall, ForeignInode};
use crate::owners::holds::{Claim, Outcome, under};
use crate::propose::{TRIES, unexpected};
use crate::writeback::flush::NO_INODE;
use namespace::queries::directory;
use namespace::queries::inode::attr_of;
use namespace::recycle::{Disposal, Recycle};
use namespace::{Action, Failure, Removed, Reply};
use std::sync::atomic::Ordering;
use types::{Attr, Cred, Feature, FileId, FileKind, FsError, InodeId, Name, Time};
use vfs::audit::Protocol;
use vfs::{Ctx, RemoveIf, RemoveReply, Rmdir, Unlink};

pub(crate) async fn unlink(fe: &Frontend, ctx: &Ctx, request: Unlink) -> Result<RemoveReply, FsError> {
    remove(fe, ctx, request.dir, request.name, Expected::NonDirectory, None).await
}

pub(crate) async fn rmdir(fe: &Frontend, ctx: &Ctx, request: Rmdir) -> Result<RemoveReply, FsError> {
    remove(fe, ctx, request.dir, request.name, Expected::Directory, None).await
}

pub(crate) async fn remove_if(fe: &Frontend, ctx: &Ctx, request: RemoveIf) -> Result<RemoveReply, FsError> {
    if super::stream::is_stream(fe, (request.dir, &request.name), request.file).await? {
        return Box::pin(super::stream::remove(fe, ctx, &request)).await;
    }
    remove(fe, ctx, request.dir, request.name, Expected::Inode(request.file), None).await
}

/// Removes an entry of the recycle bin for good.
pub(crate) async fn purge(
    fe: &Frontend,
    request: RemoveIf,
    index: InodeId,
    unchanged_since: Time,
) -> Result<(), FsError> {
    let (ctx, purge) = (Ctx::new(Cred::root()), Some((index, Disposal::Purge { unchanged_since })));
    remove(fe, &ctx, request.dir, request.name, Expected::Inode(request.file), purge).await.map(drop)
}

/// What the name must lead to.
#[derive(Clone, Copy)]
enum Expected {
    NonDirectory,
    Directory,
    Inode(FileId),
}

async fn remove(
    fe: &Frontend,
    ctx: &Ctx,
    dir: FileId,
    name: Name,
    expected: Expected,
    purge: Option<(InodeId, Disposal)>,
) -> Result<RemoveReply, FsError> {
    for _ in 0..TRIES {
        // A retry of a completed remove finds no entry here, and gets its cached reply from the shard.
        let look = || fe.query(|map| directory::lookup(map, &ctx.cred, dir, &name));
        let seen = match fe.unlocked(look).await {
            Ok((ino, inode)) => Some(attr_of(FileId { ino, ..dir }, &inode)),
            Err(FsError::NotFound | FsError::Stale | FsError::AccessDenied) if ctx.request.is_some() => None,
            Err(_) if ctx.again => None,
            Err(error) => return Err(error),
        };
        // The command checks again that the name leads to the inode seen here.
        let directory = match (expected, &seen) {
            (Expected::NonDirectory, _) | (Expected::Inode(_), None) => false,
            (Expected::Directory, _) => true,
            (Expected::Inode(file), Some(attr)) if attr.file == file => attr.kind == FileKind::Directory,
            (Expected::Inode(_), Some(_)) => return Err(FsError::NotFound),
        };
        let is_conditional = matches!(expected, Expected::Inode(_));
        let recycling = if purge.is_none() && seen.is_some() && fe.recycle_bins().apply_to(dir.fs) {
            let subdirectory = seen.as_ref().filter(|_| directory).map(|attr| attr.file);
            Box::pin(fe.recycle_bins().disposal(ctx, dir, &name, subdirectory, is_conditional)).await?
        } else {
            purge.clone()
        };
        let may_make_bin = matches!(
            recycling,
            Some((_, Disposal::Keep { bin: None } | Disposal::KeepSealing { bin: None, .. }))
        );
        let recycled_from = (purge.is_none() && recycling.is_some()).then_some(dir);
        let victim = Victim::hold(fe, (dir, &name), seen.as_ref()).await?;
        let (ino, keep) = (seen.as_ref().map_or(NO_INODE, |attr| attr.file.ino), victim.keeps(fe));
        let action = match recycling {
            Some((index, disposal)) => Action::Recycle(Recycle {
                dir: dir.ino,
                name: name.clone(),
                directory,
                seen: ino,
                keep,
                index,
                disposal,
            }),
            None => Action::Remove { dir: dir.ino, name: name.clone(), directory, seen: ino, keep },
        };
        let check = if is_conditional && is_through_handle(ctx) {
            Ok(())
        } else if is_conditional && !directory && is_reserved(fe, victim.file).await? {
            Err(FsError::ShareConflict)
        } else {
            victim.check_removal(fe, dir, &name)
        };
        let checked = Checked::new(ctx, check)?;
        match checked.result(under(victim.claims(), fe.outcome(&checked.ctx, dir.fs, action)).await)? {
            Ok(Reply::Removed { mut dir, removed }) => {
                // `.recycle-bin` may have appeared, so an NFS client must drop its negative entries.
                dir.with_others |= may_make_bin;
                victim.gone(fe, &removed).await;
                let gone = gone_directory(seen, &removed);
                if let (Some(parent), Some(attr)) = (recycled_from, &gone)
                    && let Err(error) = Box::pin(fe.recycle_bins().keep_mtime(parent, &name, attr)).await
                {
                    tracing::debug!(%error, file = %attr.file, "a deleted directory loses its modification time");
                }
                return Ok(RemoveReply { dir: change(dir), gone });
            }
            Ok(reply) => return Err(unexpected(&reply)),
            Err(Failure::Moved) => {}
            Err(Failure::Fs(error)) => return Err(error),
            Err(_) => return Err(FsError::Delay),
        }
    }
    Err(FsError::Delay)
}

/// Whether a [`RemoveIf`] acts for a handle, whose own share mode must not refuse it. The SMB head sends no others.
pub(super) fn is_through_handle(ctx: &Ctx) -> bool {
    ctx.origin.as_ref().is_some_and(|origin| origin.protocol == Protocol::Smb)
}

/// Whether an NFSv4 open denies writing the file. Fails while such an open may yet be reclaimed. Asking another owner
/// needs `ForeignShareModes`.
pub(super) async fn is_reserved(fe: &Frontend, file: Option<FileId>) -> Result<bool, FsError> {
    let Some(file) = file else { return Ok(false) };
    match fe.holds.foreign(file) {
        None => {
            fe.reclaim().clients.may_remove(file)?;
            Ok(fe.locks.read(file, locking::Locks::is_reserved))
        }
        Some(_) if !fe.supports(Feature::ForeignShareModes) => Ok(false),
        Some(owner) => {
            Box::pin(fe.holds.call(owner, FileCall::IsReserved(file))).await.map_err(|_| FsError::Delay)
        }
    }
}

/// The result of a read whose errors the command reports too. That is not so for a shard without an owner: it may have
/// one again when the command runs, which would then change an inode that is not held.
pub(super) fn unless_deferred<T>(read: Result<T, FsError>) -> Result<Option<T>, FsError> {
    match read {
        Err(FsError::Delay) => Err(FsError::Delay),
        read => Ok(read.ok()),
    }
}

/// The attributes of the directory that was looked up, if the command removed it.
pub(crate) fn gone_directory(seen: Option<Attr>, removed: &Removed) -> Option<Attr> {
    let gone = seen.filter(|attr| attr.file == removed.file && attr.kind == FileKind::Directory)?;
    Some(Attr { links: 0, ..gone })
}

/// An inode that is about to lose a link. It cannot be opened meanwhile.
#[derive(Default)]
pub(crate) struct Victim {
    file: Option<FileId>,
    own: Option<(tokio::sync::OwnedRwLockWriteGuard<()>, Held)>,
    foreign: Option<ForeignInode>,
    /// It is a file of another owner, which decides whether to drop it.
    is_foreign_file: bool,
}

impl Victim {
    pub(crate) async fn hold(
        fe: &Frontend,
        (dir, name): (FileId, &Name),
        seen: Option<&Attr>,
    ) -> Result<Victim, FsError> {
        let Some(attr) = seen else { return Ok(Victim::default()) };
        let is_file = attr.kind == FileKind::File;
        if is_file {
            fe.creates_settled(dir, name).await?;
        }
        Ok(match fe.hold_foreign(Some(attr.file), (dir, name), is_file).await? {
            None if is_file => Victim::own(fe, attr.file).await,
            foreign => Victim { file: Some(attr.file), own: None, foreign, is_foreign_file: is_file },
        })
    }

    /// Holds a regular file of this owner.
    pub(super) async fn own(fe: &Frontend, file: FileId) -> Victim {
        let active = fe.inodes.get(file);
        let guard = active.gate.clone().write_owned().await;
        Victim { file: Some(file), own: Some((guard, active)), ..Victim::default() }
    }

    pub(super) fn claims(&self) -> Vec<Claim> {
        self.foreign.iter().map(ForeignInode::claim).collect()
    }

    /// Fails if a handle, at any owner, denies removing the entry that it was held for.
    pub(super) fn check_removal(&self, fe: &Frontend, dir: FileId, name: &Name) -> Result<(), FsError> {
        fe.locks.check_removal(self.file, dir, name).and(ForeignInode::check_removal(self.foreign.as_ref()))
    }

    /// Whether an open denies writing the file. Fails while such an open may yet be reclaimed. Asking another owner
    /// needs `ForeignShareModes`.
    pub(super) async fn denies_writing(&self, fe: &Frontend, ctx: &Ctx) -> Result<bool, FsError> {
        let Some(file) = self.file else { return Ok(false) };
        match fe.holds.foreign(file) {
            None => {
                // No client has the servers' own records open.
                if ctx.origin.is_some() {
                    fe.reclaim().clients.may_remove(file)?;
                }
                Ok(fe.locks.denies(file, vfs::OpenAccess { read: false, write: true }))
            }
            Some(_) if !fe.supports(Feature::ForeignShareModes) => Ok(false),
            // The call changes nothing, so the request can be repeated.
            Some(owner) => Box::pin(fe.holds.call(owner, FileCall::DeniesWriting(file)))
                .await
                .map_err(|_| FsError::Delay),
        }
    }

    /// The command gave the inode another name instead.
    pub(super) async fn moved(self, fe: &Frontend, file: FileId) {
        match self.foreign {
            Some(foreign) => foreign.end(Outcome::Changed).await,
            None => fe.note_some_change(file),
        }
    }

    /// Whether the inode must be kept as an orphan: a client has it open or may reclaim it.
    pub(crate) fn keeps(&self, fe: &Frontend) -> bool {
        let open = |active: &Held| active.state.lock().opens > 0;
        self.is_foreign_file
            || self
                .own
                .as_ref()
                .is_some_and(|(_, active)| open(active) || fe.reclaim().clients.keep_orphans())
    }

    /// The command took effect.
    pub(crate) async fn gone(self, fe: &Frontend, removed: &Removed) {
        if let Some(owner) = fe.holds.foreign(removed.file) {
            match self.foreign.filter(|held| held.file == removed.file) {
                Some(held) => held.end(Outcome::Removed(removed.clone())).await,
                // Only a hint: the owner also scans when the hold of the first attempt is lost.
                None => {
                    Box::pin(fe.holds.call(owner, FileCall::Removed(removed.clone()))).await.unwrap_or(())
                }
            }
            return;
        }
        if removed.drain {
            fe.maintenance().enqueue(Work::Drain(removed.file));
        }
        if removed.links > 0 {
            fe.note_some_change(removed.file);
        } else if !removed.kept {
            fe.locks.forget(removed.file);
        }
        let Some((_guard, active)) = self.own.filter(|(_, active)| active.file == removed.file) else {
            // A cached reply: the orphan has not been noted, so a scan must find it.
            fe.maintenance().needs_scan.fetch_or(removed.kept, Ordering::Relaxed);
            return;
        };
        if removed.links > 0 {
            return;
        }
        if !removed.kept {
            return fe.write_back().discard(&active);
        }
        if fe.reclaim().clients.keep_orphans() {
            // The scan at the end of the grace period finds it, so it need not be tracked until then.
            active.state.lock().note_change_before(fe.next_change());
            return;
        }
        let open = {
            let mut state = active.state.lock();
            state.orphan = true;
            state.note_change_before(fe.next_change());
            state.opens > 0
        };
        // The last close may have come between the command and this.
        if !open {
            Box::pin(fe.maintenance().drop_orphan_held(&active)).await;
        }
    }
}
