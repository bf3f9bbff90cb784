//! Caches the directory attributes piggybacked on the reply to a change in that directory. The kernel
//! invalidates them with each change, and requests them before the next.
//!
//! Cached attributes serve one request, within their lease, and only if this mount has made no other change
//! to the directory since it sent the first: otherwise it cannot tell which reply is the newest.

use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::time::Instant;
use types::{Attr, FileId, Leased};
use vfs::GetAttrReply;

/// The limit on cached directories. Others are fetched from the daemon.
const FOLDERS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct PostOpAttrCache(Mutex<HashMap<FileId, DirState>>);

#[derive(Default)]
struct DirState {
    /// The number of changes that await their reply.
    under_way: usize,
    /// The generation: incremented by each event that makes older replies stale.
    turn: u64,
    known: Option<CachedAttr>,
}

struct CachedAttr {
    attr: Attr,
    until: Instant,
}

/// Tracks a change in progress.
pub(crate) struct ChangeGuard<'a> {
    beside: &'a PostOpAttrCache,
    /// The inodes that it changes, each with its generation.
    inodes: Vec<(FileId, u64)>,
    /// It may also change a directory whose ID it does not carry: the one that is removed or moved.
    moves: bool,
}

impl DirState {
    /// Invalidates the cached attributes, and those in replies to earlier requests.
    fn forget(&mut self) {
        self.turn += 1;
        self.known = None;
    }
}

impl PostOpAttrCache {
    /// Call before sending a change. Drop the guard before replying to the caller.
    pub(crate) fn change(&self, inodes: Vec<FileId>, moves: bool) -> ChangeGuard<'_> {
        if inodes.is_empty() {
            return ChangeGuard { beside: self, inodes: Vec::new(), moves };
        }
        let mut folders = self.0.lock();
        if moves {
            folders.values_mut().for_each(DirState::forget);
        }
        let begin = |inode| {
            let folder: &mut DirState = folders.entry(inode).or_default();
            folder.under_way += 1;
            folder.forget();
            (inode, folder.turn)
        };
        let inodes = inodes.into_iter().map(begin).collect();
        ChangeGuard { beside: self, inodes, moves }
    }

    /// Removes and returns the cached attributes, if nothing can have changed them.
    pub(crate) fn take(&self, dir: FileId) -> Option<GetAttrReply> {
        let mut folders = self.0.lock();
        let folder = folders.get_mut(&dir)?;
        let known = folder.known.take();
        if folder.under_way == 0 {
            folders.remove(&dir);
        }
        let CachedAttr { attr, until } = known?;
        let trust = until.saturating_duration_since(Instant::now());
        (!trust.is_zero()).then_some(GetAttrReply { attr, trust })
    }

    /// Invalidates an item that another client is about to change.
    pub(crate) fn told(&self, what: Leased) {
        let Leased::Attributes(file) = what else { return };
        let mut folders = self.0.lock();
        if let Some(folder) = folders.get_mut(&file) {
            folder.forget();
            if folder.under_way == 0 {
                folders.remove(&file);
            }
        }
    }
}

impl ChangeGuard<'_> {
    /// Caches the attributes piggybacked on the reply.
    pub(crate) fn heard(&self, GetAttrReply { attr, trust }: GetAttrReply) {
        let (mut folders, now) = (self.beside.0.lock(), Instant::now());
        if folders.len() >= FOLDERS_MAX {
            folders.retain(|_, f| f.under_way > 0 || f.known.as_ref().is_some_and(|known| known.until > now));
        }
        let turn = self.inodes.iter().find_map(|(inode, turn)| (*inode == attr.file).then_some(*turn));
        if folders.len() < FOLDERS_MAX
            && let Some(folder) = folders.get_mut(&attr.file).filter(|folder| Some(folder.turn) == turn)
        {
            folder.known = Some(CachedAttr { attr, until: now + trust });
        }
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        if self.inodes.is_empty() {
            return;
        }
        let mut folders = self.beside.0.lock();
        if self.moves {
            let others =
                folders.iter_mut().filter(|(inode, _)| !self.inodes.iter().any(|(own, _)| own == *inode));
            others.for_each(|(_, folder)| folder.forget());
        }
        for (inode, turn) in &self.inodes {
            let Some(folder) = folders.get_mut(inode) else { continue };
            folder.under_way -= 1;
            // Attributes piggybacked on another reply may predate this change, even if they arrive later.
            if folder.turn != *turn {
                folder.forget();
            }
            if folder.under_way == 0 && folder.known.is_none() {
                folders.remove(inode);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rpc::example;
    use std::time::Duration;
    use types::{Attr, FileKind, FsId, InodeId, Mode};

    const DIR: FileId = FileId { fs: FsId(1), ino: InodeId(7) };

    fn reply(change: u64) -> GetAttrReply {
        let attr =
            Attr { kind: FileKind::Directory, mode: Mode(0o755), links: 2, change, ..example::attr(DIR) };
        GetAttrReply { attr, trust: Duration::from_secs(100) }
    }

    fn taken(beside: &PostOpAttrCache) -> Option<u64> {
        beside.take(DIR).map(|reply| reply.attr.change)
    }

    #[test]
    fn attributes_of_the_newest_reply_are_served_once() {
        let beside = PostOpAttrCache::default();
        let one = beside.change(vec![DIR], false);
        one.heard(reply(1));
        drop(one);
        assert_eq!((taken(&beside), taken(&beside)), (Some(1), None));
        assert!(beside.0.lock().is_empty());
    }

    #[test]
    fn later_of_two_concurrent_changes_is_cached_only_until_the_other_ends() {
        let beside = PostOpAttrCache::default();
        let (one, two) = (beside.change(vec![DIR], false), beside.change(vec![DIR], false));
        two.heard(reply(1));
        drop(two);
        assert!(beside.0.lock()[&DIR].known.is_some());
        one.heard(reply(2));
        drop(one);
        assert_eq!(taken(&beside), None, "the order of the replies is unknown");
        let (one, two) = (beside.change(vec![DIR], false), beside.change(vec![DIR], false));
        drop(one);
        two.heard(reply(3));
        drop(two);
        assert_eq!(taken(&beside), None, "the later change may have run first");
    }

    #[test]
    fn change_by_another_client_invalidates() {
        let beside = PostOpAttrCache::default();
        let one = beside.change(vec![DIR], false);
        beside.told(Leased::Attributes(DIR));
        one.heard(reply(1));
        drop(one);
        assert_eq!(taken(&beside), None, "the reply predates the invalidation");
        let two = beside.change(vec![DIR], false);
        two.heard(reply(2));
        drop(two);
        beside.told(Leased::Names(DIR));
        beside.told(Leased::Attributes(DIR));
        assert_eq!(taken(&beside), None);
        assert!(beside.0.lock().is_empty());
    }

    #[test]
    fn directory_that_may_have_moved_is_invalidated() {
        let beside = PostOpAttrCache::default();
        let other = FileId { ino: InodeId(8), ..DIR };
        let moving = beside.change(vec![other], true);
        let one = beside.change(vec![DIR], false);
        one.heard(reply(1));
        drop(one);
        let mut moved = reply(2);
        moved.attr.file = other;
        moving.heard(moved);
        drop(moving);
        assert_eq!(taken(&beside), None, "the reply may predate the move");
        assert_eq!(beside.take(other).map(|reply| reply.attr.change), Some(2));
    }

    #[test]
    fn cache_size_is_bounded() {
        let beside = PostOpAttrCache::default();
        for number in 0..2 * FOLDERS_MAX as u64 {
            let mut reply = reply(1);
            reply.attr.file.ino = InodeId(number);
            let one = beside.change(vec![reply.attr.file], false);
            one.heard(reply);
        }
        assert!(beside.0.lock().len() <= FOLDERS_MAX);
    }
}
