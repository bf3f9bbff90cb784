//! Snapshots and clients' caches: buffered writes are fetched before a snapshot, and caches are invalidated
//! after a deletion or a restore.

use super::all_owners::Recall;
use super::{Coherent, NOBODY, page_caches};
use frontend::run_to_completion;
use frontend::{DiffWindow, PathChange, RestoreError, SnapshotInfo};
use futures_util::future::{TryFutureExt, join_all};
use locking::Need;
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::{ByteRange, Cred, FsError, FsId, Leased, Name, SNAPSHOTS_NAME};
use vfs::Ctx;
use vfs::Overwrite;

/// How often schedules are checked.
const SCHEDULE_PERIOD: Duration = Duration::from_secs(5);

/// Whether a new snapshot or bin changes this. That invalidates nothing, so no lease is granted on it.
pub(super) fn changes_unannounced(what: Leased) -> bool {
    let is_missing = |dir| {
        [SNAPSHOTS_NAME, frontend::RECYCLE_BIN_NAME]
            .into_iter()
            .any(|name| Name::new(name).is_ok_and(|name| what == Leased::missing(dir, &name)))
    };
    what.file().fs.listed().is_some() || matches!(what, Leased::Missing(dir, _) if is_missing(dir))
}

pub(super) fn nobody() -> Ctx {
    Ctx { client: NOBODY, ..Ctx::new(Cred::root()) }
}

/// Whether a restore is near. Writes are then made durable at once, and no delegation is granted.
pub(super) fn is_draining(this: &Coherent, fs: FsId) -> bool {
    this.frontend.as_ref().is_some_and(|frontend| frontend.snapshots().is_draining(fs))
}

/// Returns when no mount or head session can send or replay an acknowledged write to a filesystem that is draining.
/// One that does not answer is fenced.
pub(super) async fn recall_unsynced(this: &Coherent, fs: FsId) -> Result<(), FsError> {
    let ctx = nobody();
    this.all_are_back(&ctx).await?;
    let mut files = this.delegating.files_in(fs);
    files.retain(|file| this.delegating.is_buffered(NOBODY, *file));
    let buffered: Vec<_> = files.into_iter().map(|file| (file, Need::Change)).collect();
    this.delegating.clear(&ctx, &buffered).await?;
    discard_retained(this, fs).await
}

async fn discard_retained(this: &Coherent, fs: FsId) -> Result<(), FsError> {
    let ctx = nobody();
    for file in this.unsynced.files_in(fs) {
        this.replace(&ctx, &[(file, Need::Change)], Overwrite::Of(ByteRange::ALL)).await?;
    }
    Ok(())
}

impl Coherent {
    /// Has all clients send the writes that they have buffered under a delegation. A mount that does not answer keeps
    /// its writes, and the result is then false.
    ///
    /// # Errors
    /// An owner is absent.
    #[env::boxed]
    pub async fn fetch_buffered(&self, fs: FsId) -> Result<bool, FsError> {
        match self.recall_at_all_owners(Recall::BufferedWrites(fs)).await {
            Err(FsError::Busy) => Ok(false),
            fetched => fetched.map(|()| true),
        }
    }

    pub(super) async fn fetch_own_buffered(&self, fs: FsId) -> Result<(), FsError> {
        let ctx = nobody();
        self.all_are_back(&ctx).await?;
        self.delegating.fetch(&ctx, fs).await
    }

    /// Like [`frontend::Snapshots::create_snapshot`], including what clients have buffered under a delegation.
    ///
    /// # Errors
    /// Those of [`frontend::Snapshots::create_snapshot`].
    #[env::boxed]
    pub async fn create_snapshot(
        &self,
        fs: FsId,
        name: &str,
        locked_until: Option<i64>,
    ) -> Result<SnapshotInfo, FsError> {
        self.fetch_buffered(fs).await?;
        self.frontend()?.snapshots().create_snapshot(fs, name, locked_until, None).await
    }

    /// Like [`frontend::Snapshots::delete_snapshot`], and ends the cache leases in it.
    ///
    /// # Errors
    /// Those of [`frontend::Snapshots::delete_snapshot`].
    #[env::boxed]
    pub async fn delete_snapshot(&self, fs: FsId, name: &str) -> Result<SnapshotInfo, FsError> {
        let deleted = self.frontend()?.snapshots().delete_snapshot(fs, name).await?;
        self.end_cache_leases(deleted.id).await;
        Ok(deleted)
    }

    /// Like [`frontend::Snapshots::diff_snapshots`], including what clients have buffered under a delegation.
    ///
    /// # Errors
    /// Those of [`frontend::Snapshots::diff_snapshots`].
    #[env::boxed]
    pub async fn diff_snapshots(
        &self,
        fs: FsId,
        from: &str,
        to: Option<&str>,
        window: &DiffWindow,
    ) -> Result<(Vec<PathChange>, bool), FsError> {
        if to.is_none() {
            self.fetch_buffered(fs).await?;
        }
        self.frontend()?.snapshots().diff_snapshots(fs, from, to, window).await
    }

    /// Like [`frontend::Snapshots::restore_snapshot`], and invalidates the clients' caches.
    ///
    /// # Errors
    /// Those of [`frontend::Snapshots::restore_snapshot`].
    pub async fn restore_snapshot(
        self: &Arc<Self>,
        fs: FsId,
        name: &str,
        force: bool,
    ) -> Result<SnapshotInfo, RestoreError> {
        let (this, name) = (self.clone(), name.to_owned());
        run_to_completion(async move {
            this.recall_at_all_owners(Recall::Everything(fs)).await?;
            let bins = this.frontend()?.recycle_bins();
            let settings = bins.settings(fs).await.ok().flatten();
            let server = this.clone();
            let recall = Box::pin(async move { server.recall_at_all_owners(Recall::Unsynced(fs)).await });
            let restored = this.frontend()?.snapshots().restore_snapshot_after(fs, &name, force, recall).await;
            // They are stored among the files, but a restore must not change a setting.
            if let Some(settings) = settings.filter(|_| restored.is_ok())
                && let Err(error) = bins.set(fs, settings).await
            {
                tracing::warn!(%error, fs = fs.0, "the recycle bin now has the settings of the restored snapshot");
            }
            // Clients may have cached more between the recall and the restore.
            let recalled = this.recall_at_all_owners(Recall::Everything(fs)).await;
            Ok(restored.and_then(|info| Ok(recalled.map(|()| info)?)))
        })
        .await?
    }

    /// Has the clients of all owners send what they have buffered of a filesystem, and drop what they cache.
    ///
    /// # Errors
    /// An owner is absent.
    #[env::boxed]
    pub async fn recall_filesystem(&self, fs: FsId) -> Result<(), FsError> {
        self.recall_at_all_owners(Recall::Everything(fs)).await
    }

    /// Ends all delegations and leases in a filesystem, and has the clients drop their pages and the writes that
    /// they would replay after a restart.
    pub(super) async fn recall_everything(&self, fs: FsId) -> Result<(), FsError> {
        let ctx = nobody();
        self.all_are_back(&ctx).await?;
        self.frontend()?.break_leases_in(&ctx, fs).await?;
        self.take_back(fs).await;
        self.gone(fs).await;
        let mut refreshes = Vec::new();
        for file in self.frontend()?.open_files_in(fs) {
            refreshes.push(page_caches::changed(self, &ctx, file, ByteRange::ALL));
        }
        join_all(refreshes).await;
        discard_retained(self, fs).await
    }

    /// Follows the snapshot schedules until the server is dropped.
    #[env::boxed]
    pub async fn run_snapshot_schedules(weak: Weak<Self>) {
        loop {
            env::ticks::tick(SCHEDULE_PERIOD).await;
            let Some(this) = weak.upgrade() else { return };
            if this.closed.load(std::sync::atomic::Ordering::Acquire) {
                return;
            }
            let Some(frontend) = &this.frontend else { return };
            let fetch = |fs| this.fetch_buffered(fs).map_ok(drop);
            for deleted in frontend.snapshots().follow_schedules(fetch).await {
                this.end_cache_leases(deleted).await;
            }
        }
    }
}
