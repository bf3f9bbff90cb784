//! Keeps a cluster's durable list of NFS delegations in step with one owner's table.
//!
//! A delegation is stored before it is granted, and concurrent grants share a write. Its end is stored a moment later:
//! an obsolete entry only makes the next owner wait until that client has finished reclaiming.

use super::Held;
use frontend::{ClientRecords, DelegationRecord, run_to_completion};
use locking::Delegations;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;
use types::{Delegation, FileId};
use vfs::{ClientId, FsResult, NotDelegated};

/// A grant costs a commit, so a client that opens many files once must not get one for each. After a burst of
/// `BURST` grants, an owner makes one in each interval.
const GRANT_INTERVAL: Duration = Duration::from_millis(100);
const BURST: u32 = 256;
/// How long the ends of delegations are gathered.
const GATHER: Duration = Duration::from_millis(100);
/// The most changes that are stored at once.
const CHANGES_MAX: usize = 4096;

pub(super) struct Ledger {
    records: ClientRecords,
    table: Arc<Mutex<Delegations<ClientId>>>,
    /// The entries in which the list may differ from the table.
    dirty: Mutex<BTreeSet<(ClientId, FileId)>>,
    writing: AsyncMutex<()>,
    /// A task is about to store the dirty entries.
    is_scheduled: AtomicBool,
    /// From when a whole burst is allowed again.
    rested: Mutex<Instant>,
}

impl Ledger {
    pub(super) fn new(records: ClientRecords, table: Arc<Mutex<Delegations<ClientId>>>) -> Arc<Ledger> {
        let (dirty, writing, is_scheduled) = Default::default();
        Arc::new(Ledger { records, table, dirty, writing, is_scheduled, rested: Mutex::new(Instant::now()) })
    }

    /// Whether another delegation may be granted now.
    pub(super) fn admit(&self) -> Result<(), NotDelegated> {
        if !self.records.lists_delegations() {
            return Err(NotDelegated::NotSupported);
        }
        let is_spent = *self.rested.lock() > Instant::now() + GRANT_INTERVAL * BURST;
        if is_spent { Err(NotDelegated::Full) } else { Ok(()) }
    }

    /// Stores a delegation that is in the table.
    pub(super) async fn given(self: &Arc<Self>, held: &Held) -> FsResult<()> {
        debug_assert!(held.kind != Delegation::Behind, "only the delegations of heads are stored");
        {
            let mut rested = self.rested.lock();
            *rested = Instant::now().max(*rested) + GRANT_INTERVAL;
        }
        self.dirty.lock().insert((held.client, held.file));
        run_to_completion(self.clone().store()).await
    }

    /// Stores the end of a delegation, in the background.
    pub(super) fn gone(self: &Arc<Self>, client: ClientId, file: FileId) {
        self.dirty.lock().insert((client, file));
        if self.is_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let this = self.clone();
        env::spawn(async move {
            tokio::time::sleep(GATHER).await;
            this.is_scheduled.store(false, Ordering::Release);
            if let Err(error) = this.store().await {
                tracing::debug!(%error, "cannot store the end of delegations: left for the next change");
            }
        });
    }

    /// Stores the dirty entries. Must not be cancelled.
    async fn store(self: Arc<Self>) -> FsResult<()> {
        let _writing = self.writing.lock().await;
        let dirty = std::mem::take(&mut *self.dirty.lock());
        let changes = self.records_of(&dirty);
        for part in changes.chunks(CHANGES_MAX) {
            if let Err(error) = self.records.store_delegations(part.to_vec()).await {
                self.dirty.lock().extend(dirty);
                return Err(error);
            }
        }
        Ok(())
    }

    fn records_of(&self, entries: &BTreeSet<(ClientId, FileId)>) -> Vec<DelegationRecord> {
        let table = self.table.lock();
        let record = |&(client, file): &(ClientId, FileId)| {
            let writes = table.kind_held_by(client, file).map(Delegation::is_alone);
            DelegationRecord { client, file, writes }
        };
        entries.iter().map(record).collect()
    }
}
