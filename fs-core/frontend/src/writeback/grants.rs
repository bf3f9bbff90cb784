//! The stripes that clients have been granted and have not committed yet.
//!
//! A grant lives only in memory, so it ends with the tenure, and the next owner frees its chunks as leftovers.
//! Within the tenure, a task frees them once the drives no longer honour the grant.

use super::WriteBack;
use crate::data_plane::GrantedStripe;
use crate::writeback::in_flight::InFlightGuard;
use crate::{DataPlane, PlacedStripe, placed};
use direct::{GRANT_LIFETIME, metrics};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::timeout;
use types::{ByteRange, Feature, FileId};
use vfs::{ClientId, WriteDirect};

/// Covers the rounding of a grant's expiry, and the difference between the nodes' clocks. Together with the
/// lifetime it must stay below the 15 s after which `fsck` reports a chunk without a stripe.
const CLOCK_MARGIN: Duration = Duration::from_secs(3);
/// Limits on uncommitted grants, which no quota counts: those of one client, and all.
const CLIENT_BYTES_MAX: u64 = 256 << 20;
const BYTES_MAX: u64 = 2 << 30;

/// The write that a grant is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteScope {
    pub(crate) client: ClientId,
    pub(crate) file: FileId,
    pub(crate) range: ByteRange,
}

/// The stripes of one write, in order.
pub(crate) struct WriteGrant {
    pub(crate) stripes: Vec<GrantedStripe>,
    pub(crate) laid: Vec<InFlightGuard>,
}

/// A grant in the table.
pub(crate) struct GrantEntry {
    scope: WriteScope,
    /// Taken by the commit or by the expiry, whichever comes first.
    pub(crate) grant: AsyncMutex<Option<WriteGrant>>,
    /// Signalled by the commit.
    pub(crate) used: Notify,
    /// The commit may still take effect. Resends are deferred until the grant expires.
    pub(crate) is_in_doubt: AtomicBool,
}

/// All grants of this owner.
#[derive(Default)]
pub(crate) struct WriteGrants(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// By the ID of the first stripe.
    entries: HashMap<u64, Arc<GrantEntry>>,
    bytes: u64,
    client_bytes: HashMap<ClientId, u64>,
}

impl Table {
    fn has_room(&self, scope: &WriteScope) -> bool {
        let of_client = self.client_bytes.get(&scope.client).copied().unwrap_or(0);
        of_client + scope.range.len() <= CLIENT_BYTES_MAX && self.bytes + scope.range.len() <= BYTES_MAX
    }
}

impl WriteGrants {
    pub(crate) fn has_room(&self, scope: &WriteScope) -> bool {
        self.0.lock().has_room(scope)
    }

    /// The grant that `write` names, if it is for exactly this write.
    pub(crate) fn find(&self, client: ClientId, write: &WriteDirect) -> Option<Arc<GrantEntry>> {
        let scope = WriteScope { client, file: write.file, range: write.range };
        self.0.lock().entries.get(&write.id).filter(|entry| entry.scope == scope).cloned()
    }

    fn insert(&self, id: u64, entry: &Arc<GrantEntry>) -> bool {
        let (mut table, scope) = (self.0.lock(), &entry.scope);
        let has_room = table.has_room(scope);
        if has_room {
            table.bytes += scope.range.len();
            *table.client_bytes.entry(scope.client).or_default() += scope.range.len();
            table.entries.insert(id, entry.clone());
        }
        has_room
    }

    fn remove(&self, id: u64) {
        let mut table = self.0.lock();
        let Some(scope) = table.entries.remove(&id).map(|entry| entry.scope) else { return };
        table.bytes -= scope.range.len();
        let rest = table.client_bytes.remove(&scope.client).unwrap_or(0).saturating_sub(scope.range.len());
        table.client_bytes.extend((rest > 0).then_some((scope.client, rest)));
    }
}

impl<'a> WriteBack<'a> {
    /// The data plane, if clients may do direct I/O now.
    pub(crate) fn granting(self) -> Option<&'a DataPlane> {
        let is_allowed = |plane: &&DataPlane| plane.is_granting() && self.core.supports(Feature::DirectIo);
        self.core.stripes.of_cluster().filter(is_allowed)
    }

    /// Counts file data that pass through this frontend, if it is an owner in a cluster.
    pub(crate) fn count_relayed(self, counter: &'static metrics::Counter, bytes: usize) {
        if self.core.stripes.of_cluster().is_some() {
            counter.add(bytes as u64);
        }
    }

    /// Keeps a grant and reserves its space until it is committed or has expired. Returns its ID, or `None` if
    /// too much is granted.
    pub(crate) fn keep_grant(self, scope: WriteScope, grant: WriteGrant) -> Option<u64> {
        let id = grant.stripes.first()?.place.stripe.0;
        let stored: u64 = grant.stripes.iter().map(|stripe| stripe.place.stored_bytes()).sum();
        let entry = Arc::new(GrantEntry {
            scope,
            grant: AsyncMutex::new(Some(grant)),
            used: Notify::new(),
            is_in_doubt: AtomicBool::new(false),
        });
        if !self.state.grants.insert(id, &entry) {
            return None;
        }
        self.state.reserved_bytes.fetch_add(stored, Ordering::Relaxed);
        let this = self.core.clone();
        env::spawn(async move {
            let _ = timeout(GRANT_LIFETIME + CLOCK_MARGIN, entry.used.notified()).await;
            let unused = entry.grant.lock().await.take();
            this.write_back().reserved_bytes.fetch_sub(stored, Ordering::Relaxed);
            this.write_back().grants.remove(id);
            if let Some(unused) = unused {
                let places: Vec<PlacedStripe> = unused.stripes.iter().map(|it| placed(it.place)).collect();
                metrics::ABANDONED.add(1);
                this.maintenance().free_unneeded(&places).await;
                // A node that was suspended after it had checked the grant can store a chunk later.
                this.maintenance().suspect(&places);
            }
        });
        Some(id)
    }
}
