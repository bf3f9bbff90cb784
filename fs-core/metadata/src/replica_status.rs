//! The live status of a shard's log replicas and store replicas. The drive manager watches it to replace
//! failed ones.

use crate::log_replicas::LogControl;
use parking_lot::Mutex;
use tokio::sync::watch;
use types::ShardId;

/// Why a replica is out after [`crate::Shard::withdraw`].
pub(crate) const WITHDRAWN: &str = "its drive hangs or is full";

/// The status of a log replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogStatus {
    /// Of [`crate::LogReplica`].
    pub incarnation: u128,
    /// Whether it is in service: it gets every write.
    pub takes_part: bool,
}

/// The role of a store replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreState {
    /// Commands are applied to it, reads come from it.
    Primary,
    /// It follows the primary, and the log is purged only behind it.
    Whole,
    /// Its fill is almost complete, and purges of the log already wait for it.
    Joining,
    /// It is being filled from the primary, and cannot replace it yet.
    Filling,
    /// It has failed or stalled, and gets no changes until the shard is reopened.
    Out,
}

/// The status of a store replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreStatus {
    /// Of [`crate::StoreReplica`].
    pub incarnation: u128,
    /// Its role.
    pub state: StoreState,
}

/// The status of the replicas that the shard was opened with.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaStatus {
    /// Of the log.
    pub log_replicas: Vec<LogStatus>,
    /// Of the store.
    pub stores: Vec<StoreStatus>,
}

impl ReplicaStatus {
    /// The number of log replicas in service.
    #[must_use]
    pub fn homes_in(&self) -> usize {
        self.log_replicas.iter().filter(|log| log.takes_part).count()
    }

    /// The number of store replicas from which, with the log, the shard can be opened.
    #[must_use]
    pub fn maps_whole(&self) -> usize {
        self.stores.iter().filter(|it| matches!(it.state, StoreState::Primary | StoreState::Whole)).count()
    }
}

/// Publishes the [`ReplicaStatus`]. The log and the stores update it.
pub(crate) struct StatusTable {
    shard: ShardId,
    now: watch::Sender<ReplicaStatus>,
    /// Set when the log has been recovered.
    pub(crate) log_control: Mutex<LogControl>,
}

impl StatusTable {
    pub(crate) fn new(shard: ShardId) -> StatusTable {
        StatusTable {
            shard,
            now: watch::Sender::new(ReplicaStatus::default()),
            log_control: Mutex::default(),
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<ReplicaStatus> {
        self.now.subscribe()
    }

    pub(crate) fn set_logs(&self, log_replicas: Vec<LogStatus>) {
        self.now.send_modify(|now| now.log_replicas = log_replicas);
    }

    pub(crate) fn set_stores(&self, stores: Vec<StoreStatus>) {
        self.now.send_modify(|now| now.stores = stores);
    }

    /// A log replica is out, until the shard is opened again.
    pub(crate) fn log_out(&self, incarnation: u128, why: &dyn std::fmt::Display) {
        let lost = self.now.send_if_modified(|now| {
            let log = now.log_replicas.iter_mut().find(|log| log.incarnation == incarnation);
            log.is_some_and(|log| std::mem::take(&mut log.takes_part))
        });
        if lost {
            tracing::error!(shard = self.shard.0, log = %format_args!("{incarnation:032x}"), %why, "a log replica is out of service");
        }
    }

    /// See [`ReplicaStatus::maps_whole`].
    pub(crate) fn maps_whole(&self) -> usize {
        self.now.borrow().maps_whole()
    }

    /// The role of a store replica.
    pub(crate) fn store_state(&self, incarnation: u128) -> Option<StoreState> {
        let now = self.now.borrow();
        now.stores.iter().find(|store| store.incarnation == incarnation).map(|store| store.state)
    }

    /// Changes a store replica's role, unless it is out of service.
    pub(crate) fn set_store(&self, incarnation: u128, state: StoreState) {
        self.now.send_if_modified(|now| {
            let store = now.stores.iter_mut().find(|store| store.incarnation == incarnation);
            store.filter(|store| store.state != StoreState::Out).is_some_and(|store| {
                let before = std::mem::replace(&mut store.state, state);
                before != state
            })
        });
    }

    /// A store replica is out, if it is not out already.
    pub(crate) fn store_out(&self, incarnation: u128, why: &dyn std::fmt::Display) {
        if self.store_state(incarnation).is_none_or(|state| state == StoreState::Out) {
            return;
        }
        self.set_store(incarnation, StoreState::Out);
        tracing::error!(shard = self.shard.0, store = %format_args!("{incarnation:032x}"), %why, "a metadata store replica is out of service");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_out_stays_out_and_what_is_filled_does_not_count() {
        let status_table = StatusTable::new(ShardId(0));
        let mut watch = status_table.watch();
        let log = |incarnation| LogStatus { incarnation, takes_part: true };
        status_table.set_logs(vec![log(1), log(2), log(3)]);
        let store = |incarnation, state| StoreStatus { incarnation, state };
        status_table.set_stores(vec![
            store(1, StoreState::Primary),
            store(2, StoreState::Filling),
            store(3, StoreState::Whole),
        ]);
        watch.mark_unchanged();
        status_table.log_out(2, &"gone");
        status_table.store_out(3, &"gone");
        status_table.set_store(3, StoreState::Whole);
        assert!(watch.has_changed().unwrap());
        let now = watch.borrow_and_update().clone();
        assert_eq!((now.homes_in(), now.maps_whole()), (2, 1));
        status_table.log_out(2, &"again");
        status_table.store_out(3, &"again");
        assert!(!watch.has_changed().unwrap());
        status_table.set_store(2, StoreState::Joining);
        assert_eq!(watch.borrow_and_update().maps_whole(), 1);
        status_table.set_store(2, StoreState::Whole);
        assert_eq!(watch.borrow().maps_whole(), 2);
    }
}
