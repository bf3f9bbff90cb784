//! Lets the kernel find a directory that another client has moved to another parent.
//!
//! Linux has one name for each directory, and moves it when a lookup finds the directory elsewhere. It only tries the
//! locks for that, and fails while the old parent is being changed, or any rename between directories is under way. It
//! then repeats the lookup once, and returns ESTALE. Dropping the old name before the second reply leaves nothing to move.
//! That is not done before the first, since a move keeps the mounts below the directory.
//!
//! An invalidation drops whatever has the name when it gets the lock of the old parent, and cannot be cancelled. Until it
//! has ended, a directory of that name gets no TTL, so that each use of it needs a lookup, which waits. A caller that
//! holds the lock waits in vain. It is not refused, because the kernel's one retry can take the lock first again.
//! Only a rename is refused, since it would bring mounts to the name.

use crate::entries::Entry;
use crate::translate::Numbers;
use crate::wire::{Device, NodeId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, watch};
use types::{Attr, FileId, FileKind, FsError};
use vfs::{FsResult, LookupReply};

/// A lookup counts as repeated if it follows the previous one so soon.
const REPEAT_TIME: Duration = Duration::from_secs(1);
/// How long a lookup waits for the lock of the old parent, which its own caller may hold.
const LOCK_WAIT: Duration = Duration::from_millis(250);
/// Threads that wait for such locks.
const WAITING_MAX: usize = 32;

/// At most one name for each directory, and one directory for each name.
#[derive(Default)]
struct Names {
    by_directory: HashMap<FileId, Arc<Entry>>,
    by_name: HashMap<Arc<Entry>, FileId>,
}

impl Names {
    fn remove(&mut self, directory: FileId) -> Option<Arc<Entry>> {
        self.by_directory.remove(&directory).inspect(|name| _ = self.by_name.remove(name))
    }

    fn remove_name(&mut self, name: &Entry) -> Option<FileId> {
        self.by_name.remove(name).inspect(|directory| _ = self.by_directory.remove(directory))
    }

    /// Returns the directory's previous name.
    fn insert(&mut self, name: Arc<Entry>, directory: FileId) -> Option<Arc<Entry>> {
        let previous = self.remove(directory);
        self.remove_name(&name);
        self.by_name.insert(name.clone(), directory);
        self.by_directory.insert(directory, name);
        previous
    }
}

/// The directories in the kernel's cache.
#[derive(Default)]
struct Table {
    /// The names that the kernel was given last.
    current: Names,
    /// Earlier names in other parents, which the kernel may still have, and has used for nothing else.
    former: Names,
    /// When a lookup last found a directory that had a former name.
    found: HashMap<FileId, Instant>,
    /// Former names that are being invalidated. Each channel closes when its invalidation has ended.
    invalidations: Vec<(Arc<Entry>, watch::Receiver<()>)>,
}

impl Table {
    /// Keeps a former name from being invalidated. If that has begun already, returns the invalidation's channel.
    fn claim(&mut self, (dir, name): (FileId, &OsStr)) -> Option<watch::Receiver<()>> {
        if !self.former.by_name.is_empty() {
            self.former.remove_name(&Entry { dir, name: name.to_owned() });
        }
        self.invalidations.retain(|(_, end)| end.has_changed().is_ok());
        let running = self.invalidations.iter().find(|(entry, _)| entry.dir == dir && entry.name == name);
        running.map(|(_, end)| end.clone())
    }

    /// `None` if the name has been claimed. Otherwise the invalidation lasts until the result is dropped.
    fn begin_invalidation(&mut self, former: &Arc<Entry>) -> Option<watch::Sender<()>> {
        self.former.remove_name(former)?;
        let (running, end) = watch::channel(());
        self.invalidations.push((former.clone(), end));
        Some(running)
    }
}

pub(crate) struct MovedDirectories {
    /// `None` before Linux 6.2, which cannot be asked for a name without dropping it.
    device: Option<Arc<Device>>,
    numbers: Numbers,
    table: Mutex<Table>,
    waiting: Arc<Semaphore>,
}

impl MovedDirectories {
    pub(crate) fn new(device: Option<Arc<Device>>, numbers: Numbers) -> MovedDirectories {
        MovedDirectories {
            device,
            numbers,
            table: Mutex::default(),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// Nothing moves in a snapshot.
    fn is_tracked(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Directory && attr.file.fs == self.numbers.root.fs && self.device.is_some()
    }

    /// Whether a listing may give the kernel an entry for a directory of this name.
    pub(crate) fn may_list(&self, name: (FileId, &OsStr)) -> bool {
        self.table.lock().claim(name).is_none()
    }

    /// Waits for an invalidation of the name, and returns whether it has ended. `None` if there is none.
    async fn await_invalidation(&self, name: (FileId, &OsStr)) -> Option<bool> {
        let mut end = self.table.lock().claim(name)?;
        Some(tokio::time::timeout(LOCK_WAIT, end.changed()).await.is_ok())
    }

    /// Whether the kernel may cache the name of a directory that a lookup has found.
    ///
    /// # Errors
    /// `Stale` if the kernel may be revalidating an entry that has just been dropped. It then looks the name up
    /// again, and meets no invalidation.
    async fn may_cache(&self, (dir, name): (FileId, &OsStr)) -> FsResult<bool> {
        let Some(has_ended) = self.await_invalidation((dir, name)).await else { return Ok(true) };
        let is_reused = self.table.lock().current.by_name.contains_key(&Entry { dir, name: name.to_owned() });
        if has_ended && is_reused { Err(FsError::Stale) } else { Ok(false) }
    }

    /// Prepares the reply to a lookup that has found an inode.
    pub(crate) async fn before_entry(
        self: &Arc<Self>,
        name: (FileId, &OsStr),
        found: &mut LookupReply,
    ) -> FsResult<()> {
        if self.is_tracked(&found.attr) && !self.may_cache(name).await? {
            (found.trust, found.name_trust) = (Duration::ZERO, Duration::ZERO);
        }
        self.drop_former_name(name.0, found).await;
        Ok(())
    }

    /// Fails with `Stale` if the rename would move a directory, and the mounts below it, to a name that is about to be
    /// dropped. The kernel then releases its locks, and repeats the system call once.
    pub(crate) async fn before_rename(&self, from: &Entry, to: &Entry, exchange: bool) -> FsResult<()> {
        let is_unsafe =
            self.would_be_dropped(from, to).await || (exchange && self.would_be_dropped(to, from).await);
        if is_unsafe { Err(FsError::Stale) } else { Ok(()) }
    }

    async fn would_be_dropped(&self, from: &Entry, to: &Entry) -> bool {
        let is_directory = self.table.lock().current.by_name.contains_key(from);
        is_directory && self.await_invalidation((to.dir, to.name.as_os_str())).await == Some(false)
    }

    /// Records that the kernel learns what a name leads to now. It does so before any new use of the name.
    pub(crate) fn refresh(&self, (dir, name): (FileId, &OsStr), attr: Option<&Attr>) {
        let (entry, mut table) = (Entry { dir, name: name.to_owned() }, self.table.lock());
        table.former.remove_name(&entry);
        let Some(attr) = attr.filter(|attr| self.is_tracked(attr)) else {
            table.current.remove_name(&entry);
            return;
        };
        if let Some(former) = table.current.insert(Arc::new(entry), attr.file).filter(|it| it.dir != dir) {
            table.former.insert(former, attr.file);
            table.found.remove(&attr.file);
        }
    }

    /// Like [`Self::refresh`], for the reply to a lookup. The kernel repeats no listing.
    pub(crate) fn looked_up(&self, name: (FileId, &OsStr), attr: &Attr) {
        self.refresh(name, Some(attr));
        if self.is_tracked(attr) {
            let mut table = self.table.lock();
            if table.former.by_directory.contains_key(&attr.file) {
                table.found.insert(attr.file, Instant::now());
            }
        }
    }

    /// Records a rename through this mount, after which the kernel moves the names itself.
    pub(crate) fn renamed(&self, from: &Entry, to: &Entry, exchange: bool) {
        let Table { current, former, .. } = &mut *self.table.lock();
        let (moved, exchanged) = (current.remove_name(from), current.remove_name(to).filter(|_| exchange));
        for (directory, name) in moved.zip(Some(to)).into_iter().chain(exchanged.zip(Some(from))) {
            current.insert(Arc::new(name.clone()), directory);
            former.remove(directory);
        }
    }

    pub(crate) fn forget(&self, file: FileId) {
        let mut table = self.table.lock();
        table.current.remove(file);
        table.former.remove(file);
        table.found.remove(&file);
    }

    /// The former name of a directory that a repeated lookup has found in `parent`.
    fn former_name(&self, parent: FileId, attr: &Attr) -> Option<Arc<Entry>> {
        let table = self.is_tracked(attr).then(|| self.table.lock())?;
        table.found.get(&attr.file).filter(|at| at.elapsed() < REPEAT_TIME)?;
        table.former.by_directory.get(&attr.file).filter(|former| former.dir != parent).cloned()
    }

    /// Drops the former name of what a lookup has found in `parent`, if the kernel has failed to move it.
    async fn drop_former_name(self: &Arc<Self>, parent: FileId, found: &mut LookupReply) {
        let Some(former) = self.former_name(parent, &found.attr) else { return };
        // The leases run out during the waits below.
        (found.trust, found.name_trust) = (Duration::ZERO, Duration::ZERO);
        self.drop_name(&former).await;
    }

    async fn drop_name(self: &Arc<Self>, former: &Arc<Entry>) {
        // Expiry shows that the name is cached and the lock is available. It does no harm if it happens late.
        let (this, name) = (self.clone(), former.clone());
        let mut expiring = Box::pin(async move { this.notify(&name, Device::expire, None).await });
        if let Ok(expired) = tokio::time::timeout(LOCK_WAIT, &mut expiring).await {
            return self.invalidate(former, expired).await;
        }
        // The caller may hold the lock itself, and would hold it again each time it repeats its system call.
        let (this, former) = (self.clone(), former.clone());
        tokio::spawn(async move { this.invalidate(&former, expiring.await).await });
    }

    async fn invalidate(&self, former: &Arc<Entry>, expired: io::Result<()>) {
        let expired = expired.map_err(|error| error.kind());
        if !matches!(expired, Ok(()) | Err(ErrorKind::NotFound)) {
            return;
        }
        let running = self.table.lock().begin_invalidation(former);
        if running.is_some() && expired.is_ok() {
            // If this fails, the move may still succeed.
            let _ =
                tokio::time::timeout(LOCK_WAIT, self.notify(former, Device::invalidate_entry, running)).await;
        }
    }

    /// `running` is dropped when the kernel has handled the notification, even if the caller has stopped waiting.
    async fn notify(
        &self,
        entry: &Arc<Entry>,
        send: fn(&Device, NodeId, &OsStr) -> io::Result<()>,
        running: Option<watch::Sender<()>>,
    ) -> io::Result<()> {
        let device = self.device.clone().ok_or(ErrorKind::Unsupported)?;
        let permit = self.waiting.clone().try_acquire_owned().map_err(io::Error::other)?;
        let (parent, entry) = (self.numbers.ino(entry.dir), entry.clone());
        let sending = tokio::task::spawn_blocking(move || {
            let _held = (permit, running);
            send(&device, parent, &entry.name)
        });
        sending.await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixDatagram;
    use types::{FsId, InodeId};

    const OLD_PARENT: FileId = FileId::root(FsId(1));
    /// The length of a notification about a name of one byte.
    const NOTIFICATION_BYTES: usize = 34;

    /// A table with the former name `d`, and the kernel's end of its device. That takes one notification, and blocks
    /// the next until it is read.
    fn with_former_name() -> (Arc<MovedDirectories>, Arc<Entry>, UnixDatagram) {
        let (device, kernel) = UnixDatagram::pair().unwrap();
        device.set_nonblocking(true).unwrap();
        while device.send(&[0; NOTIFICATION_BYTES]).is_ok() {}
        device.set_nonblocking(false).unwrap();
        kernel.set_nonblocking(true).unwrap();
        kernel.recv(&mut [0; NOTIFICATION_BYTES]).unwrap();
        let numbers = Numbers { root: OLD_PARENT, idmap: false };
        let moved = MovedDirectories::new(Some(Arc::new(Device(device.into()))), numbers);
        let former = Arc::new(Entry { dir: OLD_PARENT, name: "d".into() });
        moved.table.lock().former.insert(former.clone(), FileId { ino: InodeId(7), ..OLD_PARENT });
        (Arc::new(moved), former, kernel)
    }

    // The paused clock does not advance by itself while a thread sends a notification.
    #[tokio::test(start_paused = true)]
    async fn a_directory_is_not_used_under_a_name_whose_invalidation_is_late() {
        let (moved, former, kernel) = with_former_name();
        let name = (OLD_PARENT, OsStr::new("d"));
        tokio::join!(moved.drop_name(&former), async {
            while moved.table.lock().invalidations.is_empty() {
                tokio::task::yield_now().await;
            }
            tokio::time::advance(2 * LOCK_WAIT).await;
        });
        assert!(!moved.may_list(name));
        assert!(moved.may_list((OLD_PARENT, OsStr::new("other"))));

        // These callers hold the lock.
        let (looked_up, ()) = tokio::join!(moved.may_cache(name), tokio::time::advance(2 * LOCK_WAIT));
        assert_eq!(looked_up, Ok(false));
        let [file, directory] = ["file", "directory"].map(|it| Entry { dir: OLD_PARENT, name: it.into() });
        let inode = FileId { ino: InodeId(8), ..OLD_PARENT };
        moved.table.lock().current.insert(Arc::new(directory.clone()), inode);
        assert_eq!(moved.before_rename(&file, &former, false).await, Ok(()));
        for (from, to, exchange) in [(&directory, &*former, false), (&*former, &directory, true)] {
            let renaming = moved.before_rename(from, to, exchange);
            let (renamed, ()) = tokio::join!(renaming, tokio::time::advance(2 * LOCK_WAIT));
            assert_eq!(renamed, Err(FsError::Stale));
        }

        // The kernel revalidates the entry of a new directory.
        moved.table.lock().current.insert(former.clone(), inode);
        let unlocking = async { while kernel.recv(&mut [0; NOTIFICATION_BYTES]).is_ok() {} };
        let (revalidated, ()) = tokio::join!(moved.may_cache(name), unlocking);
        assert_eq!(revalidated, Err(FsError::Stale));
        assert_eq!(moved.may_cache(name).await, Ok(true));
        assert!(moved.may_list(name));
    }

    #[tokio::test]
    async fn a_name_is_not_invalidated_once_a_lookup_has_found_it() {
        let (moved, former, _kernel) = with_former_name();
        assert_eq!(moved.may_cache((OLD_PARENT, OsStr::new("d"))).await, Ok(true));
        assert!(moved.table.lock().begin_invalidation(&former).is_none());
    }
}
