//! Keeps each inode in the project of the innermost directory quota above it.
//!
//! The invariant: an inode has the project of its directory, unless it has a quota of its own or the directory has
//! a [`Relabel`] record. An inode that gets a name takes the project at once. A directory whose project changes
//! gets the record, and its entries follow in the background. So no rename can escape the walk over a tree.

use super::catalog::{keep, publish};
use super::records::{Quota, Relabel, State, Target};
use super::{Note, keys};
use crate::inodes::{Step, Stop, Work};
use crate::outcome::Reply;
use crate::queries::{QueryError, directory};
use crate::records::{Inode, Record};
use crate::split::PARTS;
use types::{Cookie, Cred, FileKind, InodeId};

/// Entries in one step. Few in tests, so that much can come between two steps.
const ENTRIES: usize = if cfg!(test) { 2 } else { 128 };
/// The bytes of records that one step reads. It writes them twice, if a snapshot needs copies.
const BYTES: usize = 64 << 10;
/// At least the size of a key with a small value, or of a stream's name.
const RECORD_BYTES: usize = 320;

impl Work<'_> {
    /// The inode, which the caller writes, has got a name in a directory of `project`.
    pub(crate) fn join_project(&mut self, ino: InodeId, inode: &mut Inode, project: u32) -> Step<()> {
        if let Some(state) = self.meter.state(self.map)?.filter(|state| state.projects) {
            self.label(ino, inode, project, state.verifying)?;
        }
        Ok(())
    }

    /// Gives an inode in a directory of the project `outer` its own project. Returns whether it has changed.
    pub(super) fn label(&mut self, ino: InodeId, inode: &mut Inode, outer: u32, deep: bool) -> Step<bool> {
        let mut project = outer;
        let (target, is_directory) = (Target::Directory(ino), inode.kind == FileKind::Directory);
        if is_directory && let Some(quota) = self.read().record::<Quota>(&keys::quota(self.fs, target))? {
            project = quota.project;
            if quota.outer != outer {
                keep(self, target, &Quota { outer, ..quota });
            }
        }
        let changes = std::mem::replace(&mut inode.extension.project, project) != project;
        if is_directory && changes {
            self.tell_parts(ino, inode, false)?;
        }
        if is_directory && (changes || deep) && (inode.size > 0 || inode.split().is_some()) {
            self.queue_relabel(ino, deep)?;
        }
        Ok(changes)
    }

    fn queue_relabel(&mut self, dir: InodeId, deep: bool) -> Step<()> {
        let key = keys::relabel(self.file(dir));
        let deep = deep || self.read().record::<Relabel>(&key)?.is_some_and(|earlier| earlier.deep);
        self.put(&key, &Relabel { after: Cookie::START, deep });
        self.meter.note(Note::Relabel(dir.slot()));
        Ok(())
    }
}

/// A restore brings back the projects of another time, so all of them are checked.
pub(crate) fn after_restore(work: &mut Work<'_>) -> Step<()> {
    if let Some(state) = work.meter.state(work.map)?.filter(|state| state.projects) {
        publish(work, State { verifying: true, ..state });
        work.queue_relabel(InodeId::ROOT, true)?;
    }
    Ok(())
}

pub(super) fn relabel(work: &mut Work<'_>, dir: InodeId) -> Step<Reply> {
    let (file, key) = (work.file(dir), keys::relabel(work.file(dir)));
    let Some(Relabel { mut after, deep }) = work.read().record(&key)? else {
        return Ok(Reply::Drained { more: false });
    };
    let inode: Option<Inode> = work.read().record(&crate::keys::inode(file))?;
    let Some(project) = inode.filter(|inode| inode.links > 0).map(|inode| inode.extension.project) else {
        work.map.delete(&key);
        return Ok(Reply::Drained { more: false });
    };
    let (entries, is_all) = match directory::list(work.map, &Cred::root(), file, after, ENTRIES, |_, _| false)
    {
        Ok(page) => page,
        Err(QueryError::Fs(error)) => return Err(error.into()),
        Err(QueryError::Map(error)) => return Err(Stop::Map(error)),
    };
    let (mut more, mut bytes) = (!is_all, 0);
    for entry in entries {
        let mut inode = work.read().inode(entry.file.ino)?;
        let records = if inode.split().is_some() { 1 + usize::from(PARTS) } else { 1 };
        let cost = records * (inode.encode().len() + RECORD_BYTES) + inode.xattrs as usize * RECORD_BYTES;
        if bytes > 0 && bytes + cost > BYTES {
            more = true;
            break;
        }
        if work.label(entry.file.ino, &mut inode, project, deep)? {
            work.put_inode(entry.file.ino, &inode);
        }
        (after, bytes) = (entry.cookie, bytes + cost);
    }
    if more {
        work.put(&key, &Relabel { after, deep });
    } else {
        work.map.delete(&key);
    }
    Ok(Reply::Drained { more })
}
