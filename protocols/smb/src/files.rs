//! What the SMB opens of one file share and the core does not know: delete sharing, opens of directories,
//! delete-pending, and stacked byte-range locks.
//!
//! Read and write sharing and the locked bytes are also registered in the core, where they meet NFS and FUSE.
//! Lock order: a name guard, then one file's gate, then the table, then a file's state.

use crate::names;
use crate::path::Entry;
use crate::ranges::Ranges;
use parking_lot::Mutex;
use smb_wire::flags::{access, sharing};
use smb_wire::{SmbResult, Status};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard, Notify};
use types::FileId;
use vfs::Ctx;

const NAME_GUARDS: usize = 256;

type Table = Mutex<HashMap<FileId, Weak<File>>>;

/// All files that are open through SMB.
pub(crate) struct Files {
    table: Arc<Table>,
    name_guards: Vec<AsyncMutex<()>>,
}

pub(crate) struct File {
    pub(crate) id: FileId,
    /// Held across the calls to the core that open, close, rename or lock the file.
    pub(crate) gate: AsyncMutex<()>,
    pub(crate) state: Mutex<FileState>,
    /// Wakes blocked locks.
    pub(crate) released: Notify,
    table: Arc<Table>,
}

#[derive(Default)]
pub(crate) struct FileState {
    pub(crate) opens: HashMap<u64, Opener>,
    /// The names to remove at the last close, and as which user.
    pub(crate) deletions: Vec<(Entry, Ctx)>,
    pub(crate) ranges: Ranges,
}

pub(crate) struct Opener {
    pub(crate) mode: ShareMode,
    /// The name it was opened by; `None` for the root of a share.
    pub(crate) entry: Option<Entry>,
}

/// What an open does, and what it lets others do.
#[derive(Clone, Copy)]
pub(crate) struct ShareMode {
    pub(crate) access: u32,
    pub(crate) sharing: u32,
}

impl ShareMode {
    /// The access in terms of sharing bits.
    pub(crate) fn uses(self) -> u32 {
        let bits = [
            (access::ANY_READ, sharing::READ),
            (access::ANY_WRITE, sharing::WRITE),
            (access::DELETE, sharing::DELETE),
        ];
        bits.iter().filter(|(rights, _)| self.access & rights != 0).map(|(_, bit)| bit).sum()
    }

    /// An open for attributes only denies nothing (MS-FSA 2.1.5.1.2.2).
    pub(crate) fn denies(self) -> u32 {
        if self.uses() == 0 { 0 } else { !self.sharing & sharing::ALL }
    }
}

impl FileState {
    pub(crate) fn is_delete_pending(&self, entry: Option<&Entry>) -> bool {
        entry.is_some_and(|entry| self.deletions.iter().any(|(doomed, _)| doomed.is_same(entry)))
    }

    pub(crate) fn set_delete_pending(&mut self, entry: &Entry, user: Option<&Ctx>) {
        self.deletions.retain(|(doomed, _)| !doomed.is_same(entry));
        self.deletions.extend(user.map(|user| (entry.clone(), user.clone())));
    }

    pub(crate) fn check_sharing(&self, new: ShareMode) -> SmbResult<()> {
        let conflicts =
            |held: &Opener| new.uses() & held.mode.denies() != 0 || new.denies() & held.mode.uses() != 0;
        if self.opens.values().any(conflicts) { Err(Status::SHARING_VIOLATION) } else { Ok(()) }
    }

    pub(crate) fn renamed(&mut self, from: &Entry, to: &Entry) {
        let entries = self.opens.values_mut().filter_map(|opener| opener.entry.as_mut());
        entries.filter(|entry| entry.is_same(from)).for_each(|entry| *entry = to.clone());
    }
}

impl Files {
    pub(crate) fn new() -> Files {
        Files { table: Arc::default(), name_guards: (0..NAME_GUARDS).map(|_| AsyncMutex::new(())).collect() }
    }

    pub(crate) fn get(&self, id: FileId) -> Arc<File> {
        let mut table = self.table.lock();
        table.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let (gate, state, released) = Default::default();
            let file = Arc::new(File { id, gate, state, released, table: self.table.clone() });
            table.insert(id, Arc::downgrade(&file));
            file
        })
    }

    /// Held from finding a name free until it is taken, so that SMB clients cannot create it in two cases.
    pub(crate) async fn guard_name(&self, entry: &Entry) -> MutexGuard<'_, ()> {
        let mut hasher = DefaultHasher::new();
        entry.dir.hash(&mut hasher);
        String::from_utf8_lossy(entry.name.as_bytes())
            .chars()
            .for_each(|c| names::upper(c).hash(&mut hasher));
        self.name_guards[hasher.finish() as usize % NAME_GUARDS].lock().await
    }

    pub(crate) fn check_not_deleted(&self, dir: FileId) -> SmbResult<()> {
        let dir = self.get(dir);
        let pending = !dir.state.lock().deletions.is_empty();
        if pending { Err(Status::DELETE_PENDING) } else { Ok(()) }
    }

    pub(crate) fn has_opens_below(&self, dir: FileId) -> bool {
        // Collected first: dropping a file takes the table's lock.
        let files: Vec<Arc<File>> = self.table.lock().values().filter_map(Weak::upgrade).collect();
        let is_below = |opener: &Opener| opener.entry.as_ref().is_some_and(|entry| entry.is_below(dir));
        files.iter().any(|file| file.state.lock().opens.values().any(is_below))
    }
}

impl Drop for File {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if table.get(&self.id).is_some_and(|file| file.strong_count() == 0) {
            table.remove(&self.id);
        }
    }
}
