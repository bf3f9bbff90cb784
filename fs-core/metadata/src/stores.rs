//! The replicas of a shard's store: a *primary*, which serves commands and reads, and P *followers*, which
//! receive its changes asynchronously (`feed`). A new or outdated replica is copied from the primary first
//! (`fill`).
//!
//! The log is purged only up to an entry that is durable in every replica in service. So any one of them,
//! with the log, restores the shard. A replica that fails, or accepts nothing for [`STALLED`], is out until
//! the shard is reopened. If the primary fails, a follower replaces it before the next command is answered.
//! The node may also *withdraw* the replicas of a drive, which ends the waits for them.

mod copy;
mod feed;
mod fill;
mod open;
mod plan;

pub(crate) use copy::Copy;
pub(crate) use fill::read_part;
pub(crate) use open::{Opened, open};

use crate::MetadataError;
use crate::raft::{Mark, Progress};
use crate::replica_status::{StatusTable, StoreState, StoreStatus, WITHDRAWN};
use drive::map::MapSnapshot;
use env::{Workers, awake};
use feed::{Feed, Work};
use map::{MapError, WriteSet};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long a follower may block the shard.
const STALLED: Duration = Duration::from_secs(5);

/// How long a copy may take to become durable.
const PERSISTED: Duration = Duration::from_secs(120);

fn withdrawn_error() -> MetadataError {
    MetadataError::Stopped(WITHDRAWN.to_owned())
}

/// The state that the applier, the followers and readers share.
pub(crate) struct Shared {
    primary: RwLock<Copy>,
    status_table: Arc<StatusTable>,
    /// A primary that could not be read.
    suspect: Mutex<Option<u128>>,
    suspected: Notify,
    /// The replicas that the node has withdrawn.
    withdrawn: watch::Sender<BTreeSet<u128>>,
    fill_bytes: usize,
    workers: Workers,
}

impl Shared {
    /// The copy that commands are applied to.
    pub(crate) fn primary(&self) -> Copy {
        self.primary.read().clone()
    }

    /// The store as it is now, and whose copy it is read from.
    pub(crate) fn snapshot(&self) -> (MapSnapshot, u128) {
        let primary = self.primary.read();
        (primary.map.snapshot(), primary.incarnation)
    }

    fn progress(&self) -> Result<Progress, MetadataError> {
        let mark = self.primary().map.mark()?;
        mark.map_or_else(|| Ok(Progress::default()), |mark| Mark::decode(&mark).map(|mark| mark.progress))
    }

    /// Reports an unreadable replica, so that it is replaced if it is the primary. Returns whether there is
    /// another.
    pub(crate) fn suspect(&self, incarnation: u128) -> bool {
        *self.suspect.lock() = Some(incarnation);
        self.suspected.notify_one();
        self.primary().incarnation != incarnation || self.status_table.maps_whole() > 1
    }

    /// See [`crate::Shard::withdraw`].
    pub(crate) fn withdraw(&self, incarnations: &BTreeSet<u128>) {
        let stores = self.status_table.watch().borrow().stores.clone();
        let (named, others): (Vec<_>, Vec<_>) =
            stores.into_iter().partition(|store| incarnations.contains(&store.incarnation));
        let has_other =
            others.iter().any(|store| matches!(store.state, StoreState::Primary | StoreState::Whole));
        if named.is_empty() || !has_other {
            return;
        }
        self.withdrawn.send_modify(|all| all.extend(named.iter().map(|store| store.incarnation)));
        if named.iter().any(|store| store.state != StoreState::Out) {
            self.suspected.notify_one();
        }
    }

    /// Waits until a replica is withdrawn that `is_meant` accepts.
    pub(crate) async fn until_withdrawn(&self, is_meant: impl Fn(u128) -> bool) {
        let mut withdrawn = self.withdrawn.subscribe();
        // The sender is part of `self`.
        let _ = withdrawn.wait_for(|all| all.iter().any(|incarnation| is_meant(*incarnation))).await;
    }

    /// Waits until a withdrawn primary is not needed: another replica `is_durable`, or has replaced it.
    async fn until_dispensable(&self, primary: u128, is_durable: bool) {
        self.until_withdrawn(|it| it == primary).await;
        let (mut status, out) =
            (self.status_table.watch(), StoreStatus { incarnation: primary, state: StoreState::Out });
        let _ = status.wait_for(|now| is_durable || now.stores.contains(&out)).await;
    }
}

/// The writer's handle of all store replicas.
pub(crate) struct Stores {
    shared: Arc<Shared>,
    feeds: Mutex<Vec<Feed>>,
    /// Held while syncing and while installing a snapshot, which deletes the store that it replaces.
    pub(crate) exclusive: tokio::sync::Mutex<()>,
}

impl Stores {
    /// Starts the followers of `opened`, `fill_bytes` at once to those that are filled.
    pub(crate) fn start(
        opened: Opened,
        status_table: Arc<StatusTable>,
        fill_bytes: usize,
        workers: Workers,
    ) -> Stores {
        let Opened { primary, progress, followers, filling, out } = opened;
        let status = |copy: &Copy, state| StoreStatus { incarnation: copy.incarnation, state };
        let mut stores = vec![status(&primary, StoreState::Primary)];
        stores.extend(followers.iter().map(|copy| status(copy, StoreState::Whole)));
        stores.extend(filling.iter().map(|copy| status(copy, StoreState::Filling)));
        stores.extend(out.iter().map(|&incarnation| StoreStatus { incarnation, state: StoreState::Out }));
        status_table.set_stores(stores);
        let primary = RwLock::new(primary);
        let (suspect, suspected) = (Mutex::default(), Notify::new());
        let withdrawn = watch::Sender::new(BTreeSet::new());
        let shared =
            Arc::new(Shared { primary, status_table, suspect, suspected, withdrawn, fill_bytes, workers });
        let works = followers.into_iter().map(|copy| (copy, Work::Follow));
        let works = works.chain(filling.into_iter().map(|copy| (copy, Work::Fill(progress.clone()))));
        let mut feeds = Vec::new();
        for (copy, work) in works {
            let incarnation = copy.incarnation;
            match Feed::start(shared.clone(), copy, work) {
                Ok(feed) => feeds.push(feed),
                Err(e) => shared.status_table.store_out(incarnation, &e),
            }
        }
        Stores { shared, feeds: Mutex::new(feeds), exclusive: tokio::sync::Mutex::default() }
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }

    pub(crate) fn primary(&self) -> Copy {
        self.shared.primary()
    }

    /// Switches to the store that a snapshot has brought. Only for a voter with one store replica.
    pub(crate) fn replace(&self, copy: Copy) {
        debug_assert!(self.feeds.lock().is_empty());
        *self.shared.primary.write() = copy;
    }

    /// Hands what the primary has committed to the followers.
    pub(crate) async fn feed(&self, changes: Arc<WriteSet>, progress: &Progress) {
        let feeds = self.feeds.lock().clone();
        if feeds.is_empty() {
            return;
        }
        let size = |(key, change): (&[u8], &map::Change)| key.len() + change.as_ref().map_or(0, |v| v.len());
        let bytes = changes.iter().map(size).sum();
        for feed in feeds {
            if let Err(e) = feed.apply(changes.clone(), bytes, progress.clone()).await {
                self.drop_follower(feed.incarnation, &e);
            }
        }
    }

    /// Gives a follower up, unless it leads by now.
    fn drop_follower(&self, incarnation: u128, why: &MetadataError) {
        self.feeds.lock().retain(|feed| feed.incarnation != incarnation);
        if self.primary().incarnation != incarnation {
            self.shared.status_table.store_out(incarnation, why);
        }
    }

    /// A snapshot of the follower that [`Self::promote`] would choose, with everything that was committed.
    pub(crate) async fn follower_snapshot(&self) -> Option<MapSnapshot> {
        let feeds = self.feeds.lock().clone();
        let status = &self.shared.status_table;
        let next =
            feeds.iter().find(|feed| status.store_state(feed.incarnation) == Some(StoreState::Whole))?;
        next.snapshot().await.ok()
    }

    /// Puts a follower in the place of the primary, which failed with `why`. It has everything that was
    /// committed.
    ///
    /// # Errors
    /// `why`: there is none.
    pub(crate) async fn promote(&self, why: MetadataError) -> Result<(), MetadataError> {
        let failed = self.primary().incarnation;
        loop {
            let next = {
                let mut feeds = self.feeds.lock();
                let whole = |feed: &Feed| {
                    self.shared.status_table.store_state(feed.incarnation) == Some(StoreState::Whole)
                };
                feeds.iter().position(whole).map(|at| feeds.remove(at))
            };
            let Some(feed) = next else { return Err(why) };
            let incarnation = feed.incarnation;
            match feed.hand_over().await {
                Ok(copy) => {
                    *self.shared.primary.write() = copy;
                    self.shared.status_table.set_store(incarnation, StoreState::Primary);
                    self.shared.status_table.store_out(failed, &why);
                    return Ok(());
                }
                Err(e) => self.shared.status_table.store_out(incarnation, &e),
            }
        }
    }

    /// Waits until a primary cannot be read or is withdrawn; its incarnation. Drops withdrawn followers meanwhile.
    pub(crate) async fn suspected(&self) -> u128 {
        loop {
            self.shared.suspected.notified().await;
            let (withdrawn, primary) = (self.shared.withdrawn.borrow().clone(), self.primary().incarnation);
            let followers: Vec<u128> = self.feeds.lock().iter().map(|feed| feed.incarnation).collect();
            for follower in followers.into_iter().filter(|follower| withdrawn.contains(follower)) {
                self.drop_follower(follower, &withdrawn_error());
            }
            if withdrawn.contains(&primary) {
                return primary;
            }
            let suspect = self.shared.suspect.lock().take();
            if let Some(incarnation) = suspect {
                return incarnation;
            }
        }
    }

    /// Syncs all replicas in service, and drops followers that fail. Returns whether all earlier commits are
    /// durable in every remaining replica. A replica that waits for space stays in service, and makes that false.
    ///
    /// # Errors
    /// [`MetadataError`]: it is durable in none.
    pub(crate) async fn persist(&self) -> Result<bool, MetadataError> {
        let takes_part = |feed: &Feed| {
            let state = self.shared.status_table.store_state(feed.incarnation);
            matches!(state, Some(StoreState::Whole | StoreState::Joining))
        };
        let feeds: Vec<Feed> = self.feeds.lock().iter().filter(|feed| takes_part(feed)).cloned().collect();
        let required: Vec<u128> = feeds.iter().map(|feed| feed.incarnation).collect();
        let mut asked = Vec::new();
        for feed in feeds {
            match feed.persist().await {
                Ok(answer) => asked.push((feed.incarnation, answer)),
                Err(e) => self.drop_follower(feed.incarnation, &e),
            }
        }
        let deadline = awake::now() + PERSISTED;
        let primary = self.primary();
        let own = primary.clone();
        let late = || MetadataError::Stopped(format!("not durable after {} s", PERSISTED.as_secs()));
        let own = self.shared.workers.blocking(move || own.map.persist());
        let (mut durable, mut is_postponed) = (BTreeSet::new(), false);
        for (incarnation, answer) in asked {
            let gone = |_| Err(MetadataError::Stopped("its worker has ended".to_owned()));
            let answer = tokio::select! {
                biased;
                answer = awake::timeout_at(deadline, answer) => {
                    answer.map_or_else(|_| Err(late()), |answer| answer.unwrap_or_else(gone))
                }
                () = self.shared.until_withdrawn(move |it| it == incarnation) => Err(withdrawn_error()),
            };
            match answer {
                Ok(()) => drop(durable.insert(incarnation)),
                Err(MetadataError::Map(MapError::Away(_))) => is_postponed = true,
                Err(e) => self.drop_follower(incarnation, &e),
            }
        }
        let own: Result<(), MetadataError> = tokio::select! {
            biased;
            own = awake::timeout_at(deadline, own) => match own {
                Ok(ended) => ended.map_err(|e| MetadataError::Stopped(e.to_string())).and_then(|p| Ok(p?)),
                Err(_) => Err(late()),
            },
            () = self.shared.until_dispensable(primary.incarnation, !durable.is_empty()) => Err(withdrawn_error()),
        };
        match own {
            Ok(()) => drop(durable.insert(primary.incarnation)),
            Err(MetadataError::Map(MapError::Away(_))) => is_postponed = true,
            Err(e)
                if durable.is_empty()
                    && !is_postponed
                    && self.primary().incarnation == primary.incarnation =>
            {
                return Err(e);
            }
            Err(e) => {
                tracing::error!(error = %e, "cannot sync the primary metadata store replica");
                self.shared.suspect(primary.incarnation);
            }
        }
        if is_postponed {
            return Ok(false);
        }
        debug_assert!(
            required.iter().all(|id| durable.contains(id)
                || self.shared.status_table.store_state(*id) != Some(StoreState::Whole)),
            "the log would be purged beyond a follower's durable index"
        );
        // Not so when another one has taken the primary's place meanwhile.
        Ok(durable.contains(&self.primary().incarnation))
    }

    /// Lets all followers go, and waits until they are gone.
    pub(crate) async fn end(&self) {
        let feeds = std::mem::take(&mut *self.feeds.lock());
        for feed in feeds {
            let incarnation = feed.incarnation;
            tokio::select! {
                biased;
                () = feed.end() => {}
                () = self.shared.until_withdrawn(move |it| it == incarnation) => {}
            }
        }
    }
}
