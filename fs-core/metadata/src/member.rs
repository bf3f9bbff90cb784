//! The interface through which a [`crate::ShardSet`] uses a shard, whether local, simulated or remote.

use crate::{Answer, Locking, MetadataError, Pending, Record, Shard, TxId, View};
use bytes::Bytes;
use map::{MapError, OrderedMap};
use serde::{Deserialize, Serialize};
use std::future::Future;
use types::{ShardId, Slot};

/// One of the shards that hold all slots together.
pub trait Member: Send + Sync + 'static {
    /// A consistent view of its store.
    type View: ShardView;

    /// See [`Shard::submit`], or with `background` [`Shard::submit_aside`].
    ///
    /// # Errors
    /// Those of [`Shard::submit`].
    fn submit(
        &self,
        command: Bytes,
        background: bool,
    ) -> impl Future<Output = Result<Bytes, MetadataError>> + Send;

    /// See [`Shard::tell`]. A record may be lost or take effect late; only the caller repeats it.
    ///
    /// # Errors
    /// Those of [`Shard::submit`].
    fn tell(&self, record: Record) -> impl Future<Output = Result<Answer, MetadataError>> + Send;

    /// See [`Shard::view_as`].
    ///
    /// # Errors
    /// Those of [`Shard::view`].
    fn view(&self, locking: Locking) -> Result<Self::View, MetadataError>;

    /// Its unfinished transactions.
    ///
    /// # Errors
    /// Those of [`Shard::view`].
    fn under_way(&self) -> impl Future<Output = Result<UnderWay, MetadataError>> + Send;

    /// Waits until a transaction is not prepared in it any more.
    ///
    /// # Errors
    /// Those of [`Shard::view`].
    fn ended(&self, tx: TxId) -> impl Future<Output = Result<(), MetadataError>> + Send;

    /// See [`Shard::cluster_version`]. A simulated shard keeps none and accepts the commands of all versions.
    fn cluster_version(&self) -> Option<u32> {
        None
    }

    /// See [`Shard::raise_cluster_version`].
    ///
    /// # Errors
    /// Those of [`Shard::submit`].
    fn raise_cluster_version(&self, _: u32) -> impl Future<Output = Result<(), MetadataError>> + Send {
        async { Ok(()) }
    }
}

/// A view of a shard's store, be the shard here or elsewhere.
pub trait ShardView: OrderedMap + Send + Sync + 'static {
    /// Pins the snapshot now, and not at the first fetch.
    ///
    /// # Errors
    /// Those of reading.
    fn open(&self) -> impl Future<Output = Result<(), MapError>> + Send {
        async { Ok(()) }
    }

    /// Drops the cached entries. Fetching them again gives the same values.
    fn forget(&self) {}

    /// Fetches the keys whose reads failed with [`MapError::Absent`], from the pinned snapshot. Returns
    /// whether there were any. A local view never has any.
    ///
    /// # Errors
    /// Those of reading.
    fn fetch(&self) -> impl Future<Output = Result<bool, MapError>> + Send {
        async { Ok(false) }
    }
}

/// A summary of [`Pending`] for executors and recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UnderWay {
    /// The prepared transactions, each with its coordinator.
    pub prepared: Vec<(TxId, ShardId)>,
    /// The commits that are not forgotten yet, each with its participants.
    pub decided: Vec<(TxId, Vec<ShardId>)>,
    /// Slots in which what is prepared is about to write, in order.
    pub written: Vec<Slot>,
}

impl UnderWay {
    /// Whether no transaction is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.prepared.is_empty() && self.decided.is_empty()
    }
}

impl From<&Pending> for UnderWay {
    fn from(pending: &Pending) -> UnderWay {
        let mut written: Vec<Slot> =
            pending.prepared.values().flat_map(|held| held.written_slots()).collect();
        written.sort_unstable();
        written.dedup();
        UnderWay {
            prepared: pending.prepared.values().map(|held| (held.tx, held.coordinator)).collect(),
            decided: pending.decided.iter().map(|(tx, it)| (*tx, it.participants.clone())).collect(),
            written,
        }
    }
}

impl ShardView for View {}

impl Member for Shard {
    type View = View;

    async fn submit(&self, command: Bytes, background: bool) -> Result<Bytes, MetadataError> {
        if background { self.submit_aside(command).await } else { Shard::submit(self, command).await }
    }

    async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
        Shard::tell(self, &record).await
    }

    fn view(&self, locking: Locking) -> Result<View, MetadataError> {
        self.view_as(locking)
    }

    async fn under_way(&self) -> Result<UnderWay, MetadataError> {
        Ok(self.pending_transactions().under_way())
    }

    async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
        self.pending_transactions().until_ended(tx).await;
        Ok(())
    }

    fn cluster_version(&self) -> Option<u32> {
        Some(Shard::cluster_version(self))
    }

    async fn raise_cluster_version(&self, version: u32) -> Result<(), MetadataError> {
        Shard::raise_cluster_version(self, version).await
    }
}
