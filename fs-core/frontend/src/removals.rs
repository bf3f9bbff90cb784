//! Tracks the filesystems that are being removed and hides their records from reads.
//!
//! Until the removal command is acknowledged, operations on the filesystem wait: the server must not give a
//! reply that a crash could undo.

use crate::View;
use crate::inode::active::Held;
use crate::metadata_read::read;
use crate::owners::peers::Upkeep;
use crate::propose::run_to_completion;
use bytes::Bytes;
use map::{MapError, OrderedMap, Visit};
use namespace::clones::CloneView;
use namespace::queries::removal;
use namespace::snapshots::keys::{is_of_copy, is_preserved};
use namespace::{Action, Reply, keys};
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::{Instant, timeout_at};
use types::{FsError, FsId, Time};

crate::core::service! {
    /// The removal of filesystems.
    pub Removals(Arc<RemovalState>)
}

/// Poll interval while an operation waits for a removal to be decided.
const PAUSE: Duration = Duration::from_millis(5);
/// Pause before retrying a shard that did not reply.
const SILENCE: Duration = Duration::from_millis(100);
/// How long an operation waits for the removal of its filesystem to be decided.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long all recovering sessions together wait for a hidden filesystem. A mount is given up after 10 s.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a listing waits for the counters of an absent owner.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a filesystem's removal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum RemovalProgress {
    /// The outcome of the removal command is not known yet.
    Deciding,
    /// The filesystem has been removed.
    Gone,
    /// It has been removed for clients, but its stripes and some of its snapshots stay for its clones.
    Retired,
    /// A restore is about to hide it. Its files are usable, but clients must hold no new unsynced writes. Needs
    /// [`types::Feature::DrainedRestores`].
    Draining,
}

/// All removals in progress. Bounded by the number of filesystems.
#[derive(Default)]
pub struct RemovalState {
    table: Mutex<BTreeMap<FsId, RemovalProgress>>,
    /// The length of `table`, so that readers need not lock it while it is empty.
    count: AtomicUsize,
    /// When a recovering session first met a filesystem that is still hidden. Locked after `table`.
    recovery_blocked: Mutex<Option<Instant>>,
    /// Held by the task that removes a filesystem.
    pub(crate) removing: AsyncMutex<()>,
    /// Signalled when there is a removed filesystem to reclaim.
    pub(crate) more: Notify,
}

/// A filesystem that is being removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FilesystemRemoval {
    /// The filesystem's ID.
    pub fs: FsId,
    /// Its former name.
    pub name: String,
    /// When it was removed.
    pub since: Time,
    /// Inodes left.
    pub inodes: u64,
    /// Bytes on drives left, with headers, padding and parity.
    pub stored: u64,
}

/// Why a filesystem was not removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RemoveError {
    /// Some of its files are open.
    #[error("{0} of its files are open")]
    Open(usize),
    /// Some of its objects are under retention.
    #[error("objects in it are retained")]
    Retained,
    /// It has a snapshot that is locked.
    #[error("it has a locked snapshot")]
    LockedSnapshot,
    /// Any other error.
    #[error(transparent)]
    Fs(#[from] FsError),
}

impl RemovalState {
    /// Loads the removals that the previous run left unfinished.
    pub(crate) async fn recall(view: &View) -> Result<RemovalState, FsError> {
        let found = read(view, removal::removals).await?;
        let table: BTreeMap<FsId, RemovalProgress> =
            found.into_iter().map(|(fs, _)| (fs, RemovalProgress::Gone)).collect();
        let this = RemovalState { count: table.len().into(), table: table.into(), ..RemovalState::default() };
        this.more.notify_one();
        Ok(this)
    }

    pub(crate) fn set(&self, fs: FsId, going: Option<RemovalProgress>) {
        let mut table = self.table.lock();
        match going {
            Some(going) => table.insert(fs, going),
            None => table.remove(&fs),
        };
        self.count.store(table.len(), Ordering::SeqCst);
        if table.values().all(|state| *state != RemovalProgress::Deciding) {
            *self.recovery_blocked.lock() = None;
        }
    }

    /// Until when a recovering session waits for this filesystem. `None` unless it is hidden.
    fn recovery_deadline(&self, fs: FsId) -> Option<Instant> {
        let table = self.table.lock();
        (table.get(&fs) == Some(&RemovalProgress::Deciding))
            .then(|| *self.recovery_blocked.lock().get_or_insert_with(Instant::now) + RECOVERY_TIMEOUT)
    }

    /// `None` also for a retired filesystem, whose stripes need the same care as any others.
    pub(crate) fn of(&self, fs: FsId) -> Option<RemovalProgress> {
        self.state(fs).filter(|state| *state != RemovalProgress::Retired)
    }

    /// Whether its stripes are dead. A restore or an undecided removal only hides a filesystem.
    pub(crate) fn is_gone(&self, fs: FsId) -> bool {
        self.state(fs) == Some(RemovalProgress::Gone)
    }

    pub(crate) fn is_retired(&self, fs: FsId) -> bool {
        self.state(fs) == Some(RemovalProgress::Retired)
    }

    /// Whether its files can be used now.
    pub(crate) fn has_files(&self, fs: FsId) -> bool {
        self.state(fs).is_none()
    }

    /// Whether a restore may be about to replace its files.
    pub(crate) fn is_draining(&self, fs: FsId) -> bool {
        matches!(self.entry(fs), Some(RemovalProgress::Draining | RemovalProgress::Deciding))
    }

    fn state(&self, fs: FsId) -> Option<RemovalProgress> {
        self.entry(fs).filter(|state| *state != RemovalProgress::Draining)
    }

    fn entry(&self, fs: FsId) -> Option<RemovalProgress> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        self.table.lock().get(&fs).copied()
    }

    pub(crate) fn table(&self) -> BTreeMap<FsId, RemovalProgress> {
        self.table.lock().clone()
    }

    /// The removed filesystems that still have records.
    pub(crate) fn gone(&self) -> Vec<FsId> {
        let table = self.table.lock();
        table.iter().filter(|(_, going)| **going == RemovalProgress::Gone).map(|(fs, _)| *fs).collect()
    }

    /// Wraps `map` so that it hides the filesystems being removed, if there are any. Clones have what they
    /// inherit, even from a hidden filesystem.
    pub(crate) fn hide<'a>(&'a self, map: &'a dyn OrderedMap) -> HidingMap<'a> {
        let any = self.count.load(Ordering::SeqCst) > 0;
        HidingMap { map: CloneView::new(map), removals: any.then_some(self), undecided: Cell::new(false) }
    }

    /// Waits until it is known whether the filesystem exists.
    ///
    /// # Errors
    /// [`FsError::Stale`] if it does not, [`FsError::Delay`] on timeout.
    pub(crate) async fn present(&self, fs: FsId) -> Result<(), FsError> {
        let end = Instant::now() + TIMEOUT;
        loop {
            match self.state(fs) {
                None | Some(RemovalProgress::Draining) => return Ok(()),
                Some(RemovalProgress::Gone | RemovalProgress::Retired) => return Err(FsError::Stale),
                Some(RemovalProgress::Deciding) if Instant::now() > end => return Err(FsError::Delay),
                Some(RemovalProgress::Deciding) => Box::pin(tokio::time::sleep(PAUSE)).await,
            }
        }
    }
}

/// A view of the metadata store in which filesystems being removed have no records.
pub(crate) struct HidingMap<'a> {
    map: CloneView<'a>,
    /// `None` if there is nothing to hide.
    removals: Option<&'a RemovalState>,
    /// The query touched a filesystem whose removal is undecided, so its result is invalid.
    undecided: Cell<bool>,
}

impl HidingMap<'_> {
    pub(crate) fn is_undecided(&self) -> bool {
        self.undecided.get()
    }

    fn hides(&self, key: &[u8]) -> Result<bool, MapError> {
        let Some(removals) = self.removals else { return Ok(false) };
        match keys::parse_fs(key).and_then(|fs| removals.state(fs)) {
            None | Some(RemovalProgress::Draining) => Ok(false),
            Some(RemovalProgress::Retired) => Ok(is_preserved(key) || is_of_copy(key)),
            Some(RemovalProgress::Gone) => Ok(true),
            Some(RemovalProgress::Deciding) => {
                self.undecided.set(true);
                Err(MapError::Away("a filesystem is about to be removed".to_owned()))
            }
        }
    }

    fn walk(
        &self,
        visit: &mut Visit<'_>,
        scan: impl FnOnce(&mut Visit<'_>) -> Result<(), MapError>,
    ) -> Result<(), MapError> {
        if self.removals.is_none() {
            return scan(visit);
        }
        let mut outcome = Ok(());
        scan(&mut |key, value| match self.hides(key) {
            Ok(true) => true,
            Ok(false) => visit(key, value),
            Err(error) => {
                outcome = Err(error);
                false
            }
        })?;
        outcome
    }
}

impl OrderedMap for HidingMap<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        if self.hides(key)? { Ok(None) } else { self.map.get(key) }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(visit, |visit| self.map.scan(from, to, visit))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.walk(visit, |visit| self.map.scan_back(from, to, visit))
    }

    fn get_under(&self, key: &[u8], guard: &[u8]) -> Result<Option<Bytes>, MapError> {
        if self.hides(key)? { Ok(None) } else { self.map.get_under(key, guard) }
    }
}

impl Removals<'_> {
    /// Removes a filesystem. On return, and permanently, its name is free and none of its content is
    /// reachable, even through files opened earlier. Its space is reclaimed in the background.
    ///
    /// # Errors
    /// [`RemoveError::Open`] if it has open files, unless `force`; [`RemoveError::Retained`] if it has
    /// retained objects, unless `retained`; [`FsError::NotFound`]; any error from the shards.
    #[env::boxed]
    pub async fn remove_filesystem(&self, fs: FsId, force: bool, retained: bool) -> Result<(), RemoveError> {
        let this = self.core.clone();
        // Reach a decision even if the caller is cancelled.
        run_to_completion(async move { Ok(this.removals().remove_whole(fs, force, retained).await) }).await?
    }

    async fn remove_whole(self, fs: FsId, force: bool, retained: bool) -> Result<(), RemoveError> {
        let removals = self.state;
        let _one = removals.removing.lock().await;
        if !removals.has_files(fs) {
            return Err(FsError::NotFound.into());
        }
        // While an owner is absent, hiding the filesystem would only hold up its clients.
        self.core.peers().on_all_owners(Upkeep::AwaitReplays).await?;
        let refusal = match self.hide_everywhere(fs).await {
            Ok(open) => (open > 0 && !force).then_some(RemoveError::Open(open)),
            Err(error) => Some(error.into()),
        };
        if let Some(refusal) = refusal {
            self.end_hiding(fs, None).await;
            return Err(refusal);
        }
        if let Err(error) = self.decide_removal(fs, retained).await {
            self.end_hiding(fs, None).await;
            return Err(match error {
                FsError::NotPermitted => RemoveError::Retained,
                FsError::ReadOnly => RemoveError::LockedSnapshot,
                error => RemoveError::Fs(error),
            });
        }
        Ok(())
    }

    /// Removes or retires a filesystem, and starts the background work. The caller holds `removing`.
    pub(crate) async fn decide_removal(self, fs: FsId, retained: bool) -> Result<(), FsError> {
        let progress = self.decide(fs, retained).await?;
        self.end_hiding(fs, Some(progress)).await;
        Ok(())
    }

    /// Makes a filesystem's operations wait at all owners, and returns the number of its open files. Call
    /// [`Self::end_hiding`] also after an error.
    pub(crate) async fn hide_everywhere(self, fs: FsId) -> Result<usize, FsError> {
        debug_assert!(self.core.owners().is_first(), "the others copy its table");
        self.state.set(fs, Some(RemovalProgress::Deciding));
        self.core.peers().await_all_owners().await?;
        let open = self.core.peers().sum_over_owners(Upkeep::CountOpens(fs)).await?;
        Ok(usize::try_from(open).unwrap_or(usize::MAX))
    }

    /// An owner that misses this keeps the filesystem hidden until its next exchange.
    pub(crate) async fn end_hiding(self, fs: FsId, state: Option<RemovalProgress>) {
        self.enter_removal(fs, state);
        self.core.peers().exchange_news().await;
    }

    /// Waits briefly while the filesystem of a reclaim or replay is hidden, and then refuses it for good. A session
    /// recovers one file after another, so a longer wait would cost it its writes in all other filesystems.
    ///
    /// # Errors
    /// [`FsError::Stale`] if a restore replaces the files anyway; otherwise [`FsError::Io`], so that the loss is reported.
    pub(crate) async fn admit_recovery(self, fs: FsId) -> Result<(), FsError> {
        let snapshots = self.core.snapshots().state;
        let Ok(fs) = snapshots.live_of(fs) else { return Ok(()) };
        while let Some(deadline) = self.state.recovery_deadline(fs) {
            if Instant::now() >= deadline {
                let is_replaced = snapshots.catalog(fs).state.restore.is_some_and(|restore| restore.decided);
                return Err(if is_replaced { FsError::Stale } else { FsError::Io });
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Adopts the first owner's table.
    pub(crate) fn import(self, table: &BTreeMap<FsId, RemovalProgress>) {
        let known = self.state.table();
        for fs in known.keys().filter(|fs| !table.contains_key(*fs)) {
            self.enter_removal(*fs, None);
        }
        for (fs, state) in table.iter().filter(|(fs, state)| known.get(*fs) != Some(*state)) {
            self.enter_removal(*fs, Some(*state));
        }
    }

    fn enter_removal(self, fs: FsId, state: Option<RemovalProgress>) {
        self.state.set(fs, state);
        if let Some(progress @ (RemovalProgress::Gone | RemovalProgress::Retired)) = state {
            self.core.snapshots().removed(fs, progress);
            self.state.more.notify_one();
            self.core.quotas().request_review();
            // Its dirty data can no longer be read.
            self.core.inodes.of(fs).iter().for_each(|active: &Held| self.core.write_back().discard(active));
        }
    }

    /// Proposes the removal until its outcome is known.
    async fn decide(self, fs: FsId, retained: bool) -> Result<RemovalProgress, FsError> {
        let mut may_be_done = false;
        loop {
            let action = Action::RemoveFilesystem { id: fs, retained };
            match self.core.peers().propose_across(FsId(0), action).await {
                Ok(Reply::Filesystem(_)) => return Ok(RemovalProgress::Retired),
                Ok(_) => return Ok(RemovalProgress::Gone),
                Err(FsError::NotFound) if !may_be_done => return Err(FsError::NotFound),
                Err(FsError::NotFound) => return Ok(RemovalProgress::Gone),
                Err(error) if error != FsError::Uncertain && !may_be_done => return Err(error),
                Err(error) => {
                    tracing::warn!(fs = fs.0, %error, "outcome of filesystem removal unknown; retrying");
                    may_be_done = true;
                    tokio::time::sleep(SILENCE).await;
                }
            }
        }
    }

    /// Whether a filesystem has files that are retained or on hold.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn has_retained(&self, fs: FsId) -> Result<bool, FsError> {
        // A clone stores no root until that changes.
        let root = self.core.query_stale(|map| {
            namespace::queries::inode::inode(&CloneView::new(map), types::FileId::root(fs))
        });
        Ok(root.await?.guard().stands(self.core.clock.earliest()))
    }

    /// The filesystems being removed, with their remaining inodes and bytes, or zeros if an owner is absent.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn list(&self) -> Result<Vec<FilesystemRemoval>, FsError> {
        let (mut all, end) = (Vec::new(), Instant::now() + COUNT_TIMEOUT);
        for (fs, record) in self.core.query_stale(removal::removals).await? {
            let (inodes, stored) = match self.core.owners().is_alone() {
                true => self.core.left_of(fs).await?,
                false => timeout_at(end, self.core.left_of(fs)).await.unwrap_or(Ok((0, 0)))?,
            };
            all.push(FilesystemRemoval { fs, name: record.name, since: record.since, inodes, stored });
        }
        Ok(all)
    }
}
