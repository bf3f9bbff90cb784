//! Removing names: unlink, rmdir and the conditional removal.

use super::create::change;
use super::refusal::Checked;
use crate::inode::active::Held;
use crate::maintenance::Work;
use crate::propose::{TRIES, unexpected};
use crate::writeback::flush::NO_INODE;
use crate::{Frontend, Shards, Stripes};
use namespace::queries::directory;
use namespace::queries::inode::attr_of;
use namespace::{Action, Failure, Removed, Reply};
use std::sync::atomic::Ordering;
use types::{Attr, FileId, FileKind, FsError, Name};
use vfs::{Ctx, RemoveIf, RemoveReply, Rmdir, Unlink};

pub(crate) async fn unlink<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    request: Unlink,
) -> Result<RemoveReply, FsError> {
    remove(fe, ctx, request.dir, request.name, Expected::NonDirectory).await
}

pub(crate) async fn rmdir<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    request: Rmdir,
) -> Result<RemoveReply, FsError> {
    remove(fe, ctx, request.dir, request.name, Expected::Directory).await
}

pub(crate) async fn remove_if<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    request: RemoveIf,
) -> Result<RemoveReply, FsError> {
    if super::stream::is_stream(fe, (request.dir, &request.name), request.file).await? {
        return Box::pin(super::stream::remove(fe, ctx, &request)).await;
    }
    remove(fe, ctx, request.dir, request.name, Expected::Inode(request.file)).await
}

/// What the name must lead to.
#[derive(Clone, Copy)]
enum Expected {
    NonDirectory,
    Directory,
    Inode(FileId),
}

async fn remove<S: Shards, D: Stripes>(
    fe: &Frontend<S, D>,
    ctx: &Ctx,
    dir: FileId,
    name: Name,
    expected: Expected,
) -> Result<RemoveReply, FsError> {
    for _ in 0..TRIES {
        // A retry of a completed remove finds no entry here, and gets its cached reply from the shard.
        let look = || fe.look(|map| directory::lookup(map, &ctx.cred, dir, &name));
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
        let victim = Victim::hold(fe, (dir, &name), seen.as_ref()).await;
        let (ino, keep) = (seen.as_ref().map_or(NO_INODE, |attr| attr.file.ino), victim.keeps(fe));
        let action = Action::Remove { dir: dir.ino, name: name.clone(), directory, seen: ino, keep };
        // Handles do not bind the conditional removal, which only heads use.
        let guarded = seen.as_ref().filter(|_| !matches!(expected, Expected::Inode(_)));
        let checked = Checked::new(ctx, fe.0.locks.check_removal(guarded.map(|attr| attr.file), dir, &name))?;
        match checked.result(fe.outcome(&checked.ctx, dir.fs, action).await)? {
            Ok(Reply::Removed { dir, removed }) => {
                victim.gone(fe, &removed).await;
                return Ok(RemoveReply { dir: change(dir), gone: gone_directory(seen, &removed) });
            }
            Ok(reply) => return Err(unexpected(&reply)),
            Err(Failure::Moved) => {}
            Err(Failure::Fs(error)) => return Err(error),
            Err(_) => return Err(FsError::Delay),
        }
    }
    Err(FsError::Delay)
}

/// The attributes of the directory that was looked up, if the command removed it.
pub(crate) fn gone_directory(seen: Option<Attr>, removed: &Removed) -> Option<Attr> {
    let gone = seen.filter(|attr| attr.file == removed.file && attr.kind == FileKind::Directory)?;
    Some(Attr { links: 0, ..gone })
}

/// An inode that is about to lose a link. It cannot be opened meanwhile.
pub(crate) struct Victim(Option<(tokio::sync::OwnedRwLockWriteGuard<()>, Held)>);

impl Victim {
    pub(crate) async fn hold<S: Shards, D: Stripes>(
        fe: &Frontend<S, D>,
        (dir, name): (FileId, &Name),
        seen: Option<&Attr>,
    ) -> Victim {
        match seen {
            Some(attr) if attr.kind == FileKind::File => {
                fe.0.making.settled(dir, name).await;
                let node = fe.0.nodes.get(attr.file);
                let guard = node.gate.clone().write_owned().await;
                Victim(Some((guard, node)))
            }
            _ => Victim(None),
        }
    }

    /// Whether the inode must be kept as an orphan: a client has it open or may reclaim it.
    pub(crate) fn keeps<S: Shards, D: Stripes>(&self, fe: &Frontend<S, D>) -> bool {
        let open = |node: &Held| node.state.lock().opens > 0;
        self.0.as_ref().is_some_and(|(_, node)| open(node) || fe.0.clients.keep_orphans())
    }

    /// The command took effect.
    pub(crate) async fn gone<S: Shards, D: Stripes>(self, fe: &Frontend<S, D>, removed: &Removed) {
        if removed.drain {
            fe.later(Work::Drain(removed.file));
        }
        if removed.links > 0 {
            fe.note_some_change(removed.file);
        } else if !removed.kept {
            fe.0.locks.forget(removed.file);
        }
        let Some((_guard, node)) = self.0.filter(|(_, node)| node.file == removed.file) else {
            // A cached reply: the orphan has not been noted, so a scan must find it.
            fe.0.missed.fetch_or(removed.kept, Ordering::Relaxed);
            return;
        };
        if removed.links > 0 {
            return;
        }
        if !removed.kept {
            return fe.discard(&node);
        }
        if fe.0.clients.keep_orphans() {
            // The scan at the end of the grace period finds it, so it need not be tracked until then.
            node.state.lock().note_change_before(fe.next_change());
            return;
        }
        let open = {
            let mut state = node.state.lock();
            state.orphan = true;
            state.note_change_before(fe.next_change());
            state.opens > 0
        };
        // The last close may have come between the command and this.
        if !open {
            Box::pin(fe.drop_orphan_held(&node)).await;
        }
    }
}
