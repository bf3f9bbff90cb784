//! Writes small files of one slot into a shared stripe. On its own, each would need more space for headers
//! than for data, or be written several times through the metadata logs and stores before it is destaged.

use super::batches::{Batch, batches_of};
use super::{Taken, TellOfEnd, graver};
use crate::inode::active::{Held, State};
use crate::propose::whole;
use crate::{Frontend, Options, Purpose};
use bytes::Bytes;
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
const PATIENCE: u32 = 3;

/// A file under write-back, with its `flushing` lock held.
struct File {
    node: Held,
    _alone: OwnedMutexGuard<()>,
    taken: Taken,
}

impl Frontend {
    /// Partitions files into groups to write back together. Files of one slot must be adjacent in `nodes`.
    pub(crate) fn parties(&self, nodes: Vec<Held>) -> Vec<Vec<Held>> {
        let bytes_max = self.0.stripes.stripe_bytes_max() as u64;
        let (mut parties, mut sharing, mut filled): (Vec<Vec<Held>>, _, _) = (Vec::new(), None, 0);
        let (small, others): (Vec<Held>, Vec<Held>) =
            nodes.into_iter().partition(|node| self.shares(node.file.fs, &node.state.lock()));
        for node in small {
            let (place, bytes) = ((node.file.fs, node.file.ino.slot()), node.state.lock().dirty.bytes());
            filled += bytes;
            match parties.last_mut() {
                Some(party) if sharing == Some(place) && party.len() < FILES_MAX && filled <= bytes_max => {
                    party.push(node);
                }
                _ => {
                    parties.push(vec![node]);
                    (sharing, filled) = (Some(place), bytes);
                }
            }
        }
        parties.extend(others.into_iter().map(|node| vec![node]));
        parties
    }

    /// Whether a file is newly written, too large for its inode and too small for a stripe of its own. Files
    /// that grow or change gradually are excluded: their pieces would stay scattered, whereas destaging
    /// merges them.
    fn shares(&self, fs: FsId, state: &State) -> bool {
        let full = self.0.stripes.stripe_bytes_full() as u64;
        let bytes = state.dirty.bytes();
        let is_new = state.change_kept == 0 && state.failures == 0 && state.dirty.is_from_the_start();
        let inline_max = if self.0.encodings.has_key(fs) { 0 } else { INLINE_FILE_BYTES_MAX as u64 };
        is_new && bytes > inline_max && bytes < full * SHARES_BELOW
    }

    /// Whether these files should wait a little longer for others to share their stripe.
    pub(crate) fn may_grow(&self, party: &[Held], now: Duration) -> bool {
        let Options { dirty_age, dirty_bytes_max, .. } = self.0.options;
        let mut bytes = 0;
        let may_wait = |node: &Held| {
            let state = node.state.lock();
            bytes += state.dirty.bytes();
            let since = state.dirty_since.unwrap_or_default();
            self.shares(node.file.fs, &state) && now.saturating_sub(since) < dirty_age * PATIENCE
        };
        let is_roomy = self.0.dirty_bytes.load(Ordering::Relaxed) <= dirty_bytes_max / 2;
        is_roomy
            && party.iter().all(may_wait)
            && bytes < WELL_FILLED * self.0.stripes.stripe_bytes_full() as u64
    }

    /// Like [`Self::flush`] on each file, for background write-back.
    pub(crate) async fn flush_together(&self, party: Vec<Held>) -> Result<(), FsError> {
        if let [node] = &party[..] {
            return self.flush_unhurried(node).await;
        }
        let this = self.clone();
        whole(async move { this.flush_party(party).await }).await
    }

    async fn flush_party(&self, party: Vec<Held>) -> Result<(), FsError> {
        let (mut files, mut busy, mut result) = (VecDeque::new(), Vec::new(), Ok(()));
        for node in party {
            // Waiting for one file's lock while holding another's could deadlock.
            let Ok(alone) = node.flushing.clone().try_lock_owned() else {
                busy.push(node);
                continue;
            };
            let Some(taken) = self.take_waiting(&node) else { continue };
            let is_cut = taken.dirty.bytes() == 0;
            let file = File { node, _alone: alone, taken };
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
            let (this, share) = (self.clone(), shares.pop_front());
            others.spawn(async move { this.finish(file, share).await });
        }
        while let Some(other) = others.join_next().await {
            result = graver(result, other.unwrap_or(Err(FsError::Io)));
        }
        for node in busy {
            result = graver(result, self.flush_unhurried(&node).await);
        }
        result
    }

    /// Writes all files into one stripe and returns each file's batches. Returns none if the files do not fit
    /// one stripe, are too small to be worth it, or the write fails.
    async fn write_shared(&self, files: &VecDeque<File>) -> VecDeque<VecDeque<Batch>> {
        let Some(first) = files.front() else { return VecDeque::new() };
        let bytes: u64 = files.iter().map(|file| file.taken.dirty.bytes()).sum();
        // Encrypted files cannot wait in the metadata for destaging.
        let least = match self.0.encodings.has_key(first.node.file.fs) {
            true => 1,
            false => WORTH_A_STRIPE * self.0.stripes.stripe_bytes_full() as u64,
        };
        // A client may have written more since the files were chosen.
        if !(least..=self.0.stripes.stripe_bytes_max() as u64).contains(&bytes) {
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
        let Ok(laid) = self.stripe_id(first.node.file).await else { return VecDeque::new() };
        let written = self.write_stripe(Purpose::Promised, first.node.file.fs, laid.stripe, joined(parts));
        let Ok(place) = written.await else { return VecDeque::new() };
        let laid = Arc::new(laid);
        let mut shares: VecDeque<VecDeque<Batch>> =
            runs.iter().map(|runs| batches_of(&place, laid.clone(), runs).into()).collect();
        shares.iter_mut().skip(1).flatten().for_each(|batch| batch.stripes.clear());
        shares
    }

    /// Commits the file's share of a stripe, or writes the file back on its own.
    async fn finish(&self, file: File, share: Option<VecDeque<Batch>>) -> Result<(), FsError> {
        let _told = TellOfEnd(&self.0.write_back_ended);
        let (of, taken) = (file.node.file, &file.taken);
        let mut result = Err(FsError::Invalid);
        if let Some(batches) = share {
            result = self.commit_taken(of, taken, batches).await;
        }
        // The stripe is gone if all files that referred to it have been removed meanwhile.
        if matches!(result, Err(FsError::Invalid)) {
            result = self.write_back(of, taken, INLINE_WRITE_BYTES_MAX).await;
        }
        self.written_back(&file.node, result)
    }
}
