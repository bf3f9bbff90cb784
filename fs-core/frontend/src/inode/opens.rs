//! The table of opens: which client has which file open, with what access.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{FileId, FsError, FsId};
use vfs::{ClientId, OpenAccess, OpenId, OwnerId};

/// An open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opened {
    pub(crate) file: FileId,
    pub(crate) client: ClientId,
    pub(crate) access: OpenAccess,
    pub(crate) role: Role,
}

/// The kind of an open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum Role {
    /// An open of a regular file with POSIX semantics.
    Posix,
    /// A handle that uses a regular file.
    Handle,
    /// Any other handle. It keeps neither its inode nor its filesystem from being removed.
    MetadataHandle,
}

/// All opens of this frontend.
pub(crate) struct Opens {
    next: AtomicU64,
    table: Mutex<HashMap<OpenId, Opened>>,
}

impl Opens {
    pub(crate) fn new(owner: OwnerId) -> Opens {
        Opens { next: AtomicU64::new(crate::owners::holds::first_id(owner) + 1), table: Mutex::default() }
    }

    /// Allocates the ID for a new open.
    pub(crate) fn next(&self) -> OpenId {
        OpenId(self.next.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn add(&self, id: OpenId, opened: Opened) {
        self.table.lock().insert(id, opened);
    }

    pub(crate) fn remove(&self, id: OpenId) -> Result<Opened, FsError> {
        self.table.lock().remove(&id).ok_or(FsError::BadOpen)
    }

    /// The open, if it is one of `file`.
    pub(crate) fn of(&self, id: OpenId, file: FileId) -> Result<Opened, FsError> {
        self.find(id).and_then(|opened| if opened.file == file { Ok(opened) } else { Err(FsError::BadOpen) })
    }

    pub(crate) fn find(&self, id: OpenId) -> Result<Opened, FsError> {
        self.table.lock().get(&id).copied().ok_or(FsError::BadOpen)
    }

    pub(crate) fn change(&self, id: OpenId, access: OpenAccess) {
        if let Some(opened) = self.table.lock().get_mut(&id) {
            opened.access = access;
        }
    }

    /// Gives each open the client that `to` returns for its present one.
    pub(crate) fn reassign(&self, to: impl Fn(ClientId) -> ClientId) {
        for opened in self.table.lock().values_mut() {
            opened.client = to(opened.client);
        }
    }

    /// Turns a [`Role::Handle`] into a [`Role::MetadataHandle`]. Returns whether it was one.
    pub(crate) fn give_up_data(&self, id: OpenId) -> bool {
        let mut table = self.table.lock();
        let Some(opened) = table.get_mut(&id).filter(|opened| opened.role == Role::Handle) else {
            return false;
        };
        (opened.role, opened.access) = (Role::MetadataHandle, OpenAccess::default());
        true
    }

    /// The number of opens that keep a filesystem in use.
    pub(crate) fn count_of(&self, fs: FsId) -> usize {
        let table = self.table.lock();
        table.values().filter(|opened| opened.file.fs == fs && opened.role != Role::MetadataHandle).count()
    }

    /// All opens of a client.
    pub(crate) fn of_client(&self, client: ClientId) -> Vec<OpenId> {
        let table = self.table.lock();
        let of_client = table.iter().filter(|(_, opened)| opened.client == client);
        let mut ids: Vec<OpenId> = of_client.map(|(id, _)| *id).collect();
        // Sorted, because hash order is not reproducible from a seed.
        ids.sort_unstable();
        ids
    }
}
