//! Restoring a filesystem to a snapshot.
//!
//! First the filesystem is drained of the writes that clients could send or replay later. Then it is hidden from clients,
//! frozen in the shards and checked for objects under retention, and the restore is decided.
//!
//! A crash before the decision abandons it, and after the decision the next run completes it. While the
//! filesystem is hidden, clients get [`FsError::Delay`], and never see a state in between.

use super::SnapshotInfo;
use super::Snapshots;
use crate::owners::peers::Upkeep;
use crate::propose::run_to_completion;
use crate::removals::RemovalProgress;
use bytes::Bytes;
use map::OrderedMap;
use namespace::Action;
use namespace::keys::{self, kind};
use namespace::queries::Answer;
use namespace::records::{Inode, Record};
use namespace::snapshots::SnapshotAction;
use namespace::snapshots::queries::changed_keys;
use namespace::snapshots::records::Restore;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{Feature, FsError, FsId, Name, Time};
use vfs::BoxFuture;

/// Changed keys checked in one step.
const KEYS: usize = 256;
/// How long the filesystem stays frozen at least, so that commands prepared before are refused.
const SETTLE: Duration = Duration::from_secs(1);

type Recall = BoxFuture<'static, Result<(), FsError>>;

/// Why a snapshot was not restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    /// Some files are open.
    #[error("{0} files are open")]
    Open(usize),
    /// An object under retention or legal hold has changed since the snapshot, or is not in it.
    #[error("it would remove or change an object under retention")]
    Retained,
    /// Any other error. If the restore was decided, it is completed in the background.
    #[error(transparent)]
    Fs(#[from] FsError),
}

/// Whether a live key is the inode of a retained file, or the lock of a directory that is an S3 object. Such a
/// directory has a guard instead of a retention. So has a bucket, but it has no object record (`docs/formats/s3.md`).
fn is_locked(map: &dyn OrderedMap, key: &[u8], now: Time) -> Answer<bool> {
    let (Some((_, kind::INODE | kind::SYSTEM)), Some(file)) = (keys::parse_kind(key), keys::parse_inode(key))
    else {
        return Ok(false);
    };
    let attribute = |name: &'static str| {
        Name::new(name.as_bytes()).map(|name| keys::system(file, &name)).unwrap_or_default()
    };
    let is_inode = keys::inode(file) == key;
    if !is_inode && (attribute("s3.lock") != key || map.get(&attribute("s3.object"))?.is_none()) {
        return Ok(false);
    }
    let Some(value) = map.get(&keys::inode(file))? else { return Ok(false) };
    let inode = Inode::decode(&value)?;
    Ok(if is_inode {
        inode.retention().holds(now)
    } else {
        inode.guard().itself && inode.guard().stands(now)
    })
}

impl Snapshots<'_> {
    /// Makes the live files equal to a snapshot. All snapshots stay, including newer ones. For clients' caches,
    /// see the server's `restore_snapshot`.
    ///
    /// # Errors
    /// [`RestoreError::Open`] unless `force`; [`RestoreError::Retained`]; any error from the shards.
    #[env::boxed]
    pub async fn restore_snapshot(
        &self,
        fs: FsId,
        name: &str,
        force: bool,
    ) -> Result<SnapshotInfo, RestoreError> {
        self.restore_snapshot_after(fs, name, force, Box::pin(async { Ok(()) })).await
    }

    /// Like [`Self::restore_snapshot`]. With [`Feature::DrainedRestores`], it first runs `recall`, which must leave no client
    /// with an unsynced write. All owners and their successors report [`Self::is_draining`] from before `recall` begins.
    ///
    /// # Errors
    /// Also those of `recall`.
    #[env::boxed]
    pub async fn restore_snapshot_after(
        &self,
        fs: FsId,
        name: &str,
        force: bool,
        recall: Recall,
    ) -> Result<SnapshotInfo, RestoreError> {
        let (number, info) = self.snapshot(fs, name)?;
        self.writable(fs)?;
        let this = self.core.clone();
        let restoring = run_to_completion(async move {
            let _alone = this.removals().state.removing.lock().await;
            if !this.removals().has_files(fs) {
                return Err(FsError::Busy);
            }
            // While an owner is absent, hiding the filesystem would only hold up its clients.
            this.peers().on_all_owners(Upkeep::AwaitReplays).await?;
            if let Err(refusal) = this.snapshots().drain_clients(fs, force, recall).await {
                return Ok(Err(refusal));
            }
            this.snapshots().hide_for_restore(fs);
            let decided = this.snapshots().decide_restore(fs, number, force).await;
            let settled = this.snapshots().settle_restore(fs).await;
            this.snapshots().more.notify_one();
            Ok(decided.and(settled.map_err(RestoreError::Fs)))
        });
        restoring.await?.map(|()| info)
    }

    /// Whether a restore is near, so that clients must neither buffer nor retain new writes to the filesystem.
    #[must_use]
    pub fn is_draining(self, fs: FsId) -> bool {
        self.core.removals().is_draining(fs)
    }

    /// After a success, the filesystem stays draining until it is hidden.
    async fn drain_clients(self, fs: FsId, force: bool, recall: Recall) -> Result<(), RestoreError> {
        if !self.core.supports(Feature::DrainedRestores) {
            return Ok(());
        }
        // The recall costs a silent mount its buffered writes, so a restore that its opens refuse must not get that far.
        if !force && let open @ 1.. = self.core.peers().sum_over_owners(Upkeep::CountOpens(fs)).await? {
            return Err(RestoreError::Open(usize::try_from(open).unwrap_or(usize::MAX)));
        }
        self.core.removals().set(fs, Some(RemovalProgress::Draining));
        let mut drained = self.core.peers().await_all_owners().await;
        if drained.is_ok() {
            drained = recall.await;
        }
        if drained.is_err() {
            self.core.removals().end_hiding(fs, None).await;
        }
        drained.map_err(RestoreError::Fs)
    }

    /// Makes all operations on the live files wait, as they do while the removal of a filesystem is undecided.
    pub(super) fn hide_for_restore(self, fs: FsId) {
        self.state.edit(fs, |known| known.hidden = true);
        self.core.removals().set(fs, Some(RemovalProgress::Deciding));
    }

    async fn decide_restore(self, fs: FsId, number: u32, force: bool) -> Result<(), RestoreError> {
        let open = self.core.removals().hide_everywhere(fs).await?;
        if open > 0 && !force {
            return Err(RestoreError::Open(open));
        }
        self.change_catalog(fs, SnapshotAction::Freeze { number }).await?;
        tokio::time::sleep(SETTLE).await;
        if self.has_retained_changes(fs, number).await? {
            return Err(RestoreError::Retained);
        }
        self.change_catalog(fs, SnapshotAction::Decide { number }).await?;
        Ok(())
    }

    /// Whether a file under retention has changed since the snapshot. Renaming it or retaining it is a change,
    /// and the directories above it cannot be moved.
    async fn has_retained_changes(self, fs: FsId, number: u32) -> Result<bool, FsError> {
        let now = self.core.clock.earliest();
        for slot in self.slots_with_copies(fs, number..u32::MAX).await? {
            let mut position = Some(Bytes::new());
            while let Some(from) = position {
                let step = |map: &dyn OrderedMap| {
                    let found = changed_keys(map, (fs, slot), number..u32::MAX, &from, KEYS)?;
                    let mut is_retained = false;
                    for changed in found.iter().filter(|it| keys::parse_fs(&it.key) == Some(fs)) {
                        is_retained |= is_locked(map, &changed.key, now)?;
                    }
                    Ok((is_retained, found.get(KEYS - 1).map(|last| last.next())))
                };
                let (is_retained, next) = self.core.unlocked(|| self.core.query_with_removed(step)).await?;
                if is_retained {
                    return Ok(true);
                }
                position = next;
            }
        }
        Ok(false)
    }

    /// Completes a decided restore or abandons an undecided one, then shows the filesystem again. The caller
    /// holds the lock of removals, so no restore is being decided.
    pub(super) async fn settle_restore(self, fs: FsId) -> Result<(), FsError> {
        if let Some(Restore { number, decided }) = self.reload_own_catalog(fs).await?.state.restore {
            self.hide_for_restore(fs);
            if decided {
                self.core.peers().await_all_owners().await?;
                self.core.peers().on_all_owners(Upkeep::DropCachedFiles(fs)).await?;
                for slot in self.slots_with_copies(fs, number..u32::MAX).await? {
                    self.in_steps(fs, false, |from| {
                        Action::Snapshot(SnapshotAction::Restore { slot, number, from })
                    })
                    .await?;
                }
                tracing::info!(fs = fs.0, number, "snapshot restored");
            }
            self.change_catalog(fs, SnapshotAction::Thaw { number, complete: decided }).await?;
        }
        if self.state.edit(fs, |known| std::mem::take(&mut known.hidden)) {
            self.core.removals().end_hiding(fs, None).await;
            // The snapshot may have had orphans and unfinished truncations.
            self.core.maintenance().needs_scan.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The filesystems whose restore has ended, and whose clients' caches this owner has not recalled since.
    #[must_use]
    pub fn awaiting_recall(self) -> Vec<FsId> {
        let table = self.state.table.read();
        let restored = table.filesystems.iter().filter(|(_, known)| known.awaits_recall);
        restored.map(|(fs, _)| *fs).filter(|fs| self.core.removals().has_files(*fs)).collect()
    }

    /// Records that this owner has recalled all that its clients cache of a filesystem.
    pub fn note_recall(self, fs: FsId) {
        self.state.table.write().filesystems.entry(fs).and_modify(|known| known.awaits_recall = false);
    }

    /// Discards dirty data, which the restore replaces, and forgets which inodes have lost their names.
    pub(crate) async fn drop_cached_files(self, fs: FsId) {
        // A deposed first owner may ask after its successor has completed the restore.
        let is_restoring = || self.state.catalog(fs).state.restore.is_some_and(|restore| restore.decided);
        self.state.edit(fs, |known| known.awaits_recall = true);
        self.core.recycle_bins().invalidate(fs);
        for active in self.core.inodes.of(fs) {
            // A write-back in progress fails while the filesystem is frozen, and must not outlast that.
            let _one = active.flushing.lock().await;
            if !is_restoring() || self.core.removals().has_files(fs) {
                return;
            }
            self.core.write_back().discard(&active);
            active.state.lock().orphan = false;
        }
    }
}
