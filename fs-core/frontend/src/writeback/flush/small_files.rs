//! Writes small files of one slot into a shared stripe. On its own, each would need more space for headers
//! than for data, or be written several times through the metadata logs and stores before it is destaged.

use super::batches::{Batch, batches_of};
use super::{NotifyOnDrop, Taken, graver};
use crate::inode::active::{Held, State};
use crate::propose::run_to_completion;
use crate::writeback::WriteBack;
use crate::{Options, Purpose};
use bytes::Bytes;
use env::SpawnIn;
use env::aligned::joined;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use types::limits::{INLINE_FILE_BYTES_MAX, INLINE_WRITE_BYTES_MAX};
use types::{FsError, FsId};

/// Maximum files per stripe. Each has its own command.
const FILES_MAX: usize = 64;
/// A file of at least this many minimal full stripes gets a stripe of its own.
const SHARES_BELOW: u64 = 8;
/// Files that total less than this many minimal full stripes are left to destaging, which batches more: a
/// short stripe would take more drive space than they reserved.
const WORTH_A_STRIPE: u64 = 4;
/// Files that total less than this many minimal full stripes wait longer for others: the longer a stripe, the
/// lower its header overhead.
const WELL_FILLED: u64 = 16;
/// The limit on that wait, as a multiple of `dirty_age`.
const TIMEOUT: u32 = 3;

/// A file under write-back, with its `flushing` lock held.
struct File {
    active: Held,
    _alone: OwnedMutexGuard<()>,
    taken: Taken,
}

impl WriteBack<'_> {
    /// Partitions files into groups to write back together. Files of one slot must be adjacent in `active_inodes`.
    pub(crate) fn flush_groups(self, active_inodes: Vec<Held>) -> Vec<Vec<Held>> {
        let bytes_max = self.core.stripes.stripe_bytes_max() as u64;
        let (mut groups, mut sharing, mut filled): (Vec<Vec<Held>>, _, _) = (Vec::new(), None, 0);
        let (small, others): (Vec<Held>, Vec<Held>) =
            active_inodes.into_iter().partition(|active| self.shares(active.file.fs, &active.state.lock()));
        for active in small {
            let (place, bytes) =
                ((active.file.fs, active.file.ino.slot()), active.state.lock().dirty.bytes());
            filled += bytes;
            match groups.last_mut() {
                Some(group) if sharing == Some(place) && group.len() < FILES_MAX && filled <= bytes_max => {
                    group.push(active);
                }
                _ => {
                    groups.push(vec![active]);
                    (sharing, filled) = (Some(place), bytes);
                }
            }
        }
        groups.extend(others.into_iter().map(|active| vec![active]));
        groups
    }

    /// Whether a file is newly written, too large for its inode and too small for a stripe of its own. Files
    /// that grow or change gradually are excluded: their pieces would stay scattered, whereas destaging
    /// merges them.
    fn shares(self, fs: FsId, state: &State) -> bool {
        let full = self.core.stripes.stripe_bytes_full() as u64;
        let bytes = state.dirty.bytes();
        let is_new = state.change_kept == 0 && state.failures == 0 && state.dirty.is_from_the_start();
        let inline_max = if self.core.encodings().has_key(fs) { 0 } else { INLINE_FILE_BYTES_MAX as u64 };
        is_new && bytes > inline_max && bytes < full * SHARES_BELOW
    }

    /// Whether these files should wait a little longer for others to share their stripe.
    pub(crate) fn may_grow(self, group: &[Held], now: Duration) -> bool {
        let Options { dirty_age, dirty_bytes_max, .. } = self.core.options;
        let mut bytes = 0;
        let may_wait = |active: &Held| {
            let state = active.state.lock();
            bytes += state.dirty.bytes();
            let since = state.dirty_since.unwrap_or_default();
            self.shares(active.file.fs, &state) && now.saturating_sub(since) < dirty_age * TIMEOUT
        };
        let is_roomy = self.state.dirty_bytes.load(Ordering::Relaxed) <= dirty_bytes_max / 2;
        is_roomy
            && group.iter().all(may_wait)
            && bytes < WELL_FILLED * self.core.stripes.stripe_bytes_full() as u64
    }

    /// Like [`Self::flush`] on each file, for background write-back.
    pub(crate) async fn flush_together(self, group: Vec<Held>) -> Result<(), FsError> {
        if let [active] = &group[..] {
            return self.flush_in_background(active).await;
        }
        let this = self.core.clone();
        run_to_completion(async move { this.write_back().flush_group(group).await }).await
    }

    async fn flush_group(self, group: Vec<Held>) -> Result<(), FsError> {
        let (mut files, mut busy, mut result) = (VecDeque::new(), Vec::new(), Ok(()));
        for active in group {
            // Waiting for one file's lock while holding another's could deadlock.
            let Ok(alone) = active.flushing.clone().try_lock_owned() else {
                busy.push(active);
                continue;
            };
            if !active.state.lock().doubted.is_empty() {
                busy.push(active);
                continue;
            }
            let Some(taken) = self.take_dirty(&active) else { continue };
            let is_cut = taken.dirty.bytes() == 0;
            let file = File { active, _alone: alone, taken };
            if is_cut {
                result = graver(result, self.finish(file, None).await);
            } else {
                files.push_back(file);
            }
        }
        let mut shares = self.write_shared(&files).await;
        // The first file's commit registers the stripe, before the others refer to it.
        if let Some(first) = files.pop_front() {
            result = graver(result, self.finish(first, shares.pop_front()).await);
        }
        let mut others = JoinSet::new();
        for file in files {
            let (this, share) = (self.core.clone(), shares.pop_front());
            others.spawn_boxed(async move { this.write_back().finish(file, share).await });
        }
        while let Some(other) = others.join_next().await {
            result = graver(result, other.unwrap_or(Err(FsError::Io)));
        }
        for active in busy {
            result = graver(result, self.flush_in_background(&active).await);
        }
        result
    }

    /// Writes all files into one stripe and returns each file's batches. Returns none if the files do not fit
    /// one stripe, are too small to be worth it, or the write fails.
    async fn write_shared(self, files: &VecDeque<File>) -> VecDeque<VecDeque<Batch>> {
        let Some(first) = files.front() else { return VecDeque::new() };
        let bytes: u64 = files.iter().map(|file| file.taken.dirty.bytes()).sum();
        // Encrypted files cannot wait in the metadata for destaging.
        let least = match self.core.encodings().has_key(first.active.file.fs) {
            true => 1,
            false => WORTH_A_STRIPE * self.core.stripes.stripe_bytes_full() as u64,
        };
        // A client may have written more since the files were chosen.
        if !(least..=self.core.stripes.stripe_bytes_max() as u64).contains(&bytes) {
            return VecDeque::new();
        }
        let (mut parts, mut at) = (Vec::new(), 0);
        let mut lay = |(offset, run): (u64, Vec<Bytes>)| {
            // Together they fit in one stripe.
            let length = run.iter().map(Bytes::len).sum::<usize>() as u32;
            parts.extend(run);
            at += length;
            (offset, at - length, length)
        };
        let runs: Vec<Vec<_>> = files
            .iter()
            .map(|file| file.taken.dirty.stretches().into_iter().map(&mut lay).collect())
            .collect();
        let Ok(laid) = self.stripe_id(first.active.file).await else { return VecDeque::new() };
        let written = self.core.encodings().write_stripe(
            Purpose::Promised,
            first.active.file.fs,
            laid.stripe,
            joined(parts),
        );
        let Ok(place) = written.await else { return VecDeque::new() };
        let laid = Arc::new(laid);
        let mut shares: VecDeque<VecDeque<Batch>> =
            runs.iter().map(|runs| batches_of(&place, laid.clone(), runs).into()).collect();
        shares.iter_mut().skip(1).flatten().for_each(|batch| batch.stripes.clear());
        shares
    }

    /// Commits the file's share of a stripe, or writes the file back on its own.
    async fn finish(self, file: File, share: Option<VecDeque<Batch>>) -> Result<(), FsError> {
        let _notify = NotifyOnDrop(&self.state.ended);
        let (of, taken) = (file.active.file, &file.taken);
        let mut result = Err(FsError::Invalid);
        if let Some(batches) = share {
            result = self.commit_taken(of, taken, batches).await;
        }
        // The stripe is gone if all files that referred to it have been removed meanwhile.
        if matches!(result, Err(FsError::Invalid)) {
            result = self.write_dirty(of, taken, INLINE_WRITE_BYTES_MAX).await;
        }
        self.written_back(&file.active, result)
    }
}
