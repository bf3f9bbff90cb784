//! Creates, removes and moves names.

use crate::session::Session;
use crate::{FileId, walk};
use std::io;
use std::path::Path;
use types::{Mode, SetAttr};
use vfs::{Mkdir, Mknod, NodeKind, Rename, RenameHow, Rmdir, SetAttrOf, Unlink, Vfs};

/// For a process that cannot read its own.
const FALLBACK_UMASK: u16 = 0o077;

/// Applies the umask. The system call cannot read it without changing it for all threads.
fn masked(wanted: u16) -> (Mode, SetAttr) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let umask =
        status.lines().find_map(|line| u16::from_str_radix(line.strip_prefix("Umask:")?.trim(), 8).ok());
    let set = SetAttr { mode_before_umask: Some(Mode(wanted)), ..SetAttr::default() };
    (Mode(wanted & !umask.unwrap_or(FALLBACK_UMASK)), set)
}

pub(crate) async fn create(session: &Session, path: &Path, exclusive: bool) -> io::Result<FileId> {
    let ((dir, name), (mode, set)) = (walk::entry(session, path).await?, masked(0o666));
    let request = Mknod { dir, name, kind: NodeKind::File, mode, set };
    let file = match session.reply(session.vfs.mknod(&session.ctx, request)).await {
        Err(error) if !exclusive && error.kind() == io::ErrorKind::AlreadyExists => {
            let (file, set) =
                (walk::file(session, path).await?, SetAttr { size: Some(0), ..SetAttr::default() });
            let request = SetAttrOf { file, open: None, set, if_ctime: None };
            session.reply(session.vfs.setattr(&session.ctx, request)).await?;
            file
        }
        created => created?.attr.file,
    };
    Ok(session.key.encode(file))
}

pub(crate) async fn mkdir(session: &Session, path: &Path) -> io::Result<()> {
    let ((dir, name), (mode, set)) = (walk::entry(session, path).await?, masked(0o777));
    session.reply(session.vfs.mkdir(&session.ctx, Mkdir { dir, name, mode, set })).await.map(drop)
}

pub(crate) async fn rmdir(session: &Session, path: &Path) -> io::Result<()> {
    let (dir, name) = walk::entry(session, path).await?;
    session.reply(session.vfs.rmdir(&session.ctx, Rmdir { dir, name })).await.map(drop)
}

pub(crate) async fn unlink(session: &Session, path: &Path) -> io::Result<()> {
    let (dir, name) = walk::entry(session, path).await?;
    session.reply(session.vfs.unlink(&session.ctx, Unlink { dir, name })).await.map(drop)
}

pub(crate) async fn rename(session: &Session, from: &Path, to: &Path) -> io::Result<()> {
    let (from_dir, from_name) = walk::entry(session, from).await?;
    let (to_dir, to_name) = walk::entry(session, to).await?;
    let request = Rename { from_dir, from_name, to_dir, to_name, how: RenameHow::Replace };
    session.reply(session.vfs.rename(&session.ctx, request)).await.map(drop)
}
