//! The recycle bin: caches each filesystem's settings, and decides which deletions are kept.
//!
//! `namespace::recycle` has the layout, and `docs/internals/recycle-bin.md` the reasons.
//!
//! - `directory`: the name `.recycle-bin`, under which each directory offers its bin.
//! - `walk`: lists and purges entries.
//! - `space`: when entries must yield.
//! - `readers`: which entries must not.
//! - `relief`: what their purge frees.

mod directory;
mod readers;
mod relief;
mod space;
mod walk;

pub use namespace::recycle::BinSettings;
pub use relief::ReflinkTally;
pub use space::{Holder, Shortage};
pub use types::RECYCLE_BIN_NAME;
pub use walk::{BinEntry, BinWalk};

use crate::owners::peers::Notice;
use crate::propose::{run_to_completion, unexpected};
use crate::{Room, ops};
use bytes::Bytes;
use futures_util::future::try_join;
use metadata::Locking;
use namespace::recycle::exclusions::{self, Exclusions};
use namespace::recycle::{self, Disposal};
use namespace::{Action, Create, Exists, NodeSpec, Reply};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use types::{Cred, Feature, FileId, FsError, FsId, InodeId, Mode, Name, SetAttr};
use vfs::audit::Protocol;
use vfs::{Ctx, RemoveIf};

crate::core::service! {
    /// The recycle bins of all filesystems.
    pub RecycleBins(RecycleState)
}

/// The filesystems whose recycle bin is on or has entries. All others cost no read.
#[derive(Default)]
pub struct RecycleState {
    table: RwLock<BTreeMap<FsId, Cached>>,
    generation: AtomicU64,
    /// No write waits for a purge before this time, in seconds since 1970.
    futile_until: AtomicI64,
    /// The bytes of purged entries that return when a snapshot goes.
    pinned: Mutex<BTreeMap<(FsId, Holder), (FsId, u64)>>,
    reads: Mutex<readers::Reads>,
    pub(crate) demands: crate::quotas::recycle::QuotaDemands,
}

#[derive(Clone, PartialEq, Eq)]
enum Cached {
    /// It must be read again. A read that began in an earlier generation is not cached.
    Invalid(u64),
    /// The index, the settings and the exclusions.
    InUse(FileId, BinSettings, Exclusions),
}

impl RecycleState {
    /// Whether the filesystem's recycle bin may be on, or have entries.
    #[must_use]
    pub fn apply_to(&self, fs: FsId) -> bool {
        self.table.read().contains_key(&fs)
    }

    pub(crate) fn invalidate(&self, fs: FsId) {
        self.table.write().insert(fs, Cached::Invalid(self.generation.fetch_add(1, Ordering::Relaxed)));
    }
}

/// Whether a request comes from a user of files: neither from S3 nor from the daemon's own work.
fn is_of_file_protocol(ctx: &Ctx) -> bool {
    ctx.origin.as_ref().is_some_and(|origin| origin.protocol != Protocol::S3)
}

impl RecycleBins<'_> {
    /// The filesystems whose recycle bin may have entries to purge. That of a replica follows its source.
    #[must_use]
    pub fn filesystems(&self) -> Vec<FsId> {
        let mut all: Vec<FsId> = self.state.table.read().keys().copied().collect();
        all.retain(|fs| !self.core.snapshots().is_replica(*fs));
        all
    }

    /// Finds the filesystems that have a recycle bin, without waiting for one that cannot be read now.
    pub(crate) async fn load(self) -> Result<(), FsError> {
        for (_, fs) in self.core.filesystems().await? {
            let found =
                self.core.query_each_shard(Locking::AllOthers(None), |map| recycle::settings(map, fs));
            if !matches!(found.await, Ok(None)) {
                self.state.invalidate(fs);
            }
        }
        Ok(())
    }

    async fn stored(self, fs: FsId) -> Result<Option<(FileId, u64, BinSettings)>, FsError> {
        match self.core.unlocked(|| self.core.query_across(|map| recycle::settings(map, fs))).await {
            Err(FsError::Stale) => Ok(None),
            found => found,
        }
    }

    /// The index and the settings, while the recycle bin is on or has entries.
    pub(crate) async fn in_use(self, fs: FsId) -> Result<Option<(FileId, BinSettings)>, FsError> {
        Ok(self.rules(fs).await?.map(|(index, settings, _)| (index, settings)))
    }

    /// As [`Self::in_use`], with the exclusions.
    async fn rules(self, fs: FsId) -> Result<Option<(FileId, BinSettings, Exclusions)>, FsError> {
        let cached = self.state.table.read().get(&fs).cloned();
        match &cached {
            None => return Ok(None),
            Some(Cached::InUse(index, settings, excluded)) => {
                return Ok(Some((*index, *settings, excluded.clone())));
            }
            Some(Cached::Invalid(_)) => {}
        }
        let stored = Box::pin(self.stored(fs)).await?;
        let found = match stored.filter(|(_, bins, it)| it.enabled || *bins > 0) {
            Some((index, _, settings)) => Some((index, settings, self.exclusions(fs).await?)),
            None => None,
        };
        let mut table = self.state.table.write();
        if table.get(&fs) == cached.as_ref() {
            match found.clone() {
                Some((index, settings, excluded)) => {
                    table.insert(fs, Cached::InUse(index, settings, excluded))
                }
                None => table.remove(&fs),
            };
        }
        Ok(found)
    }

    /// The stored settings; `None` if they have never been set.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn settings(&self, fs: FsId) -> Result<Option<BinSettings>, FsError> {
        Ok(self.stored(fs).await?.map(|(_, _, settings)| settings))
    }

    /// The patterns of the files that are not kept.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn exclusions(&self, fs: FsId) -> Result<Exclusions, FsError> {
        match self.core.unlocked(|| self.core.query_across(|map| exclusions::stored(map, fs))).await {
            Err(FsError::Stale) => Ok(Exclusions::default()),
            found => found,
        }
    }

    /// How long entries are kept, while the recycle bin is on or has entries.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn keep_seconds(&self, fs: FsId) -> Result<Option<u64>, FsError> {
        Ok(self.in_use(fs).await?.map(|(_, settings)| settings.keep_seconds))
    }

    /// Stores the settings. On return all owners use them.
    ///
    /// # Errors
    /// [`FsError::NotSupported`] without [`Feature::RecycleBin`], and any error of the shards.
    #[env::boxed]
    pub async fn set(&self, fs: FsId, settings: BinSettings) -> Result<(), FsError> {
        self.core.require(Feature::RecycleBin)?;
        self.change(fs, recycle::SETTINGS, settings.encode()).await
    }

    /// Stores the exclusions. On return all owners use them.
    ///
    /// # Errors
    /// [`FsError::NotSupported`] without [`Feature::BinExclusions`], and any error of the shards.
    #[env::boxed]
    pub async fn set_exclusions(&self, fs: FsId, excluded: Exclusions) -> Result<(), FsError> {
        self.core.require(Feature::BinExclusions)?;
        self.change(fs, exclusions::EXCLUDE, excluded.encode()).await
    }

    async fn change(self, fs: FsId, attribute: &'static str, value: Bytes) -> Result<(), FsError> {
        let this = self.core.clone();
        run_to_completion(async move {
            let bins = this.recycle_bins();
            let stored = bins.store(fs, attribute, value).await;
            bins.reload(fs);
            stored.and(this.peers().await_all_owners().await)
        })
        .await
    }

    /// Sets a system attribute of the index, which is created if need be.
    async fn store(self, fs: FsId, attribute: &'static str, value: Bytes) -> Result<(), FsError> {
        let system = ops::system(self.core, &Ctx::new(Cred::root()), vfs::System { fs }).await?.dir;
        let create = Create {
            dir: system.ino,
            name: recycle::name(recycle::INDEX)?,
            // In slot 0, like the lease of renames, which the deletion of a directory needs too.
            node: NodeSpec::DirectoryAmong(1),
            mode: Mode(0o700),
            set: SetAttr::default(),
            exists: Exists::Accept,
            verifier: None,
        };
        let ino = match self.core.peers().propose_across(fs, Action::Create(create)).await? {
            Reply::Created { attr, .. } => attr.file.ino,
            reply => return Err(unexpected(&reply)),
        };
        let (name, value) = (recycle::name(attribute)?, Some(value));
        let action = Action::SetSystem { ino, name, value, if_content: None, if_value: None };
        self.core.peers().propose_across(fs, action).await.map(drop)
    }

    /// Has this owner read a filesystem's settings again, and the others soon.
    pub fn reload(&self, fs: FsId) {
        if self.core.supports(Feature::RecycleBin) {
            self.state.invalidate(fs);
            self.core.peers().post(Notice::RecycleBin(fs));
        }
    }

    /// Whether deletions may have to be kept. A batch of write-behind would not keep them.
    pub(crate) async fn may_be_on(self, fs: FsId) -> bool {
        !matches!(self.in_use(fs).await, Ok(None | Some((_, BinSettings { enabled: false, .. }))))
    }

    /// The index and the disposal for removing `name` from `dir`; `None` if the recycle bin has no part in it.
    /// `subdirectory` is what is removed, if that is a directory.
    ///
    /// Heads delete their own files by name, and those of users with [`RemoveIf`], which `is_conditional`.
    pub(crate) async fn disposal(
        self,
        ctx: &Ctx,
        dir: FileId,
        name: &Name,
        subdirectory: Option<FileId>,
        is_conditional: bool,
    ) -> Result<Option<(InodeId, Disposal)>, FsError> {
        let Some((index, settings, excluded)) = self.rules(dir.fs).await? else { return Ok(None) };
        let is_for_good = ctx.origin.is_some() && ctx.cred.in_group(RemoveIf::FOR_GOOD);
        let is_kept = settings.enabled
            && (subdirectory.is_some() || !excluded.matches(name))
            && self.core.stripes.metadata_room() == Room::Ample
            && (is_of_file_protocol(ctx) || (is_conditional && !is_for_good));
        if !(is_kept || subdirectory.is_some()) || self.is_in_bin(index.ino, dir).await? {
            return Ok(None);
        }
        self.state.futile_until.store(0, Ordering::Relaxed);
        let seals = self.core.supports(Feature::SealedBins);
        // If it gets a bin after this, the command finds all barriers of that bin fallen, which is safe.
        let has_own_bin = match subdirectory {
            Some(removed) if seals => self.bin_of(removed).await?.is_some(),
            _ => false,
        };
        // The index and the top ancestors are usually at other owners.
        let find_bin = async { if is_kept { self.bin_of(dir).await } else { Ok(None) } };
        let needs_barriers = seals && (is_kept || has_own_bin);
        let find_barriers = async {
            if needs_barriers { self.barriers_above(dir).await } else { Ok((Vec::new(), Vec::new())) }
        };
        let (bin, (above, own)) = try_join(find_bin, find_barriers).await?;
        let (bin, own) = (bin.map(|bin| bin.ino), if has_own_bin { own } else { Vec::new() });
        let disposal = match (is_kept, seals) {
            (true, true) => Disposal::KeepSealing { bin, above, own },
            (true, false) => Disposal::Keep { bin },
            (false, true) => Disposal::PruneSealing { above, own },
            (false, false) => Disposal::Prune,
        };
        Ok(Some((index.ino, disposal)))
    }
}
