//! A snapshot of a local shard's primary store, which respects the locks of prepared transactions.

use crate::host::{OfMachine, Pending, Unlocked};
use crate::stores::Shared;
use crate::transaction::TxId;
use bytes::Bytes;
use drive::map::MapSnapshot;
use map::{MapError, OrderedMap, Visit};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use types::ShardId;

/// Whose locks a view respects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Locking {
    /// All but those of this transaction: what is read is what was acknowledged.
    AllOthers(Option<TxId>),
    /// None: acknowledged transactions may be missing. For statistics and for finding work, never for replies
    /// to clients.
    Nobody,
}

/// The shard's store as it was when the view was taken: every command acknowledged before is in it, every
/// command is in it wholly or not at all. Keep it short.
pub struct View {
    shard: ShardId,
    at: MapSnapshot,
    /// The store replica that it reads.
    incarnation: u128,
    stores: Arc<Shared>,
    /// `None` if there are no locks to respect.
    pending: Option<Arc<Pending>>,
    own: Option<TxId>,
}

impl View {
    pub(crate) fn new(
        shard: ShardId,
        stores: Arc<Shared>,
        pending: Option<Arc<Pending>>,
        locking: Locking,
    ) -> View {
        let (at, incarnation) = stores.snapshot();
        let (pending, own) = match locking {
            Locking::AllOthers(own) => (pending, own),
            Locking::Nobody => (None, None),
        };
        View { shard, at, incarnation, stores, pending, own }
    }

    /// The raw store, including the host's keys. It ignores locks.
    #[must_use]
    pub fn stored(&self) -> &MapSnapshot {
        &self.at
    }

    /// See [`View::stored`].
    #[must_use]
    pub fn into_stored(self) -> MapSnapshot {
        self.at
    }

    /// A read error reports the replica as suspect, so that later views soon use another one.
    fn read<T>(&self, ask: impl FnOnce(&dyn OrderedMap) -> Result<T, MapError>) -> Result<T, MapError> {
        let map = OfMachine(&self.at);
        let read = match &self.pending {
            Some(pending) => ask(&Unlocked { below: &map, pending, shard: self.shard, own: self.own }),
            None => ask(&map),
        };
        read.map_err(|error| match error {
            MapError::Broken(why) if self.stores.suspect(self.incarnation) => MapError::Away(why),
            error => error,
        })
    }
}

impl OrderedMap for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.read(|map| map.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.read(|map| map.scan(from, to, visit))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.read(|map| map.scan_back(from, to, visit))
    }
}
