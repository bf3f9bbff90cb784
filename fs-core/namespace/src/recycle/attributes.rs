//! Moves the extended attributes and streams of a deleted directory to its *heir*, the bin that stands for it.
//!
//! The deletion moves as many as fit into a command, and the drain moves the rest. Until then the directory's delete
//! intent names the heir. Both are in one slot, so a stream keeps its hidden file.

use crate::commands::drain;
use crate::extents::less;
use crate::inodes::{Step, Work};
use crate::keys;
use crate::queries::stream::{self, STREAMS_MAX, Stream};
use crate::records::{DeleteCursor, Inode, Intent};
use bytes::Bytes;
use types::{FileKind, InodeId, Slot};

/// One step moves this many attributes and streams, and stops at the value that exceeds these bytes. That value and
/// the next may have 64 KiB each, a snapshot needs copies, and the deletion must still fit into a transaction.
const STEP_RECORDS: usize = 32;
const STEP_BYTES: usize = 4 << 10;
/// An import's record describes one inode, and would let the import delete a directory that a user has restored.
const IMPORT_RECORD: &[u8] = b"trusted.plexus.origin.1";

/// Deletes `dir`, which its removal has left as an orphan. Returns whether the drain has to go on.
pub(super) fn hand_over(work: &mut Work<'_>, home: Slot, dir: InodeId, heir: InodeId) -> Step<bool> {
    let orphan = keys::orphan(work.file(dir));
    work.map.delete(&orphan);
    Ok(step(work, dir, heir)? || dir.slot() != home || drain::step(work, dir)?)
}

/// Takes one step for an inode that is being deleted. Returns `false` if it has no heir.
pub(crate) fn drain_step(work: &mut Work<'_>, ino: InodeId, cursor: DeleteCursor) -> Step<bool> {
    let Some(heir) = cursor.heir() else { return Ok(false) };
    let file = work.file(ino);
    let inode = work.read().record::<Inode>(&keys::inode(file))?;
    if inode.is_none_or(|inode| inode.kind != FileKind::Directory) {
        return Ok(false);
    }
    step(work, ino, heir).map(|_| true)
}

/// Moves some records, and writes the intent. Returns whether there are more.
fn step(work: &mut Work<'_>, dir: InodeId, heir: InodeId) -> Step<bool> {
    let source = work.read().record::<Inode>(&keys::inode(work.file(dir)))?;
    // The heir may have been purged meanwhile.
    let target = work.read().record::<Inode>(&keys::inode(work.file(heir)))?.filter(|inode| inode.links > 0);
    let mut has_more = false;
    if let Some((mut source, mut target)) = source.zip(target) {
        has_more = move_xattrs(work, (dir, &mut source), (heir, &mut target))?
            || move_streams(work, (dir, &mut source), (heir, &mut target))?;
        target.touch(work.now);
        work.put_inode(dir, &source);
        work.put_inode(heir, &target);
    }
    let intent =
        if has_more { Intent::Delete { cursor: DeleteCursor::with_heir(heir) } } else { Intent::DELETE };
    work.put(&keys::intent(work.file(dir)), &intent);
    Ok(has_more)
}

/// An attribute that a client has given the heir since the deletion stays.
fn move_xattrs(
    work: &mut Work<'_>,
    (dir, source): (InodeId, &mut Inode),
    (heir, target): (InodeId, &mut Inode),
) -> Step<bool> {
    let (from, to) = keys::xattrs(work.file(dir));
    let (mut found, mut bytes, mut has_more) = (Vec::new(), 0, false);
    work.map.scan(&from, &to, &mut |key, value| {
        has_more = found.len() == STEP_RECORDS || bytes > STEP_BYTES;
        if !has_more {
            bytes += value.len();
            found.push((key.to_vec(), Bytes::copy_from_slice(value)));
        }
        !has_more
    })?;
    for (key, value) in found {
        work.map.delete(&key);
        source.xattrs = less(source.xattrs, 1)?;
        let Some(name) = keys::xattr_name(&key).filter(|name| name.as_bytes() != IMPORT_RECORD) else {
            continue;
        };
        let key = keys::xattr(work.file(heir), &name);
        if work.map.get(&key)?.is_none() {
            work.map.put(&key, value);
            target.xattrs = target.xattrs.saturating_add(1);
        }
    }
    Ok(has_more)
}

/// Likewise. The drain deletes a stream that is not moved.
fn move_streams(
    work: &mut Work<'_>,
    (dir, source): (InodeId, &mut Inode),
    (heir, target): (InodeId, &mut Inode),
) -> Step<bool> {
    let (present, mut left) = (stream::entries(&work.read(), heir)?, stream::entries(&work.read(), dir)?);
    left.retain(|(name, _)| stream::find(&present, name).is_none());
    left.truncate(STREAMS_MAX.saturating_sub(present.len()));
    for (name, hidden) in left.iter().take(STEP_RECORDS) {
        let (old, new) = (keys::stream(work.file(dir), name), keys::stream(work.file(heir), name));
        work.map.delete(&old);
        work.put(&new, &Stream { ino: *hidden });
        source.xattrs = less(source.xattrs, 1)?;
        target.xattrs = target.xattrs.saturating_add(1);
    }
    Ok(left.len() > STEP_RECORDS)
}
