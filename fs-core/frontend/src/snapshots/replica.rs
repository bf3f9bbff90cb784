//! The life cycle of a replica, at the first owner: making one, beginning and finishing transfers, and promotion.
//!
//! Every step reads the stored role and makes one transition from it, so each can be repeated after any failure. The
//! caller recalls the clients' caches.

use super::shape::ShapeCheck;
use super::{SnapshotInfo, Snapshots};
use crate::metadata_read::read;
use bytes::Bytes;
use map::OrderedMap;
use namespace::Action;
use namespace::clones::CloneView;
use namespace::id_floor::NUMBER_GAP;
use namespace::queries::Answer;
use namespace::records::{Body, Record};
use namespace::replica::{self, Mark, ReplicaAction, Replication, Role, Transition};
use namespace::snapshots::records::Numbers;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{FileId, FsError, FsId};

/// How long an offer waits for the live keys to be rewound. The background task completes that.
const REWIND_WAIT: Duration = Duration::from_secs(10);
/// Transitions that a promotion makes before it gives way to a sender that keeps beginning transfers.
const PROMOTION_STEPS: usize = 16;

/// What a replica has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// The snapshot that clients see, unless it has no name.
    pub shown: Option<SnapshotInfo>,
    /// The snapshot that has partly arrived.
    pub incoming: Option<Mark>,
}

/// A snapshot that a source wants to send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The snapshot.
    pub snapshot: Mark,
    /// The source's older snapshots, oldest first.
    pub bases: Vec<Mark>,
    /// The key of the cookies in its directories. A base with another one is of an unrelated tree.
    pub hash_key: [u8; 16],
    /// See [`Replication::floor`].
    pub floor: u64,
}

/// The answer to an [`Offer`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acceptance {
    /// The replica shows that snapshot already.
    Shown,
    /// It is being rewound or checked: offer again.
    Later,
    /// The transfer is open.
    Open {
        /// For all further messages.
        epoch: u64,
        /// The snapshot that the changes must refer to.
        base: Option<Mark>,
        /// The stored position of each lane.
        positions: Vec<Bytes>,
    },
}

impl SnapshotInfo {
    /// What identifies it in another cluster.
    #[must_use]
    pub fn mark(&self) -> Mark {
        Mark { name: self.name.clone(), created: self.created }
    }
}

/// The highest snapshot number that is too old for a base.
fn last_unfit_base(map: &dyn OrderedMap, fs: FsId) -> Answer<u32> {
    let last = match map.get(&namespace::snapshots::keys::numbers())? {
        Some(value) => Numbers::decode(&value)?.last,
        None => 0,
    };
    Ok(last.saturating_sub(NUMBER_GAP).max(namespace::repair::base_floor(map, fs)?))
}

impl Snapshots<'_> {
    /// The lowest ID of a snapshot that may be the base of an increment. It is above all IDs from before the last
    /// recovery, which can bring back a deleted snapshot whose copies some shards have swept, and from before the last
    /// repair of the filesystem's tree.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn oldest_base(&self, fs: FsId) -> Result<FsId, FsError> {
        let last =
            self.core.unlocked(|| self.core.query_with_removed(|map| last_unfit_base(map, fs))).await?;
        Ok(FsId::snapshot(last + 1))
    }

    async fn replication(self, fs: FsId) -> Result<Replication, FsError> {
        Ok(self.reload_own_catalog(fs).await?.state.replication)
    }

    #[env::boxed]
    async fn transition(&self, fs: FsId, epoch: u64, transition: Transition) -> Result<(), FsError> {
        let action = ReplicaAction::Transition(transition);
        self.change_catalog_by(fs, Action::Replica { epoch, action }).await.map(drop)
    }

    /// `None` if the filesystem is writable.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn replica_state(&self, fs: FsId) -> Result<Option<ReplicaState>, FsError> {
        let catalog = self.reload_own_catalog(fs).await?;
        let now = catalog.state.replication;
        if now.role == Role::Writable {
            return Ok(None);
        }
        let shown = catalog.existing().find(|(number, _)| *number == now.shown).map(SnapshotInfo::of);
        Ok(Some(ReplicaState { shown, incoming: self.incoming(fs).await? }))
    }

    async fn incoming(self, fs: FsId) -> Result<Option<Mark>, FsError> {
        self.core.unlocked(|| self.core.query_with_removed(|map| replica::incoming(map, fs))).await
    }

    /// Makes a filesystem a replica that shows a new snapshot, with all writes that any owner has acknowledged. Without
    /// a name, that snapshot goes after the first transfer. Does nothing to a replica.
    ///
    /// # Errors
    /// Those of [`Self::create_snapshot`]. The filesystem may be read-only all the same: repeat this, or promote it.
    #[env::boxed]
    pub async fn make_replica(&self, fs: FsId, name: Option<&str>) -> Result<(), FsError> {
        let now = self.replication(fs).await?;
        if now.role == Role::Writable {
            if !name.is_none_or(namespace::snapshots::is_name) {
                return Err(FsError::Invalid);
            }
            if self.list(fs).snapshots.iter().any(|it| it.name.eq_ignore_ascii_case(name.unwrap_or_default()))
            {
                return Err(FsError::Exists);
            }
            self.core.quotas().check_snapshot_space(fs).await?;
            self.transition(fs, now.epoch, Transition::Close).await?;
        }
        // From here on no owner buffers a write.
        let now = self.reload_catalog(fs).await?.state.replication;
        match now.role {
            Role::Writable => Err(FsError::Busy),
            Role::Closing => {
                self.flush_filesystem(fs).await?;
                self.transition(fs, now.epoch, Transition::Show { name: name.map(str::to_owned) }).await
            }
            _ => Ok(()),
        }
    }

    /// Makes a replica writable, with the content that it shows. Does nothing to another filesystem.
    ///
    /// # Errors
    /// [`FsError::Busy`] if a sender keeps beginning transfers; any error from the shards.
    #[env::boxed]
    pub async fn promote_replica(&self, fs: FsId) -> Result<(), FsError> {
        for _ in 0..PROMOTION_STEPS {
            let now = self.replication(fs).await?;
            let step = match now.role {
                Role::Writable => return self.core.peers().await_all_owners().await,
                Role::Rewinding if self.incoming(fs).await?.is_none() => self.rewind(fs, now).await,
                Role::Rewinding | Role::Receiving => {
                    self.transition(fs, now.epoch, Transition::Abandon).await
                }
                Role::Closing | Role::Idle => {
                    let (view, mut highest) = (self.core.view_of_all().await?, 0);
                    for slot in self.used_slots(&view).await? {
                        highest =
                            read(&view, |map| replica::last_sequence(map, fs, slot)).await?.max(highest);
                        view.forget();
                    }
                    self.transition(fs, now.epoch, Transition::Promote { highest }).await
                }
            };
            if step != Err(FsError::Busy) {
                step?;
            }
        }
        Err(FsError::Busy)
    }

    /// Gives up a replica's transfer, and takes a snapshot `name` of the content that the replica shows.
    ///
    /// # Errors
    /// [`FsError::Busy`] if a sender begins another transfer; those of [`Self::create_snapshot`].
    #[env::boxed]
    pub async fn keep_shown(&self, fs: FsId, name: &str) -> Result<(), FsError> {
        for _ in 0..PROMOTION_STEPS {
            let now = self.replication(fs).await?;
            if !now.is_staging() {
                return self.create_snapshot(fs, name, None, None).await.map(drop);
            }
            match self.incoming(fs).await? {
                Some(_) => self.transition(fs, now.epoch, Transition::Abandon).await?,
                None => self.rewind(fs, now).await?,
            }
        }
        Err(FsError::Busy)
    }

    /// Brings the live keys back to the base, unseen by clients. Several tasks may do this at once.
    #[env::boxed]
    pub(super) async fn rewind(&self, fs: FsId, now: Replication) -> Result<(), FsError> {
        let Replication { epoch, base, .. } = now;
        let rewound = async {
            let slots = match base {
                0 => self.snapshot_slots().await?,
                _ => self.slots_with_copies(fs, base..u32::MAX).await?,
            };
            for slot in slots {
                let has_files = |map: &dyn OrderedMap| replica::has_files(&CloneView::new(map), fs, slot);
                if base != 0 || self.core.unlocked(|| self.core.query_with_removed(has_files)).await? {
                    let step = |from| Action::Replica { epoch, action: ReplicaAction::Rewind { slot, from } };
                    self.in_steps(fs, false, step).await?;
                }
            }
            self.transition(fs, epoch, Transition::Rewound).await
        };
        match rewound.await {
            // Another task has ended this epoch.
            Err(FsError::Busy) => Ok(()),
            result => result,
        }
    }

    async fn hash_key(self, snapshot: FsId) -> Result<[u8; 16], FsError> {
        match self.core.inode(FileId::root(snapshot)).await?.body {
            Body::Directory(body) => Ok(body.hash_key),
            _ => Err(FsError::Io),
        }
    }

    /// Describes a snapshot of this cluster for a replica.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn offer(&self, fs: FsId, snapshot: &SnapshotInfo) -> Result<Offer, FsError> {
        let oldest = self.oldest_base(fs).await?;
        let bases = self
            .list(fs)
            .snapshots
            .iter()
            .filter(|it| (oldest..snapshot.id).contains(&it.id) && !self.is_damaged(it.id))
            .map(SnapshotInfo::mark)
            .collect();
        let floor = self.state.catalog(fs).state.replication.floor;
        Ok(Offer { snapshot: snapshot.mark(), bases, hash_key: self.hash_key(snapshot.id).await?, floor })
    }

    /// Begins or resumes the transfer of a snapshot. `key` is random, and secret.
    ///
    /// # Errors
    /// [`FsError::Exists`] if the replica has a snapshot of that name and does not show it; [`FsError::Busy`] if the
    /// filesystem is no replica, or another request has come between; those of [`Self::create_snapshot`].
    #[env::boxed]
    pub async fn accept(&self, fs: FsId, offer: Offer, key: [u8; 16]) -> Result<Acceptance, FsError> {
        if self.state.inbound.is_checking(fs) {
            return Ok(Acceptance::Later);
        }
        let (mut now, own) = (self.replication(fs).await?, self.list(fs).snapshots);
        let find = |mark: &Mark| own.iter().find(|it| it.created == mark.created && it.name == mark.name);
        if find(&offer.snapshot).is_some_and(|it| it.id == FsId::snapshot(now.shown)) {
            return Ok(Acceptance::Shown);
        }
        let oldest = self.oldest_base(fs).await?;
        let intact = |mark: &Mark| find(mark).filter(|it| it.id >= oldest && !self.is_damaged(it.id));
        let mut common = offer.bases.iter().rev().take(namespace::snapshots::SNAPSHOTS_MAX).find_map(intact);
        if let Some(found) = common
            && self.hash_key(found.id).await? != offer.hash_key
        {
            common = None;
        }
        let base = common.and_then(|it| it.id.snapshot_number()).unwrap_or(0);
        if now.base != base || self.incoming(fs).await?.as_ref() != Some(&offer.snapshot) {
            self.core.quotas().check_snapshot_space(fs).await?;
            let begin = Transition::Begin { incoming: offer.snapshot.clone(), base, key, floor: offer.floor };
            self.transition(fs, now.epoch, begin).await?;
            now = self.replication(fs).await?;
        }
        if now.role == Role::Rewinding {
            tokio::time::timeout(REWIND_WAIT, self.rewind(fs, now)).await.unwrap_or(Ok(()))?;
            now = self.replication(fs).await?;
        }
        if now.role == Role::Rewinding {
            return Ok(Acceptance::Later);
        }
        if now.base != base || self.incoming(fs).await?.as_ref() != Some(&offer.snapshot) {
            return Err(FsError::Busy);
        }
        // Of concurrent offers, only one gets each epoch.
        self.transition(fs, now.epoch, Transition::Resume).await?;
        self.state.inbound.note_offer(fs, now.epoch + 1);
        let positions =
            self.core.unlocked(|| self.core.query_with_removed(|map| replica::positions(map, fs))).await?;
        Ok(Acceptance::Open { epoch: now.epoch + 1, base: common.map(SnapshotInfo::mark), positions })
    }

    /// Takes the incoming snapshot, and shows it.
    ///
    /// # Errors
    /// [`FsError::Invalid`] if what has arrived is no tree, which ends the transfer; [`FsError::Busy`] if the epoch has
    /// ended; any error from the shards.
    #[env::boxed]
    pub async fn finish_transfer(
        &self,
        fs: FsId,
        epoch: u64,
        locked_until: Option<i64>,
        schedule: Option<String>,
    ) -> Result<(), FsError> {
        let finish = Transition::Finish { locked_until: locked_until.unwrap_or(0), schedule };
        // No delivery belongs to the next epoch.
        self.transition(fs, epoch, Transition::Resume).await?;
        let (epoch, _check) = (epoch + 1, self.state.inbound.begin_check(fs));
        let mut finished = ShapeCheck(*self).run(fs).await;
        if finished.is_ok() {
            finished = self.transition(fs, epoch, finish).await;
        }
        if finished == Err(FsError::Invalid) {
            self.transition(fs, epoch, Transition::Abandon).await?;
        }
        if finished.is_ok() {
            self.state.inbound.remove(fs);
        }
        finished
    }

    /// Runs at every owner when it learns that a filesystem shows another snapshot, or has been promoted.
    pub(super) fn note_switch(self, fs: FsId, is_promoted: bool) {
        self.core.recycle_bins().invalidate(fs);
        if is_promoted {
            // The snapshot may have orphans and unfinished truncations.
            self.core.maintenance().needs_scan.store(true, Ordering::Relaxed);
        } else {
            self.state.edit(fs, |known| known.awaits_recall = true);
            self.core.watches().overflow(fs);
            // A file that was unlinked here may come back with a name.
            self.core.inodes.of(fs).iter().for_each(|active| active.state.lock().orphan = false);
        }
    }
}
