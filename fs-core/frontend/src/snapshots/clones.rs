//! Clones in the frontend: creating them, their usage, and freeing what stayed only for them.
//!
//! The background steps belong to the origin, and run in the task that sweeps its snapshots.

use super::Snapshots;
use crate::FilesystemUsage;
use crate::metadata_read::read;
use crate::propose::unexpected;
use bytes::Bytes;
use map::OrderedMap;
use namespace::clones::records::{Base, Usage};
use namespace::clones::{CloneAction, queries};
use namespace::queries::inode;
use namespace::records::{Filesystem, Record};
use namespace::snapshots::SnapshotAction;
use namespace::snapshots::queries::Catalog;
use namespace::{Action, Reply, keys};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use types::{Cred, FsError, FsId, Slot};

/// The snapshot that a clone was made from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CloneOrigin {
    /// The name that its filesystem has, or had.
    pub filesystem: String,
    /// Whether that filesystem has been deleted.
    pub is_deleted: bool,
    /// The snapshot's name; `None` if it has been deleted.
    pub snapshot: Option<String>,
}

impl Snapshots<'_> {
    /// Creates the filesystem `name` with the files of a snapshot.
    ///
    /// # Errors
    /// [`FsError::NotFound`] without that snapshot, [`FsError::Exists`], [`FsError::TooManyLinks`] if clones are
    /// nested too deeply, [`FsError::QuotaExceeded`] if the origin has too many, [`FsError::NotSupported`] without
    /// `Feature::Clones`, [`FsError::NotPermitted`] while it is being encrypted, and any error of the shards.
    #[env::boxed]
    pub async fn clone_filesystem(&self, origin: FsId, snapshot: &str, name: &str) -> Result<FsId, FsError> {
        let action =
            CloneAction::Create { number: self.snapshot(origin, snapshot)?.0, name: name.to_owned() };
        let reply = self.change_catalog_by(origin, Action::Clone(action)).await?;
        let Reply::Filesystem(clone) = reply else { return Err(unexpected(&reply)) };
        // Reads that ignore locks must find the clone in all shards.
        self.core.shards.settled().await;
        self.core.recycle_bins().reload(clone);
        self.core.peers().announce_filesystem().await;
        // The snapshot may have orphans and unfinished truncations.
        self.core.maintenance().needs_scan.store(true, Ordering::Relaxed);
        self.core.peers().await_all_owners().await.map(|()| clone)
    }

    /// `None` unless the filesystem is a clone.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn origin_of(&self, fs: FsId) -> Result<Option<CloneOrigin>, FsError> {
        let look = |map: &dyn OrderedMap| {
            let Some(&base) = queries::bases(map, fs, Slot(0))?.first() else { return Ok(None) };
            let record = map.get(&keys::filesystem(base.fs))?.map(|value| Filesystem::decode(&value));
            Ok(record.transpose()?.map(|record| (base, record)))
        };
        let Some((base, record)) = self.core.query_stale(look).await? else { return Ok(None) };
        let catalog = self.state.catalog(base.fs);
        let snapshot = catalog.existing().find(|(number, _)| *number == base.number);
        Ok(Some(CloneOrigin {
            is_deleted: record.is_retired(),
            filesystem: record.name.split('/').next().unwrap_or_default().to_owned(),
            snapshot: snapshot.filter(|_| !record.is_retired()).map(|(_, snapshot)| snapshot.name.clone()),
        }))
    }

    /// All filesystems whose stripes are in use, including deleted ones that stay for their clones.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn filesystems_with_stripes(&self) -> Result<Vec<FsId>, FsError> {
        Ok(self.core.query_stale(inode::filesystems).await?.into_iter().map(|record| record.id).collect())
    }

    /// Adds to the usage of each clone what it inherits. Until its snapshot has been measured, the origin's
    /// present usage stands in for that.
    pub(crate) async fn add_inherited(
        self,
        all: &mut BTreeMap<FsId, (FilesystemUsage, u64)>,
    ) -> Result<(), FsError> {
        // An origin has a lower ID than its clones.
        for fs in all.keys().copied().filter(|fs| fs.is_clone()).collect::<Vec<_>>() {
            let look = |map: &dyn OrderedMap| {
                Ok((
                    queries::bases(map, fs, Slot(0))?,
                    queries::inherited(map, fs)?,
                    queries::replaced(map, fs)?,
                ))
            };
            let (bases, inherited, replaced) = self.core.query_decodable(look).await?;
            let Some(base) = bases.first() else { continue };
            let of = |fs| all.get(&fs).map(|(it, _)| Usage { inodes: it.inodes, used: it.used });
            let inherited = inherited.or(of(base.fs)).unwrap_or_default();
            let Usage { inodes, used } = inherited.plus(of(fs).unwrap_or_default()).minus(replaced);
            all.entry(fs).and_modify(|(usage, _)| *usage = FilesystemUsage { inodes: inodes.max(1), used });
        }
        Ok(())
    }

    /// Records the usage of the snapshots of `fs` for those of their clones that lack it.
    pub(super) async fn measure_clones(self, catalog: &Catalog, fs: FsId) -> Result<(), FsError> {
        for &(number, clone) in &catalog.clones {
            if self.core.query_stale(|map| queries::inherited(map, clone)).await?.is_none()
                && let Some(usage) = self.measure(Base { fs, number }).await?
            {
                self.core
                    .propose_as(Cred::root(), clone, Action::Clone(CloneAction::Measured { usage }))
                    .await?;
            }
        }
        Ok(())
    }

    /// The usage of a snapshot: that of the live files, less what has changed since. `None` if the filesystem is
    /// a clone whose own snapshot has not been measured.
    async fn measure(self, base: Base) -> Result<Option<Usage>, FsError> {
        if !self.core.shards.settled().await {
            return Err(FsError::Delay);
        }
        let view = self.core.view_of_all().await?;
        let (mut more, mut less) = (Usage::default(), Usage::default());
        if base.fs.is_clone() {
            let Some(inherited) = read(&view, |map| queries::inherited(map, base.fs)).await? else {
                return Ok(None);
            };
            (more, less) = (inherited, read(&view, |map| queries::replaced(map, base.fs)).await?);
        }
        for slot in self.used_slots(&view).await? {
            more = more.plus(read(&view, |map| queries::stored(map, base.fs, slot)).await?);
            let mut position = Some(Bytes::new());
            while let Some(from) = position {
                let (then, now, next) =
                    read(&view, |map| queries::changed_usage(map, base, slot, &from)).await?;
                (more, less, position) = (more.plus(then), less.plus(now), next);
                view.forget();
                tokio::task::consume_budget().await;
            }
        }
        Ok(Some(more.minus(less)))
    }

    /// Deletes a snapshot or a filesystem that users have deleted and no clone needs. Returns whether there was
    /// one.
    pub(super) async fn release_unused(self, catalog: &Catalog, fs: FsId) -> Result<bool, FsError> {
        if catalog.state.retired && catalog.clones.is_empty() {
            let _alone = self.core.removals().state.removing.lock().await;
            return self.core.removals().decide_removal(fs, true).await.map(|()| true);
        }
        let unreachable = catalog.kept().filter(|(_, it)| it.name.is_empty() || catalog.state.retired);
        let is_unused =
            |it: &u32| catalog.clones_of(*it).next().is_none() && !catalog.state.replication.needs(*it);
        let unused = unreachable.map(|(number, _)| number).find(is_unused);
        let Some(number) = unused else { return Ok(false) };
        self.change_catalog(fs, SnapshotAction::Delete { number }).await.map(|_| true)
    }

    /// Frees what a retired filesystem has changed since its newest snapshot. Returns whether there was anything.
    pub(super) async fn trim_retired(self, catalog: &Catalog, fs: FsId) -> Result<bool, FsError> {
        if !catalog.state.retired {
            return Ok(false);
        }
        let number = catalog.state.newest;
        let slots = self.slots_with_copies(fs, number..u32::MAX).await?;
        for &slot in &slots {
            self.in_steps(fs, true, |from| Action::Clone(CloneAction::Trim { slot, number, from })).await?;
        }
        Ok(!slots.is_empty())
    }
}
