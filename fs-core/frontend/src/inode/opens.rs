//! The table of opens: which client has which file open, with what access.

use crate::Owners;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{FileId, FsError, FsId, RequestId};
use vfs::{ClientId, OpenAccess, OpenId};

const TENURE_MASK: u64 = 0xfff;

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
    forwarded: Mutex<Forwarded>,
}

/// The opens that other owners have forwarded, and their requests.
#[derive(Default)]
struct Forwarded {
    opens: HashMap<RequestId, OpenId>,
    requests: HashMap<OpenId, RequestId>,
}

impl Opens {
    pub(crate) fn new(owners: &Owners, epoch: u32) -> Opens {
        // An ID can reach the wrong tenure by way of another owner, or of a head to which it was lent.
        let tenure = u64::from(epoch) % TENURE_MASK + 1;
        let first = crate::owners::holds::first_id(owners.own()) | (tenure << OpenId::COUNTER_BITS);
        Opens { next: AtomicU64::new(first + 1), table: Mutex::default(), forwarded: Mutex::default() }
    }

    /// Defers a request that names an open of a predecessor. Its client reclaims the open, and resends with the new ID.
    pub(crate) fn check_tenure(&self, id: OpenId) -> Result<(), FsError> {
        let own = OpenId(self.next.load(Ordering::Relaxed));
        let tenure = |id: OpenId| (id.0 >> OpenId::COUNTER_BITS) & TENURE_MASK;
        let is_former =
            vfs::owner_of_id(id.0) == vfs::owner_of_id(own.0) && ![0, tenure(own)].contains(&tenure(id));
        if is_former { Err(FsError::Delay) } else { Ok(()) }
    }

    /// The open that an earlier attempt of a forwarded request has made, unless it is closed.
    pub(crate) fn forwarded(&self, request: RequestId, file: FileId, client: ClientId) -> Option<OpenId> {
        let id = self.forwarded.lock().opens.get(&request).copied()?;
        self.of(id, file).is_ok_and(|opened| opened.client == client).then_some(id)
    }

    pub(crate) fn note_forwarded(&self, request: RequestId, id: OpenId) {
        let mut forwarded = self.forwarded.lock();
        if self.find(id).is_ok() {
            forwarded.opens.insert(request, id);
            forwarded.requests.insert(id, request);
        }
    }

    /// Allocates the ID for a new open.
    pub(crate) fn next(&self) -> OpenId {
        OpenId(self.next.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn add(&self, id: OpenId, opened: Opened) {
        self.table.lock().insert(id, opened);
    }

    pub(crate) fn remove(&self, id: OpenId) -> Result<Opened, FsError> {
        let mut forwarded = self.forwarded.lock();
        if let Some(request) = forwarded.requests.remove(&id) {
            forwarded.opens.remove(&request);
        }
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

    /// Whether `client` has an open of `file`.
    pub(crate) fn has(&self, client: ClientId, file: FileId) -> bool {
        self.table.lock().values().any(|opened| opened.file == file && opened.client == client)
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
