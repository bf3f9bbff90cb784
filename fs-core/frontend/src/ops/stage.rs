//! Creating and opening a file that has no name yet.

use crate::Frontend;
use crate::inode::opens::{Opened, Role};
use crate::propose::{TRIES, unexpected};
use namespace::{Action, Reply};
use std::time::Duration;
use types::{FileId, FsError, FsId, Mode};
use vfs::{Ctx, OpenAccess, OpenReply, Stage, Tmpfile};

const READ_WRITE: OpenAccess = OpenAccess { read: true, write: true };
const NOTHING: OpenAccess = OpenAccess { read: false, write: false };

pub(crate) async fn stage(fe: &Frontend, ctx: &Ctx, request: Stage) -> Result<OpenReply, FsError> {
    open_orphan(fe, ctx, request.near, request.mode, READ_WRITE).await
}

/// Opens a new, empty file that is like one that has been unlinked from the directory `near`.
pub(super) async fn open_orphan(
    fe: &Frontend,
    ctx: &Ctx,
    near: FileId,
    mode: Mode,
    access: OpenAccess,
) -> Result<OpenReply, FsError> {
    open_unnamed(fe, ctx, near.fs, Action::Stage { near: near.ino, mode }, access).await
}

pub(crate) async fn tmpfile(fe: &Frontend, ctx: &Ctx, request: Tmpfile) -> Result<OpenReply, FsError> {
    let Tmpfile { dir, mode, mode_before_umask, uid } = request;
    let (modes, uid) = ((mode, mode_before_umask), uid.unwrap_or(ctx.cred.uid));
    open_unnamed(fe, ctx, dir.fs, Action::CreateUnnamed { near: dir.ino, modes, uid }, READ_WRITE).await
}

async fn open_unnamed(
    fe: &Frontend,
    ctx: &Ctx,
    fs: FsId,
    action: Action,
    access: OpenAccess,
) -> Result<OpenReply, FsError> {
    // There is no name to recognise a retry by, so a retry creates another file.
    let ctx = Ctx { request: None, ..ctx.clone() };
    for _ in 0..TRIES {
        let file = match fe.propose(&ctx, fs, || Ok(action.clone())).await? {
            Reply::Created { attr, .. } => attr.file,
            reply => return Err(unexpected(&reply)),
        };
        let active = fe.inodes.get(file);
        let _pass = active.gate.read().await;
        // The grace period may end right now and delete all orphans that are not open.
        if let Err(FsError::Stale) = fe.inode(file).await {
            continue;
        }
        let open = fe.opens.next();
        fe.locks.open(file, open, ctx.client, access, NOTHING)?;
        {
            let mut state = active.state.lock();
            state.opens += 1;
            state.orphan = true;
        }
        fe.opens.add(open, Opened { file, client: ctx.client, access, role: Role::Posix });
        let attr = fe.attr(file).await?;
        return Ok(OpenReply { open, attr, created: true, dir: None, trust: Duration::ZERO });
    }
    Err(FsError::Delay)
}
