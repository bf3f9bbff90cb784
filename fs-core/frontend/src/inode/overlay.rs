//! The current state of a file: the metadata store's record with dirty data overlaid.

use crate::Frontend;
use crate::inode::active::{ActiveInode, State};
use crate::metadata_read::Stop;
use crate::writeback::dirty::Dirty;
use namespace::queries::inode::{attr_of, inode};
use namespace::records::Inode;
use std::sync::atomic::Ordering;
use types::{Attr, FileId, FsError, Time};

/// Read attempts before the caller gets [`FsError::Delay`].
const LOOKS_MAX: usize = 1000;

impl Frontend {
    /// The inode as it is in the metadata store.
    pub(crate) async fn stored_inode_of(&self, file: FileId) -> Result<Inode, Stop> {
        self.query(|map| inode(map, file)).await
    }

    /// The inode as it is in the metadata store, once no transaction holds it.
    pub(crate) async fn inode(&self, file: FileId) -> Result<Inode, FsError> {
        self.unlocked(|| self.stored_inode_of(file)).await
    }

    /// The attributes now, when no transaction holds them.
    pub(crate) async fn attr(&self, file: FileId) -> Result<Attr, FsError> {
        self.unlocked(|| self.seen_attr(file)).await
    }

    async fn seen_attr(&self, file: FileId) -> Result<Attr, Stop> {
        // Find the active inode first: data that leaves it is in the metadata view taken afterwards.
        let active = self.inodes.find(file);
        match active {
            Some(active) => self.attr_with(&active).await,
            None => Ok(attr_of(file, &self.stored_inode_of(file).await?)),
        }
    }

    async fn attr_with(&self, active: &ActiveInode) -> Result<Attr, Stop> {
        let present = |inode: Inode, state: &mut State| {
            let mut attr = attr_of(active.file, &inode);
            lay_over(&mut attr, state);
            Ok(attr)
        };
        self.query_with_dirty(active, State::turn, |map, _| inode(map, active.file), present).await
    }

    /// Overlays dirty data on `attr`. A write-back may have finished since `attr` was read; [`Self::read_stable`]
    /// retries the read in that case.
    pub(crate) fn with_dirty_data(&self, mut attr: Attr) -> Attr {
        if let Some(active) = self.inodes.find(attr.file) {
            lay_over(&mut attr, &active.state.lock());
        }
        attr
    }

    /// Repeats a read until no write-back has finished during it, so that data is seen in the metadata store
    /// or in memory and never missed in both, and until no transaction holds the records that it reads.
    pub(crate) async fn read_stable<T, F>(&self, look: impl Fn() -> F) -> Result<T, FsError>
    where
        F: Future<Output = Result<T, Stop>>,
    {
        self.unlocked(|| self.try_read_stable(&look)).await
    }

    async fn try_read_stable<T, F>(&self, look: impl Fn() -> F) -> Result<T, Stop>
    where
        F: Future<Output = Result<T, Stop>>,
    {
        for _ in 0..LOOKS_MAX {
            let before = self.write_back().ended_count.load(Ordering::Acquire);
            let found = look().await?;
            if self.write_back().ended_count.load(Ordering::Acquire) == before {
                return Ok(found);
            }
        }
        Err(FsError::Delay.into())
    }

    /// Records that the inode changed in the metadata store, where its change attribute is `now`.
    pub(crate) fn note_change(&self, file: FileId, now: u64) {
        if let Some(active) = self.inodes.find(file) {
            active.state.lock().note_change(now);
        }
    }

    /// Records that the inode has just changed in the metadata store.
    pub(crate) fn note_some_change(&self, file: FileId) {
        if let Some(active) = self.inodes.find(file) {
            active.state.lock().note_change_before(self.next_change());
        }
    }

    /// The change attribute that a change made now would have at least.
    pub(crate) fn next_change(&self) -> u64 {
        self.clock.now().next_change(0)
    }
}

/// Overlays dirty data on `attr`. Sizes, times and the change attribute only grow here, so it does not matter
/// whether the write-back in progress has reached the metadata store yet.
pub(crate) fn lay_over(attr: &mut Attr, state: &State) {
    attr.size = attr.size.max(state.end());
    attr.change = attr.change.max(state.change_seen);
    let last =
        |of: fn(&Dirty) -> Option<Time>| of(&state.dirty).or_else(|| state.in_flight.as_ref().and_then(of));
    if let Some(written) = last(|dirty| dirty.written) {
        attr.mtime = written;
        attr.advance_ctime(written);
        attr.content = attr.change;
        attr.flags = attr.flags.without(types::Flags::BACKED_UP);
    }
    if let Some(touched) = last(|dirty| dirty.touched) {
        attr.advance_ctime(touched);
    }
    attr.used = attr.used.max(state.dirty.bytes());
}
