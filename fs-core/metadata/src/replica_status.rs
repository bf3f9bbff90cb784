//! Which copies of a shard's log and map take part, as of now.

use tokio::sync::watch;
use types::ShardId;

/// A home of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogStatus {
    /// Of [`crate::LogReplica`].
    pub incarnation: u128,
    /// It has everything that was acknowledged, and gets what is to come.
    pub takes_part: bool,
}

/// What a copy of the map is to the shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreState {
    /// Commands are applied to it, reads come from it.
    Primary,
    /// It follows the primary, and the log is purged only behind it.
    Whole,
    /// Whole but for its last step; the log waits for it already.
    Joining,
    /// It is filled from the primary, and would be worth nothing if that were lost now.
    Filling,
    /// It failed, or lagged for good: until the shard is opened again it gets nothing more.
    Out,
}

/// A copy of the map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreStatus {
    /// Of [`crate::StoreReplica`].
    pub incarnation: u128,
    /// What it is.
    pub state: StoreState,
}

/// The copies that the shard was opened with.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaStatus {
    /// Of the log.
    pub log_replicas: Vec<LogStatus>,
    /// Of the map.
    pub stores: Vec<StoreStatus>,
}

impl ReplicaStatus {
    /// Homes that take part.
    #[must_use]
    pub fn homes_in(&self) -> usize {
        self.log_replicas.iter().filter(|log| log.takes_part).count()
    }

    /// Copies of the map from which, with the log, the shard can be opened.
    #[must_use]
    pub fn maps_whole(&self) -> usize {
        self.stores
            .iter()
            .filter(|store| matches!(store.state, StoreState::Primary | StoreState::Whole))
            .count()
    }
}

/// Kept by those who find out.
pub(crate) struct StatusTable {
    shard: ShardId,
    now: watch::Sender<ReplicaStatus>,
}

impl StatusTable {
    pub(crate) fn new(shard: ShardId) -> StatusTable {
        StatusTable { shard, now: watch::Sender::new(ReplicaStatus::default()) }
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

    /// A home is out, until the shard is opened again.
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

    /// What a copy of the map is.
    pub(crate) fn store_state(&self, incarnation: u128) -> Option<StoreState> {
        let now = self.now.borrow();
        now.stores.iter().find(|store| store.incarnation == incarnation).map(|store| store.state)
    }

    /// A copy of the map has become something else. One that is out stays out.
    pub(crate) fn set_store(&self, incarnation: u128, state: StoreState) {
        self.now.send_if_modified(|now| {
            let store = now.stores.iter_mut().find(|store| store.incarnation == incarnation);
            store.filter(|store| store.state != StoreState::Out).is_some_and(|store| {
                let before = std::mem::replace(&mut store.state, state);
                before != state
            })
        });
    }

    /// A copy of the map is out, if it is not out already.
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
