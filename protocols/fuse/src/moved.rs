//! Lets the kernel find a directory that another client has moved to another parent.
//!
//! Linux has one name for each directory, and moves it when a lookup finds the directory elsewhere. It only tries the
//! locks for that, and fails while the old parent is being changed, or any rename between directories is under way. It
//! then repeats the lookup once, and returns ESTALE. Dropping the old name before the second reply leaves nothing to move.
//! That is not done before the first, since a move keeps the mounts below the directory.

use crate::entries::Entry;
use crate::translate::Numbers;
use crate::wire::{Device, NodeId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use types::{Attr, FileId, FileKind};
use vfs::LookupReply;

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
    pub(crate) async fn drop_former_name(&self, parent: FileId, found: &mut LookupReply) {
        let Some(former) = self.former_name(parent, &found.attr) else { return };
        // The leases run out during the waits below.
        (found.trust, found.name_trust) = (Duration::ZERO, Duration::ZERO);
        // Expiry shows that the name is cached and the lock is available. It does no harm if it happens late.
        let expired = self.notify(&former, Device::expire).await.map_err(|error| error.kind());
        if !matches!(expired, Ok(()) | Err(ErrorKind::NotFound)) {
            return;
        }
        let is_unused = self.table.lock().former.remove_name(&former).is_some();
        if is_unused && expired.is_ok() {
            // If this fails, the move may still succeed.
            let _ = self.notify(&former, Device::invalidate_entry).await;
        }
    }

    async fn notify(
        &self,
        entry: &Arc<Entry>,
        send: fn(&Device, NodeId, &OsStr) -> io::Result<()>,
    ) -> io::Result<()> {
        let device = self.device.clone().ok_or(ErrorKind::Unsupported)?;
        let permit = self.waiting.clone().try_acquire_owned().map_err(io::Error::other)?;
        let (parent, entry) = (self.numbers.ino(entry.dir), entry.clone());
        let sending = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            send(&device, parent, &entry.name)
        });
        tokio::time::timeout(LOCK_WAIT, sending).await??
    }
}
