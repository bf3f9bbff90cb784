//! The opens that can outlive their connection, and those whose CREATE can be replayed (MS-SMB2 3.3.7.1).

use crate::continuity::Survival;
use crate::open::Open;
use crate::server::Server;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use vfs::Caching;

/// How long an open waits for its client: if that names no time, and at most.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// Opens that wait for their clients. Further ones are closed with their connections.
const DISCONNECTED_MAX: usize = 65_536;
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// The GUIDs of a client and of one of its CREATE requests.
pub(crate) type CreateId = (u128, u128);

#[derive(Default)]
pub(crate) struct Durables {
    pub(crate) table: Mutex<Table>,
    /// Notified when an open begins to wait for its client.
    disconnected: Notify,
}

#[derive(Default)]
pub(crate) struct Table {
    /// The opens that survive something, by id.
    pub(crate) by_id: HashMap<u64, Arc<Open>>,
    /// `None` while the CREATE is in progress.
    pub(crate) by_create: HashMap<CreateId, Option<Arc<Open>>>,
    /// Those of `by_id` that wait for their clients.
    pub(crate) waiting: HashMap<u64, Arc<Open>>,
    pub(crate) instances: crate::instances::Instances,
}

impl Durables {
    /// Lets an open whose session has ended wait for its client. Returns `false` if it has to be closed.
    pub(crate) fn preserve(&self, open: &Arc<Open>) -> bool {
        let Some(origin) = open.continuity.origin() else { return false };
        let caches_handle = origin.lease.as_ref().is_some_and(|lease| {
            let view = lease.view.lock();
            view.breaking.map_or(view.caching, |breaking| breaking.to).has(Caching::HANDLE)
        });
        let mut table = self.table.lock();
        let mut state = open.continuity.state.lock();
        let Some((survival, timeout)) = state.survival.filter(|_| !state.has_ended) else { return false };
        if survival == Survival::Durable && !caches_handle || table.waiting.len() >= DISCONNECTED_MAX {
            return false;
        }
        state.left_by = state.session.upgrade().map(|session| session.id);
        (state.session, state.expires) = (std::sync::Weak::new(), Some(Instant::now() + timeout));
        table.waiting.insert(origin.id, open.clone());
        self.disconnected.notify_one();
        origin.lease.iter().for_each(|lease| lease.changed.notify_waiters());
        true
    }

    /// Ends the wait of an open. Of all who would reconnect or close it, one gets `true`.
    pub(crate) fn claim(&self, open: &Open) -> bool {
        let mut table = self.table.lock();
        open.continuity.state.lock().expires = None;
        open.continuity.origin().is_some_and(|origin| table.waiting.remove(&origin.id).is_some())
    }

    /// Takes an open that is being closed out of all tables. Returns `false` if that has happened before.
    pub(crate) fn end(&self, open: &Open) -> bool {
        if std::mem::replace(&mut open.continuity.state.lock().has_ended, true) {
            return false;
        }
        let Some(origin) = open.continuity.origin() else { return true };
        origin.lease.iter().for_each(|lease| lease.leave(open));
        let mut table = self.table.lock();
        table.instances.remove(open);
        table.by_id.remove(&origin.id);
        table.waiting.remove(&origin.id);
        if let Some(id) = origin.create_guid.map(|guid| (origin.client_guid, guid))
            && matches!(table.by_create.get(&id), Some(Some(known)) if std::ptr::eq(&**known, open))
        {
            table.by_create.remove(&id);
        }
        true
    }

    pub(crate) fn waiting(&self) -> Vec<Arc<Open>> {
        self.table.lock().waiting.values().cloned().collect()
    }
}

pub(crate) async fn close(server: &Server, open: &Open) {
    if let Err(status) = open.close(server).await {
        tracing::warn!(file = %open.file, ?status, "closing the file of a departed SMB client failed");
    }
}

/// Closes those of `opens` that wait for their client only on the strength of their lease.
pub(crate) async fn close_disconnected(server: &Server, opens: &[Arc<Open>]) {
    for open in opens {
        if open.continuity.survival() == Some(Survival::Durable) && server.durables.claim(open) {
            close(server, open).await;
        }
    }
}

/// Closes the opens whose clients have not come back in time. Runs as long as the server does.
pub(crate) async fn expire(server: Arc<Server>) {
    loop {
        let waiting = server.durables.waiting();
        if waiting.is_empty() {
            server.durables.disconnected.notified().await;
        }
        for open in waiting {
            let is_due = open.continuity.state.lock().expires.is_some_and(|at| at <= Instant::now());
            if is_due && server.durables.claim(&open) {
                close(&server, &open).await;
            }
        }
        env::ticks::tick(EXPIRY_INTERVAL).await;
    }
}

/// The server stops. Persistent handles are left to the next one.
pub(crate) async fn stop(server: &Server) {
    for open in server.durables.waiting() {
        if !matches!(open.continuity.survival(), Some(Survival::Persistent(_))) {
            close(server, &open).await;
        }
    }
    *server.durables.table.lock() = Table::default();
}
