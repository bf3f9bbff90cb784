//! Named streams: further runs of data that belong to a file or directory.
//!
//! A stream is a record (inode, name) that leads to a hidden regular file in the same slot, so reads, writes and
//! locks treat it as any file. The hidden file is the superuser's alone: a client that guesses its
//! number gets nothing, and heads decide on access by the permissions of the stream's file.

use crate::commands::{drain, retention};
use crate::extents::less;
use crate::inodes::{Step, Work, allow, has_any};
use crate::keys;
use crate::outcome::{DirChange, Failure, Reply};
use crate::queries::stream::{STREAMS_MAX, Stream, entries, find};
use crate::records::{Body, File, Inode};
use bytes::Bytes;
use types::{AccessMask, FileKind, FsError, InodeId, Mode, Name};

/// See [`crate::Action::CreateStream`].
pub(crate) fn create(work: &mut Work<'_>, ino: InodeId, name: &Name) -> Step<Reply> {
    let mut inode = changeable(work, ino)?;
    allow(&work.cred, &inode, AccessMask::WRITE)?;
    let streams = entries(&work.read(), ino)?;
    if find(&streams, name).is_some() {
        return Err(FsError::Exists.into());
    }
    if streams.len() >= STREAMS_MAX {
        return Err(FsError::QuotaExceeded.into());
    }
    let hidden = work.new_inode_id(ino.slot())?;
    let body = Body::File(File { inline: Some(Bytes::new()), ..File::default() });
    let mut content = work.new_inode(FileKind::File, Mode(0o600), (0, 0), body);
    content.extension.project = inode.extension.project;
    work.put_inode(hidden, &content);
    work.put(&keys::stream(work.file(ino), name), &Stream { ino: hidden });
    inode.xattrs = inode.xattrs.saturating_add(1);
    let dir = touch(work, ino, inode);
    Ok(Reply::Created { attr: work.read().attr(hidden, &content)?, dir, created: true })
}

/// See [`crate::Action::RemoveStream`].
pub(crate) fn remove(
    work: &mut Work<'_>,
    ino: InodeId,
    name: &Name,
    seen: InodeId,
    keep: bool,
) -> Step<Reply> {
    let mut inode = changeable(work, ino)?;
    let key = key_of(work, ino, name, seen)?;
    work.map.delete(&key);
    inode.xattrs = less(inode.xattrs, 1)?;
    let dir = touch(work, ino, inode);
    let content = work.read().inode(seen)?;
    Ok(Reply::Removed { dir, removed: work.drop_link(ino.slot(), seen, content, keep)? })
}

/// See [`crate::Action::RenameStream`].
pub(crate) fn rename(
    work: &mut Work<'_>,
    ino: InodeId,
    from: &Name,
    to: &Name,
    seen: InodeId,
) -> Step<Reply> {
    let inode = changeable(work, ino)?;
    let key = key_of(work, ino, from, seen)?;
    if find(&entries(&work.read(), ino)?, to).is_some_and(|(_, other)| *other != seen) {
        return Err(FsError::Exists.into());
    }
    work.map.delete(&key);
    work.put(&keys::stream(work.file(ino), to), &Stream { ino: seen });
    touch(work, ino, inode);
    Ok(Reply::Done)
}

/// Whether an inode has streams. They count among [`Inode::xattrs`], so most inodes need no scan.
pub(crate) fn has_streams(work: &Work<'_>, ino: InodeId, inode: &Inode) -> Step<bool> {
    let (from, to) = keys::streams(work.file(ino));
    Ok(inode.xattrs > 0 && has_any(work.map, &from, &to)?)
}

/// Takes one step in deleting the streams of an inode that is being deleted. Returns `false` if there is nothing to
/// do. A stream's record stays until its data are gone, so draining the inode drives all of the work.
pub(crate) fn drain_step(work: &mut Work<'_>, ino: InodeId) -> Step<bool> {
    let file = work.file(ino);
    let inode = work.read().record::<Inode>(&keys::inode(file))?;
    let Some(mut inode) = inode.filter(|inode| inode.xattrs > 0) else { return Ok(false) };
    let Some((name, hidden)) = entries(&work.read(), ino)?.into_iter().next() else { return Ok(false) };
    let content = work.read().record::<Inode>(&keys::inode(work.file(hidden)))?;
    let more = match content {
        Some(content) if content.links > 0 => work.drop_link(ino.slot(), hidden, content, false)?.drain,
        _ => drain::step(work, hidden)?,
    };
    if !more {
        work.map.delete(&keys::stream(file, &name));
        inode.xattrs = less(inode.xattrs, 1)?;
        work.put_inode(ino, &inode);
    }
    Ok(true)
}

fn changeable(work: &Work<'_>, ino: InodeId) -> Step<Inode> {
    let inode = work.read().inode(ino)?;
    if !matches!(inode.kind, FileKind::File | FileKind::Directory) {
        return Err(FsError::WrongKind.into());
    }
    retention::refuse(&inode, work.lock_time())?;
    Ok(inode)
}

/// The key of the stream `name`, which must lead to `seen`.
fn key_of(work: &Work<'_>, ino: InodeId, name: &Name, seen: InodeId) -> Step<Vec<u8>> {
    let key = keys::stream(work.file(ino), name);
    match work.read().record::<Stream>(&key)? {
        Some(stream) if stream.ino == seen => Ok(key),
        _ => Err(Failure::Fs(FsError::NotFound).into()),
    }
}

fn touch(work: &mut Work<'_>, ino: InodeId, mut inode: Inode) -> DirChange {
    let before = inode.change;
    inode.touch(work.now);
    work.put_inode(ino, &inode);
    DirChange::new(before, inode.change)
}
