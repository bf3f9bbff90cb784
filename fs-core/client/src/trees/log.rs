//! The ordered log of what a mount has yet to send about its trees, and how changes are packed into batches.
//!
//! There is one log for all trees, so a crash leaves a prefix of all changes of the mount. Only while the
//! owner of one tree is away for long do the tasks of other owners overtake it.

use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;
use types::limits::{COMMAND_BYTES_MAX, COMMAND_KEYS_MAX, INLINE_FILE_BYTES_MAX, IO_BYTES_MAX};
use types::{FileId, Time};
use vfs::{BATCH_CHANGES_MAX, NewInode, OpenId, TreeChange};

/// How long a batch waits for more changes.
const BATCH_AGE: Duration = Duration::from_millis(250);
/// How long the first task may hold up those for other owners, which wait only 10 s for a recall or a recovery.
const STALL_MAX: Duration = Duration::from_secs(4);
/// Batches in the log before callers wait. All must be sent within the 10 s of a recall or a recovery.
const BATCHES_MAX: usize = 16;
/// A batch is one command. The rest of a command's limits is left for credentials, stripes and counters.
const KEYS_MAX: usize = COMMAND_KEYS_MAX - 100;
const BYTES_MAX: usize = COMMAND_BYTES_MAX - (48 << 10);
/// The bytes of a change in a command, without names and data.
const CHANGE_BYTES: usize = 96;

const _: () = assert!(KEYS_MAX <= BATCH_CHANGES_MAX);
// One more batch is being filled. A create counts as four keys.
const _: () = assert!((BATCHES_MAX + 1) * IO_BYTES_MAX <= vfs::BUFFERED_BYTES_MAX as usize);
const _: () = assert!((BATCHES_MAX + 1) * KEYS_MAX / 4 <= vfs::BUFFERED_INODES_MAX as usize);

#[derive(Clone)]
pub(super) enum Task {
    Batch(Vec<(Time, TreeChange)>, Bytes),
    /// Gets more inode numbers.
    Reserve,
    /// Opens a released file at the daemon.
    Open(OpenId),
    /// Returns the delegation.
    Return,
}

/// A task that can be sent.
#[derive(Clone)]
pub(super) struct Entry {
    /// Also the sequence number of its request.
    pub(super) position: u64,
    pub(super) root: FileId,
    pub(super) task: Task,
}

/// The batch that still takes changes.
struct Filling {
    position: u64,
    root: FileId,
    begun: Instant,
    changes: Vec<(Time, TreeChange)>,
    data: Vec<u8>,
    keys: usize,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Log {
    entries: VecDeque<Entry>,
    /// Follows all entries.
    filling: Option<Filling>,
    end: u64,
    /// The position of the latest first task that has held up another, and since when.
    stalled: Option<(u64, Instant)>,
}

/// The most keys that a change writes, and its bytes in a command. `extents` are those of a file that it removes.
fn cost(change: &TreeChange, extents: usize) -> (usize, usize) {
    let (keys, bytes) = match change {
        TreeChange::Create { name, kind: NewInode::Symlink(target), .. } => {
            (4, name.as_bytes().len() + target.len())
        }
        TreeChange::Create { name, .. } => (4, name.as_bytes().len()),
        TreeChange::Append { length, .. } => (5, INLINE_FILE_BYTES_MAX.min(*length as usize)),
        TreeChange::SetAttr { .. } => (1, 0),
        TreeChange::Remove { name, .. } => (5, name.as_bytes().len()),
        TreeChange::Rename { from_name, to_name, .. } => {
            (10, from_name.as_bytes().len() + to_name.as_bytes().len())
        }
    };
    (keys + 5 * extents, bytes + CHANGE_BYTES)
}

impl Log {
    /// The position of the latest task.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// A sequence number above all earlier ones.
    pub(super) fn next_position(&mut self) -> u64 {
        self.end += 1;
        self.end
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= BATCHES_MAX
    }

    pub(super) fn push(&mut self, root: FileId, task: Task) {
        self.seal();
        let position = self.next_position();
        self.entries.push_back(Entry { position, root, task });
    }

    /// Asks for more numbers, once: a second range would make those of the first lapse.
    pub(super) fn reserve(&mut self, root: FileId) {
        if !self.entries.iter().any(|entry| entry.root == root && matches!(entry.task, Task::Reserve)) {
            self.push(root, Task::Reserve);
        }
    }

    /// Adds a change, with the data of an append. Returns whether it needs a step of its own.
    pub(super) fn add(
        &mut self,
        root: FileId,
        change: (Time, TreeChange),
        data: &[u8],
        extents: usize,
    ) -> bool {
        let (keys, bytes) = cost(&change.1, extents);
        let fits = |batch: &Filling| {
            batch.root == root
                && batch.keys + keys <= KEYS_MAX
                && batch.bytes + bytes <= BYTES_MAX
                && batch.data.len() + data.len() <= IO_BYTES_MAX
        };
        if !self.filling.as_ref().is_some_and(fits) {
            self.seal();
        }
        let batch = self.filling.get_or_insert_with(|| {
            self.end += 1;
            let (changes, data) = Default::default();
            Filling { position: self.end, root, begun: Instant::now(), changes, data, keys: 0, bytes: 0 }
        });
        batch.data.extend_from_slice(data);
        // Only neighbours are merged, so the order of changes stays as it was.
        if let (time, TreeChange::Append { file, length, .. }) = change
            && let Some((at, TreeChange::Append { file: last, length: total, .. })) = batch.changes.last_mut()
            && *last == file
        {
            batch.bytes += INLINE_FILE_BYTES_MAX.saturating_sub(*total as usize).min(length as usize);
            (*at, *total) = (time, *total + length);
            return false;
        }
        batch.changes.push(change);
        (batch.keys, batch.bytes) = (batch.keys + keys, batch.bytes + bytes);
        true
    }

    fn seal(&mut self) {
        if let Some(Filling { position, root, changes, data, .. }) = self.filling.take() {
            self.entries.push_back(Entry { position, root, task: Task::Batch(changes, data.into()) });
        }
    }

    /// Makes the tasks up to `position` due. Returns whether all of them have ended.
    pub(super) fn hurry(&mut self, position: u64) -> bool {
        if self.filling.as_ref().is_some_and(|batch| batch.position <= position) {
            self.seal();
        }
        self.entries.front().is_none_or(|first| first.position > position)
    }

    /// When the next task is due.
    pub(super) fn due(&mut self, now: Instant) -> Option<Instant> {
        let filled = self.filling.as_ref().map(|batch| batch.begun + BATCH_AGE);
        if self.entries.is_empty() && filled.is_none_or(|filled| filled > now) {
            return filled;
        }
        if self.entries.is_empty() {
            self.seal();
        }
        Some(now)
    }

    /// The number of tasks, which changes when the sender has something new to do or to wait for.
    pub(super) fn tasks(&self) -> (usize, bool) {
        (self.entries.len(), self.filling.is_some())
    }

    pub(super) fn first(&self) -> Option<&Entry> {
        self.entries.front()
    }

    /// The first task of the trees that `accepts` picks by their root.
    pub(super) fn first_of(&self, accepts: impl Fn(FileId) -> bool) -> Option<&Entry> {
        self.entries.iter().find(|entry| accepts(entry.root))
    }

    /// Whether the task at `position` may be sent now, given that none before it is for the same owner.
    pub(super) fn is_next(&mut self, position: u64) -> bool {
        let Some(first) = self.first().map(|first| first.position).filter(|first| *first != position) else {
            return true;
        };
        self.stalled.take_if(|(stalled, _)| *stalled != first);
        self.stalled.get_or_insert((first, Instant::now())).1.elapsed() >= STALL_MAX
    }

    /// The task at `position` has ended.
    pub(super) fn remove(&mut self, position: u64) {
        self.entries.retain(|entry| entry.position != position);
    }

    /// Removes the batches of a tree, and returns their changes.
    pub(super) fn drop_batches(&mut self, root: FileId) -> Vec<TreeChange> {
        self.seal();
        let mut dropped = Vec::new();
        self.entries.retain_mut(|entry| match &mut entry.task {
            Task::Batch(changes, _) if entry.root == root => {
                dropped.extend(changes.drain(..).map(|(_, change)| change));
                false
            }
            _ => true,
        });
        dropped
    }
}
