//! Pages that the kernel keeps of open files and folders, where neither size nor time tells that they are old.
//!
//! The kernel asks for attributes before it answers from its pages, and lets go of them when the size or the time of the
//! last change is another one. Who writes through another door and sets the time back moves neither: only the change
//! attribute tells, which the kernel does not know.

use crate::appends::Appends;
use crate::locked_pages::LockedPages;
use crate::writers::Writers;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::{mpsc, oneshot};
use types::{Attr, FileId, FileKind, Time};
use vfs::OpenId;

/// Files whose pages wait to be let go.
const WAITING_MAX: usize = 256;

/// What the kernel has heard last of an open file.
#[derive(Default)]
struct Known {
    opens: u64,
    /// Those of them that bypass the page cache.
    uncached: HashSet<OpenId>,
    appends: Appends,
    writers: Writers,
    locked: LockedPages,
    /// Nothing before a folder is listed.
    heard: Option<Heard>,
}

struct Heard {
    size: u64,
    modified: Time,
    /// Of when its pages are no older than; `None` where they may be.
    change: Option<u64>,
}

impl Heard {
    fn of(attr: &Attr) -> Heard {
        // The kernel does not look at the size of a folder.
        let size = if attr.kind == FileKind::Directory { 0 } else { attr.size };
        Heard { size, modified: attr.mtime, change: Some(attr.change) }
    }
}

/// The offset and the value of a file's last byte.
pub(crate) type LastByte = (u64, u8);
/// A file, its last byte if the kernel's size must be raised, and the receiver of the completion.
type Order = (FileId, Option<LastByte>, oneshot::Sender<()>);

/// The open files.
pub(crate) struct Pages {
    open: Mutex<HashMap<FileId, Known>>,
    orders: mpsc::Sender<Order>,
}

/// Where files come out whose pages are to go.
pub(crate) struct Orders(mpsc::Receiver<Order>);

impl Pages {
    pub(crate) fn new() -> (Pages, Orders) {
        let (orders, out) = mpsc::channel(WAITING_MAX);
        (Pages { open: Mutex::default(), orders }, Orders(out))
    }

    fn open(&self) -> MutexGuard<'_, HashMap<FileId, Known>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A file is open: the kernel lets go of what it had.
    pub(crate) fn opened(&self, attr: &Attr) {
        let mut open = self.open();
        let known = open.entry(attr.file).or_default();
        known.opens += 1;
        known.heard = Some(Heard::of(attr));
        known.appends.written_end = known.appends.written_end.min(attr.size);
    }

    /// Records whether an open bypasses the page cache.
    pub(crate) fn set_uncached(&self, file: FileId, open: OpenId, is_uncached: bool) {
        if let Some(known) = self.open().get_mut(&file) {
            match is_uncached {
                true => known.uncached.insert(open),
                false => known.uncached.remove(&open),
            };
        }
    }

    /// Calls `visit` with the appends to an open file, and the size that the kernel was given last.
    pub(crate) fn with_appends<T>(
        &self,
        file: FileId,
        visit: impl FnOnce(&mut Appends, u64) -> T,
    ) -> Option<T> {
        let mut open = self.open();
        let known = open.get_mut(&file)?;
        Some(visit(&mut known.appends, known.heard.as_ref().map_or(0, |heard| heard.size)))
    }

    /// Calls `visit` with the writers of an open file.
    pub(crate) fn with_writers<T>(&self, file: FileId, visit: impl FnOnce(&mut Writers) -> T) -> Option<T> {
        self.open().get_mut(&file).map(|known| visit(&mut known.writers))
    }

    /// Calls `visit` with what locks have done to an open file.
    pub(crate) fn with_locked<T>(
        &self,
        file: FileId,
        visit: impl FnOnce(&mut LockedPages) -> T,
    ) -> Option<T> {
        self.open().get_mut(&file).map(|known| visit(&mut known.locked))
    }

    /// Call after a write(2) up to `end`. If it bypassed the page cache, drops the pages that other opens may have mapped.
    pub(crate) async fn written(&self, file: FileId, open: OpenId, end: u64) {
        let is_outdated = |known: &mut Known| {
            known.appends.written_end = known.appends.written_end.max(end);
            known.uncached.contains(&open) && known.opens > known.uncached.len() as u64
        };
        if self.open().get_mut(&file).is_some_and(is_outdated) {
            Box::pin(self.invalidate(file)).await;
        }
    }

    /// A folder is open, of which nothing has been asked yet.
    pub(crate) fn opened_unheard(&self, dir: FileId) {
        self.open().entry(dir).or_default().opens += 1;
    }

    /// An open folder is listed: what the kernel keeps is not older than these attributes.
    pub(crate) fn listed(&self, attr: &Attr) {
        let mut open = self.open();
        if let Some(known) = open.get_mut(&attr.file) {
            known.heard.get_or_insert_with(|| Heard::of(attr));
        }
    }

    /// An open has ended.
    pub(crate) fn closed(&self, file: FileId) {
        let mut open = self.open();
        if let Entry::Occupied(mut known) = open.entry(file) {
            known.get_mut().opens -= 1;
            if known.get().opens == 0 {
                known.remove();
            }
        }
    }

    /// The kernel hears of these attributes, not because it wants to know whether its pages are old.
    pub(crate) fn told(&self, attr: &Attr) {
        self.is_hidden(attr, false);
    }

    /// The kernel has set attributes, and takes these for what has come of it: without letting go of pages, although they may also
    /// tell of what others have changed before.
    pub(crate) fn set(&self, attr: &Attr) {
        self.with_appends(attr.file, |appends, _| appends.written_end = attr.size);
        let mut open = self.open();
        if let Some(heard) = open.get_mut(&attr.file).and_then(|known| known.heard.as_mut()) {
            *heard = Heard { change: None, ..Heard::of(attr) };
        }
    }

    /// It does want to know: returns when it has no pages that are older than these attributes without its seeing that.
    pub(crate) async fn asked(&self, attr: &Attr) {
        if self.is_hidden(attr, true) {
            self.invalidate(attr.file).await;
        }
    }

    /// Returns when the kernel has dropped the pages, attributes and ACLs of the file.
    pub(crate) async fn invalidate(&self, file: FileId) {
        self.order(file, None).await;
    }

    /// Whether an open regular file is longer than the kernel knows.
    pub(crate) fn has_grown(&self, attr: &Attr) -> bool {
        let known = self.with_appends(attr.file, |appends, size| size.max(appends.written_end));
        attr.kind == FileKind::File && known.is_some_and(|known| attr.size > known)
    }

    /// Like [`Self::invalidate`]. With `last`, also raises the kernel's size of the file to that in `attr`.
    pub(crate) async fn refresh(&self, attr: &Attr, last: Option<LastByte>) {
        if last.is_some() {
            self.told(attr);
        }
        self.order(attr.file, last).await;
    }

    async fn order(&self, file: FileId, last: Option<LastByte>) {
        let (done, gone) = oneshot::channel();
        // Fails when the mount has ended, with all its pages.
        if self.orders.send((file, last, done)).await.is_ok() {
            let _ = gone.await;
        }
    }

    /// Whether the file has changed and the kernel cannot see it.
    fn is_hidden(&self, attr: &Attr, to_be_shown: bool) -> bool {
        let mut open = self.open();
        let Some(heard) = open.get_mut(&attr.file).and_then(|known| known.heard.as_mut()) else {
            return false;
        };
        let now = Heard::of(attr);
        let seen = (heard.size, heard.modified) != (now.size, now.modified);
        let hidden = !seen && heard.change != now.change;
        if seen || to_be_shown {
            *heard = now;
        }
        hidden
    }
}

impl Orders {
    /// Has `let_go` do it until the mount ends. Blocks, and belongs on a thread of its own: the kernel lets go of a page only
    /// when nobody reads it, for which others of us may have to answer first.
    pub(crate) fn carry_out(mut self, let_go: impl Fn(FileId, Option<LastByte>) -> io::Result<()>) {
        while let Some((file, last, done)) = self.0.blocking_recv() {
            match let_go(file, last) {
                // The kernel does not know it any more.
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(%file, %error, "cannot invalidate the kernel's cached pages of a changed file");
                }
                _ => {}
            }
            let _ = done.send(());
        }
    }
}
