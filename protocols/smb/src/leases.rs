//! The server's view of the oplocks and leases that its clients hold. The core grants and breaks them; this table
//! finds the opens of a lease, and knows what its client has been told.

use crate::open::Open;
use parking_lot::Mutex;
use smb_wire::continuity::{LeaseContext, level};
use smb_wire::flags::option;
use smb_wire::{SmbResult, Status};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, RwLock};
use tokio::time::Instant;
use types::{FileId, Name};
use vfs::{CacheKey, CacheState, Caching};

type Table = Mutex<HashMap<CacheKey, Weak<Lease>>>;

/// All leases of a server. A lease lasts as long as an open or a request refers to it.
#[derive(Default)]
pub(crate) struct Leases(Arc<Table>);

/// An oplock or a lease.
pub(crate) struct Lease {
    pub(crate) key: CacheKey,
    /// Shared from the core's grant until its reply is sent. A break takes it alone, and so never overtakes that
    /// reply.
    pub(crate) order: Arc<RwLock<()>>,
    /// Shared by each WRITE from its arrival to its end. An acknowledgement takes it alone, and so never overtakes
    /// the data that the client has flushed.
    pub(crate) writes: Arc<RwLock<()>>,
    pub(crate) view: Mutex<View>,
    /// Notified when a break is acknowledged, or an open closes or reconnects.
    pub(crate) changed: Notify,
    table: Arc<Table>,
}

#[derive(Default)]
pub(crate) struct View {
    pub(crate) caching: Caching,
    pub(crate) epoch: u16,
    /// The first open decides on the version, and on the parent's key.
    pub(crate) is_v2: bool,
    parent: Option<u128>,
    pub(crate) breaking: Option<Breaking>,
    opens: Vec<Weak<Open>>,
    file: Option<FileId>,
    /// `None` for the root of a share.
    name: Option<LeaseName>,
    /// The client has asked to delete the file, and may use the key for another name.
    pub(crate) deletes_on_close: bool,
}

/// The name that the client has given to a lease. A rename by another client does not change it.
struct LeaseName {
    /// The path of the file.
    path: String,
    /// The name of the stream, or else the last component of the path.
    entry: Name,
}

impl LeaseName {
    fn of(open: &Open) -> Option<LeaseName> {
        let path = crate::path::spelled(&open.of_file().entry()?);
        Some(LeaseName { path, entry: open.entry()?.name })
    }
}

/// A break that the client has yet to acknowledge.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Breaking {
    pub(crate) to: Caching,
    pub(crate) deadline: Instant,
}

impl Leases {
    pub(crate) fn find(&self, key: CacheKey) -> Option<Arc<Lease>> {
        self.0.lock().get(&key).and_then(Weak::upgrade)
    }

    pub(crate) fn find_or_add(&self, key: CacheKey) -> Arc<Lease> {
        let mut table = self.0.lock();
        table.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let (order, writes, view, changed) = Default::default();
            let lease = Arc::new(Lease { key, order, writes, view, changed, table: self.0.clone() });
            table.insert(key, Arc::downgrade(&lease));
            lease
        })
    }

    pub(crate) fn all(&self) -> Vec<Arc<Lease>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        if table.get(&self.key).is_some_and(|known| known.strong_count() == 0) {
            table.remove(&self.key);
        }
    }
}

impl Lease {
    pub(crate) fn opens(&self) -> Vec<Arc<Open>> {
        self.view.lock().opens.iter().filter_map(Weak::upgrade).collect()
    }

    /// Whether the lease is held on a file other than `file`. `None` is a file that does not exist yet.
    pub(crate) fn is_of_other_file(&self, file: Option<FileId>) -> bool {
        let own = self.view.lock().file;
        own.is_some() && own != file
    }

    /// Whether a CREATE of `path`, which leads to the file or stream `entry`, may use the key (MS-SMB2 3.3.5.9.8).
    pub(crate) fn admits(&self, path: &str, entry: Option<&Name>) -> bool {
        let view = self.view.lock();
        let has_name = view.name.as_ref().zip(entry).is_some_and(|(own, entry)| {
            crate::path::names_file(path, &own.path) && own.entry.eq_ignore_case(entry)
        });
        has_name || view.deletes_on_close || view.opens.iter().all(|open| open.strong_count() == 0)
    }

    /// Follows a rename through one of the lease's opens (MS-SMB2 3.3.5.21.1).
    pub(crate) fn follow_rename(&self, open: &Open) {
        let name = LeaseName::of(open);
        let mut view = self.view.lock();
        (view.name, view.deletes_on_close) = (name, false);
    }

    /// Adds an open that the core has given `state`. Fails if a concurrent CREATE has used the key for another file.
    pub(crate) fn join(
        &self,
        open: &Arc<Open>,
        asked: Option<LeaseContext>,
        state: CacheState,
    ) -> SmbResult<()> {
        let name = LeaseName::of(open);
        let deletes_on_close = open.state.lock().mode & option::DELETE_ON_CLOSE != 0;
        let mut view = self.view.lock();
        if view.file.is_none() {
            let (is_v2, parent) = asked.map_or((false, None), |asked| (asked.epoch.is_some(), asked.parent));
            *view = View { is_v2, parent, file: Some(open.file), name, ..View::default() };
            (view.caching, view.epoch) = (state.caching, state.epoch);
        }
        if view.file != Some(open.file) {
            return Err(Status::INVALID_PARAMETER);
        }
        view.opens.push(Arc::downgrade(open));
        view.deletes_on_close |= deletes_on_close;
        // Anything but an upgrade reaches the view as a break or an acknowledgement.
        if !state.is_breaking && view.caching.is_within(state.caching) {
            (view.caching, view.epoch) = (state.caching, state.epoch);
        }
        Ok(())
    }

    pub(crate) fn leave(&self, open: &Open) {
        let mut view = self.view.lock();
        view.opens.retain(|other| !std::ptr::eq(other.as_ptr(), open));
        if view.opens.is_empty() {
            *view = View::default();
        }
        self.changed.notify_waiters();
    }

    /// The state as the client knows it.
    pub(crate) fn state(&self) -> CacheState {
        let mut view = self.view.lock();
        view.expire();
        CacheState { caching: view.caching, epoch: view.epoch, is_breaking: view.breaking.is_some() }
    }

    /// The oplock level and the context that tell a client of `state`.
    pub(crate) fn describe(&self, state: CacheState) -> (u8, Option<LeaseContext>) {
        let CacheKey::Lease { key, .. } = self.key else { return (oplock_level(state.caching), None) };
        let view = self.view.lock();
        let (epoch, parent) = (view.is_v2.then_some(state.epoch), view.parent);
        let context =
            LeaseContext { key, state: state.caching.0, is_breaking: state.is_breaking, epoch, parent };
        (level::LEASE, Some(context))
    }
}

impl View {
    /// The core revokes a lease whose break is not acknowledged in time.
    pub(crate) fn expire(&mut self) {
        if self.breaking.take_if(|breaking| breaking.deadline <= Instant::now()).is_some() {
            self.caching = Caching::NONE;
        }
    }
}

pub(crate) fn oplock_level(caching: Caching) -> u8 {
    match (caching.has(Caching::READ), caching.has(Caching::WRITE), caching.has(Caching::HANDLE)) {
        (false, ..) => level::NONE,
        (true, false, _) => level::II,
        (true, true, false) => level::EXCLUSIVE,
        (true, true, true) => level::BATCH,
    }
}

pub(crate) fn oplock_caching(oplock_level: u8) -> Caching {
    match oplock_level {
        level::II => Caching::READ,
        level::EXCLUSIVE => Caching::READ.with(Caching::WRITE),
        level::BATCH => Caching::ALL,
        _ => Caching::NONE,
    }
}
