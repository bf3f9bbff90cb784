//! Metadata write-behind: the mount's copy of the trees that are delegated to it (`docs/internals/write-behind.md`).
//!
//! An inode is *local* while it has a [`Node`] here. The mount then knows all about it, answers requests from the
//! node (`local`), and appends each change to one ordered [`Log`], which a background task sends (`send`). A
//! request that cannot be answered here *releases* the inodes that it changes, waits for the log, and goes to
//! the daemon (`requests`). Release is final, and covers all that is below a directory, so the parent of a local
//! inode is local, unless that is a root. A tree ends when its root is released. The entries that an existing root
//! had at the grant count as released.

mod grant;
mod local;
mod log;
mod losses;
mod permissions;
mod requests;
mod send;

pub(crate) use grant::{before_create, delegate_new};
pub(crate) use send::send;

use crate::links::Scope;
use bytes::Bytes;
use log::{Log, Task};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::{Attr, Cred, DelegationId, FileId, FsError, Name, Time};
use vfs::{Ctx, OpenAccess, OpenId};

/// How long the kernel may cache a local answer. A tree is returned only after that, instead of invalidating.
/// It is well below the 250 ms after which an NFS client is told to try again.
const KERNEL_TTL: Duration = Duration::from_millis(100);
/// How long a tree is used after the daemon has confirmed it. With [`KERNEL_TTL`] this is less than the 3 s for which
/// the daemon waits for a disconnected mount.
const CONFIRMED_FOR: Duration = Duration::from_secs(2);
/// An unused tree is returned after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Local inodes at once.
const NODES_MAX: usize = 1 << 16;
/// File content that is kept for reading.
const CACHED_BYTES_MAX: usize = 64 << 20;

/// All delegated trees of a mount.
#[derive(Default)]
pub(crate) struct Trees {
    is_enabled: AtomicBool,
    state: Mutex<State>,
    /// Wakes the task that sends the log.
    work: Notify,
    /// Notified when a task of the log has ended, or a local open.
    progress: Notify,
}

#[derive(Default)]
struct State {
    /// By root. A tree stays here until its delegation has been returned.
    trees: HashMap<FileId, Tree>,
    nodes: HashMap<FileId, Node>,
    /// The opens that the daemon does not know yet.
    opens: HashMap<OpenId, (FileId, OpenAccess)>,
    /// Inodes whose removal is in the log.
    removed: HashSet<FileId>,
    log: Log,
    /// The log position of the latest release. No request is sent before the log has reached it.
    barrier: u64,
    /// The files whose content may be cached, oldest first, and its size.
    cached: VecDeque<FileId>,
    cached_bytes: usize,
    losses: losses::Losses,
    /// When the daemon last refused a delegation.
    refused: Option<Instant>,
    /// For directories that are not local: since when creates in them are counted, and how many there were.
    creates: HashMap<FileId, (Instant, u32)>,
}

struct Tree {
    id: DelegationId,
    channel: u32,
    /// The context of the user who has asked for the tree. Only that user's changes are local.
    ctx: Ctx,
    /// That user as the daemon sees it.
    cred: Cred,
    /// The root's directory entry, if the mount can name it.
    entry: Option<(FileId, Name)>,
    /// Whether the mount has just created the root. Otherwise that may have more than its attributes show.
    is_new: bool,
    /// Whether the shard is known to follow [`types::Feature::WindowsRules`] for ACLs.
    has_windows_rules: bool,
    numbers: VecDeque<FileId>,
    /// All directories that have been created in it.
    directories: Vec<FileId>,
    /// The daemon's time at an instant, and how long after that the latest change was made.
    clock: (Time, Instant, Duration),
    confirmed: Instant,
    /// The time of the latest local answer.
    used: Instant,
}

struct Node {
    root: FileId,
    attr: Attr,
    body: Body,
    opens: Vec<OpenId>,
}

enum Body {
    /// Some of the entries may lead to inodes that have been released, or to the roots of other trees.
    Directory(HashMap<Name, FileId>),
    File {
        /// `None` once it has been evicted.
        content: Option<Vec<u8>>,
        /// The appends in batches, which bound the file's extents.
        appends: usize,
    },
    Symlink(Bytes),
}

fn later(time: Time, by: Duration) -> Time {
    let nanoseconds = time.nanoseconds + by.subsec_nanos();
    let seconds = by.as_secs().cast_signed() + i64::from(nanoseconds / 1_000_000_000);
    Time { seconds: time.seconds.saturating_add(seconds), nanoseconds: nanoseconds % 1_000_000_000 }
}

impl Tree {
    /// The time of a new change. Changes are a microsecond apart, so that merging two does not alter the change
    /// attribute ([`Time::next_change`]).
    fn tick(&mut self) -> Time {
        let (time, at, latest) = &mut self.clock;
        *latest = at.elapsed().max(*latest + Duration::from_micros(1));
        later(*time, *latest)
    }
}

impl Trees {
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn roots(&self) -> Vec<FileId> {
        self.state.lock().trees.keys().copied().collect()
    }

    /// Waits until the log has been sent up to `position`.
    async fn reach(&self, position: u64) {
        loop {
            let progress = self.progress.notified();
            if self.state.lock().log.hurry(position) {
                return;
            }
            self.work.notify_one();
            progress.await;
        }
    }

    /// Waits until all changes so far are durable, or recorded as lost.
    pub(crate) async fn drain(&self) {
        let end = self.state.lock().log.end();
        self.reach(end).await;
    }

    /// Like [`Self::drain`] if `file` is the root of a tree.
    pub(crate) async fn drain_tree(&self, file: FileId) {
        if self.state.lock().trees.contains_key(&file) {
            self.drain().await;
        }
    }

    /// Ends the tree below `root`, if there is one, and waits until its delegation may be returned.
    pub(crate) async fn recall(&self, root: FileId) {
        if !self.state.lock().trees.contains_key(&root) {
            return;
        }
        self.state.lock().release(root);
        self.work.notify_one();
        loop {
            let progress = self.progress.notified();
            if !self.state.lock().trees.contains_key(&root) {
                return;
            }
            progress.await;
        }
    }

    /// Ends all trees, and waits for their changes.
    pub(crate) async fn end_all(&self) {
        self.state.lock().release_all(&Scope::All);
        self.drain().await;
    }

    /// Fails if any change has been lost since the mount began.
    pub(crate) fn check_whole(&self) -> Result<(), FsError> {
        self.state.lock().losses.latest().map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Makes the next [`Self::take_loss`] of `file` fail, also on a mount that buffers no trees.
    pub(crate) fn mark_loss(&self, file: FileId, error: FsError) {
        self.state.lock().losses.mark(file, Some(error));
    }

    /// Undoes [`Self::mark_loss`] for a file that has been truncated to nothing.
    pub(crate) fn clear_loss(&self, file: FileId) {
        self.state.lock().losses.mark(file, None);
    }

    /// Fails once after a change of `file` has been lost.
    pub(crate) fn take_loss(&self, file: FileId) -> Result<(), FsError> {
        self.state.lock().losses.take(file)
    }

    /// Whether the log may hold a change of this entry. The mount's caches learn of that only when it has been sent.
    pub(crate) fn may_have_changed(&self, (dir, name): &(FileId, Name)) -> bool {
        if !self.is_enabled() {
            return false;
        }
        let state = self.state.lock();
        let Some(Node { body: Body::Directory(entries), root, .. }) = state.nodes.get(dir) else {
            return state.removed.contains(dir);
        };
        entries.get(name).is_none_or(|file| state.nodes.get(file).is_some_and(|node| node.root == *root))
    }

    /// Whether the daemon has yet to learn of this open.
    pub(crate) fn has_open(&self, open: OpenId) -> bool {
        self.is_enabled() && self.state.lock().opens.contains_key(&open)
    }

    /// Like [`Self::drain`], for fsync(2). Returns whether that is all that there is to do for `file`.
    pub(crate) async fn sync_local(&self, file: FileId) -> bool {
        if !self.is_enabled() {
            return false;
        }
        let is_local = self.state.lock().nodes.contains_key(&file);
        self.drain().await;
        is_local
    }

    /// Replaces the daemon's attributes of local inodes, which may be older.
    pub(crate) fn overlay<'a>(&self, attrs: impl IntoIterator<Item = &'a mut Attr>) {
        let state = self.state.lock();
        for attr in attrs.into_iter().filter(|_| !state.nodes.is_empty()) {
            if let Some(node) = state.nodes.get(&attr.file) {
                attr.clone_from(&node.attr);
            }
        }
    }
}

impl State {
    /// Hands `file`, and all that is below it, over to the daemon.
    fn release(&mut self, file: FileId) {
        let Some(root) = self.nodes.get(&file).map(|node| node.root) else { return };
        let mut files = vec![file];
        while let Some(node) = files.pop().map(|file| self.forget(file)) {
            let Some(Node { body, opens, .. }) = node else { continue };
            if let Body::Directory(entries) = body {
                let is_in_tree = |file: &FileId| self.nodes.get(file).is_some_and(|node| node.root == root);
                files.extend(entries.into_values().filter(is_in_tree));
            }
            opens.into_iter().for_each(|open| self.log.push(root, Task::Open(open)));
        }
        if file == root {
            self.log.push(root, Task::Return);
        }
        self.barrier = self.log.end();
    }

    fn release_all(&mut self, scope: &Scope) {
        for root in self.trees.keys().copied().filter(|root| scope.has(*root)).collect::<Vec<_>>() {
            self.release(root);
        }
    }

    fn forget(&mut self, file: FileId) -> Option<Node> {
        self.evict(file);
        self.nodes.remove(&file)
    }

    fn evict(&mut self, file: FileId) {
        if let Some(Node { body: Body::File { content, .. }, .. }) = self.nodes.get_mut(&file) {
            self.cached_bytes -= content.take().map_or(0, |content| content.len());
        }
    }

    fn trim_cache(&mut self) {
        while (self.cached_bytes > env::share::budget(CACHED_BYTES_MAX) || self.cached.len() > NODES_MAX)
            && let Some(oldest) = self.cached.pop_front()
        {
            self.evict(oldest);
        }
    }

    /// A batch has failed: drops it and the tree's later ones, records the loss, and ends the tree.
    fn fail(&mut self, root: FileId, error: FsError) {
        let changes = self.log.drop_batches(root);
        tracing::error!(
            %error, %root, changes = changes.len(),
            "write-behind failed: buffered changes below a directory are lost; renames there fail until `sync DIRECTORY`"
        );
        let files: HashSet<FileId> =
            changes.iter().flat_map(|change| change.inodes()).chain([root]).collect();
        // These opens stay unknown to the daemon, so every use of them fails.
        self.opens.retain(|_, (file, _)| !files.contains(file));
        self.removed.retain(|file| !files.contains(file));
        if let Some(tree) = self.trees.get(&root) {
            let inodes = files.into_iter().chain(tree.directories.iter().copied());
            self.losses.add((tree.entry.clone(), root), inodes, error);
        }
        self.release(root);
    }
}
