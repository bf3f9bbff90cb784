//! Opening a drive's map, also after a power cut.

use super::cells::Copies;
use super::fence::Fences;
use super::tables::Tables;
use super::{MapOpenError, MapOptions, ShardMap, StoreDamage, StoreTable};
use crate::DiskThreads;
use crate::directory::Keeper;
use crate::disk_threads::NO_ANSWER;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use types::ShardId;

/// The maps of all shards of one drive. Clones are handles of the same.
#[derive(Clone)]
pub struct DriveMap {
    copies: Arc<dyn Copies>,
    fences: Arc<Fences>,
}

impl DriveMap {
    /// Opens or creates the map in `dir`. Blocks on the disk.
    ///
    /// # Errors
    /// [`MapOpenError`] says what to look at; nothing was changed then.
    pub fn open(dir: &Path, options: &MapOptions) -> Result<DriveMap, MapOpenError> {
        DriveMap::open_kept(dir, options, None)
    }

    /// [`DriveMap::open`], and keeps the drive as long as anything of its maps is at work.
    pub(crate) fn open_kept(
        dir: &Path,
        options: &MapOptions,
        drive: Option<Arc<Keeper>>,
    ) -> Result<DriveMap, MapOpenError> {
        Ok(DriveMap::over(Arc::new(Tables::open(dir, options, drive)?)))
    }

    /// The maps that `copies` keeps.
    pub(super) fn over(copies: Arc<dyn Copies>) -> DriveMap {
        DriveMap { copies, fences: Arc::default() }
    }

    /// The copy of `shard`'s map with the highest generation, if there is one. From now on only this handle
    /// and its clones can write to maps of the shard.
    ///
    /// # Errors
    /// [`MapOpenError::Engine`] when it cannot be opened, or a write of a former handle does not come to an end.
    pub fn newest(&self, shard: ShardId) -> Result<Option<ShardMap>, MapOpenError> {
        self.generations(shard).into_iter().max().map(|generation| self.take(shard, generation)).transpose()
    }

    /// A new, empty copy of `shard`'s map, which only this handle and its clones can write to. A generation is never used twice: somebody may still
    /// use the files of the former one.
    ///
    /// # Errors
    /// [`MapOpenError::Engine`] when it cannot be created, or when there is one of this or a later generation.
    pub fn create(&self, shard: ShardId, generation: u64) -> Result<ShardMap, MapOpenError> {
        if let Some(last) = self.generations(shard).into_iter().max().filter(|last| *last >= generation) {
            return Err(MapOpenError::Engine(format!("generation {generation} after {last}")));
        }
        let map = self.take(shard, generation)?;
        self.on_disk(|copies| copies.keep_new())?;
        Ok(map)
    }

    /// Deletes every copy of `shard`'s map but `kept`. Its files go with the last handle of it.
    ///
    /// # Errors
    /// [`MapOpenError::Engine`]; what was not deleted is the next time.
    pub fn keep_only(&self, shard: ShardId, kept: Option<&ShardMap>) -> Result<(), MapOpenError> {
        let kept = kept.map(ShardMap::generation);
        let gone = self.generations(shard).into_iter().filter(|generation| Some(*generation) != kept);
        gone.into_iter().try_for_each(|generation| self.delete(shard, generation))
    }

    /// As [`DriveMap::create`], but `current` stays writable until the shard's store is opened again.
    ///
    /// # Errors
    /// Those of [`DriveMap::create`].
    pub fn create_alongside(
        &self,
        shard: ShardId,
        generation: u64,
        current: &ShardMap,
    ) -> Result<ShardMap, MapOpenError> {
        if let Some(last) = self.generations(shard).into_iter().max().filter(|last| *last >= generation) {
            return Err(MapOpenError::Engine(format!("generation {generation} after {last}")));
        }
        let cells = self.on_disk(move |copies| copies.open(shard, generation))?;
        self.on_disk(|copies| copies.keep_new())?;
        Ok(ShardMap::new(cells, generation, current.pass()))
    }

    /// Deletes one generation of `shard`'s store.
    ///
    /// # Errors
    /// Those of [`DriveMap::keep_only`].
    pub fn delete(&self, shard: ShardId, generation: u64) -> Result<(), MapOpenError> {
        self.on_disk(move |copies| copies.delete(shard, generation))
    }

    /// Runs `work` so that [`DriveMap::interrupt`] ends the wait for it.
    pub(super) fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Copies) -> Result<T, MapOpenError> + Send + 'static,
    ) -> Result<T, MapOpenError> {
        let Some(disk) = self.copies.disk() else { return work(&*self.copies) };
        let copies = self.copies.clone();
        disk.run(move || work(&*copies)).unwrap_or_else(|| Err(MapOpenError::Engine(NO_ANSWER.to_owned())))
    }

    /// The generations of `shard` that are here.
    #[must_use]
    pub fn generations(&self, shard: ShardId) -> Vec<u64> {
        let all = self.copies.all().into_iter();
        all.filter(|(of, _)| *of == shard).map(|(_, generation)| generation).collect()
    }

    fn take(&self, shard: ShardId, generation: u64) -> Result<ShardMap, MapOpenError> {
        let pass = self.fences.pass(shard).ok_or_else(|| {
            MapOpenError::Engine(format!(
                "a write to the metadata store of shard {} does not finish",
                shard.0
            ))
        })?;
        Ok(ShardMap::new(self.on_disk(move |copies| copies.open(shard, generation))?, generation, pass))
    }

    /// Waits for the operations in progress, closes all files and gives up the locks. Remaining handles and snapshots
    /// never touch the directory again. What was not persisted is lost. Blocks on the disk.
    pub fn release(&self) {
        self.copies.release();
    }

    /// Whether a table is being written. Does not wait for the disk.
    #[must_use]
    pub fn is_flushing(&self) -> bool {
        self.copies.is_flushing()
    }

    /// See [`DiskThreads::is_late`]. Does not wait for the disk.
    #[must_use]
    pub fn is_late(&self) -> bool {
        self.copies.disk().is_some_and(DiskThreads::is_late)
    }

    /// Waits for late work, and makes one small change durable, to show that the disk answers. Blocks on the disk.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn probe(&self) -> std::io::Result<()> {
        self.copies.disk().into_iter().for_each(DiskThreads::wait_for_late);
        self.copies.probe()
    }

    /// Ends the calls that wait for the disk now, except a flush in [`ShardMap::persist`]. They fail, unless they are
    /// commits that have taken effect.
    pub fn interrupt(&self) {
        self.copies.disk().into_iter().for_each(DiskThreads::interrupt);
    }

    /// The shards that have a map here.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardId> {
        let all: BTreeSet<ShardId> = self.copies.all().into_iter().map(|(of, _)| of).collect();
        all.into_iter().collect()
    }

    /// The table files of all stores, for scrubbing. May block on the disk.
    #[must_use]
    pub fn tables(&self) -> Vec<StoreTable> {
        self.copies.tables()
    }

    /// The first damage that reads, compactions and scrubbing have found in each store since the drive was opened.
    #[must_use]
    pub fn damage(&self) -> Vec<StoreDamage> {
        self.copies.damage()
    }

    /// Whether a write has met an error of the disk, or could no longer wait for space. Nothing more can be written then before the
    /// map is opened by another process, whatever becomes of the disk.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.copies.has_failed()
    }
}
