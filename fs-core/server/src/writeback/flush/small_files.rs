//! Small files of one slot share a stripe. Alone, each would take more for headers than it holds, or go through logs and
//! maps several times until it is folded.

use super::batches::{Batch, batches_of};
use super::{Taken, TellOfEnd, graver};
use crate::inode::active::{Held, State};
use crate::propose::whole;
use crate::{Frontend, Options, Purpose, Shards, Stripes};
use bytes::Bytes;
use env::aligned::joined;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use types::FsError;
use types::limits::{INLINE_FILE_BYTES_MAX, INLINE_WRITE_BYTES_MAX};

/// Files of one stripe. Each has a command of its own.
const FILES_MAX: usize = 64;
/// A file of so many of the shortest full stripes has one of its own.
const SHARES_BELOW: u64 = 8;
/// Files that come to less than so many of them together are left for folding, which finds more: a stripe of little takes
/// more on drives than they were promised.
const WORTH_A_STRIPE: u64 = 4;
/// Files that come to less than so many of them together wait longer for more: headers take the less, the longer a stripe is.
const WELL_FILLED: u64 = 16;
/// So many times as long as a file waits alone.
const PATIENCE: u32 = 3;

/// A file that is written back, by nobody else meanwhile.
struct File {
    node: Held,
    _alone: OwnedMutexGuard<()>,
    taken: Taken,
}

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// Parts files, of which those of one slot stand together, into those to be written back together.
    pub(crate) fn parties(&self, nodes: Vec<Held>) -> Vec<Vec<Held>> {
        let bytes_max = self.0.stripes.stripe_bytes_max() as u64;
        let (mut parties, mut sharing, mut filled): (Vec<Vec<Held>>, _, _) = (Vec::new(), None, 0);
        let (small, others): (Vec<Held>, Vec<Held>) =
            nodes.into_iter().partition(|node| self.shares(&node.state.lock()));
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

    /// Whether a file has just been written, with too much for its inode and too little for a stripe of its own. Of one that
    /// grows or changes little by little, each piece would stay where it is; folding joins them.
    fn shares(&self, state: &State) -> bool {
        let full = self.0.stripes.stripe_bytes_full() as u64;
        let bytes = state.dirty.bytes();
        let is_new = state.change_kept == 0 && state.failures == 0 && state.dirty.is_from_the_start();
        is_new && bytes > INLINE_FILE_BYTES_MAX as u64 && bytes < full * SHARES_BELOW
    }

    /// Whether more files may come to share a stripe with these, if all wait a little longer.
    pub(crate) fn may_grow(&self, party: &[Held], now: Duration) -> bool {
        let Options { dirty_age, dirty_bytes_max, .. } = self.0.options;
        let mut bytes = 0;
        let may_wait = |node: &Held| {
            let state = node.state.lock();
            bytes += state.dirty.bytes();
            let since = state.dirty_since.unwrap_or_default();
            self.shares(&state) && now.saturating_sub(since) < dirty_age * PATIENCE
        };
        let is_roomy = self.0.dirty_bytes.load(Ordering::Relaxed) <= dirty_bytes_max / 2;
        is_roomy
            && party.iter().all(may_wait)
            && bytes < WELL_FILLED * self.0.stripes.stripe_bytes_full() as u64
    }

    /// As [`Self::flush`] of each, where nobody waits for one of them.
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
            // Whoever waited here for one while it has another might wait for ever.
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
        // The stripe comes with the first, before the others refer to it.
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

    /// Writes all into one stripe. What each file commits of it comes back; nothing where they do not fit one, or are not
    /// worth it.
    async fn write_shared(&self, files: &VecDeque<File>) -> VecDeque<VecDeque<Batch>> {
        let Some(first) = files.front() else { return VecDeque::new() };
        let bytes: u64 = files.iter().map(|file| file.taken.dirty.bytes()).sum();
        let least = WORTH_A_STRIPE * self.0.stripes.stripe_bytes_full() as u64;
        // Somebody may have written more since they were chosen.
        if !(least..=self.0.stripes.stripe_bytes_max() as u64).contains(&bytes) {
            return VecDeque::new();
        }
        let (mut parts, mut at) = (Vec::new(), 0);
        let mut lay = |(offset, run): (u64, Vec<Bytes>)| {
            // All of them are shorter than a stripe.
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
        let written = self.0.stripes.write(Purpose::Promised, first.node.file.fs, laid.stripe, joined(parts));
        let Ok(place) = written.await else { return VecDeque::new() };
        let laid = Arc::new(laid);
        let mut shares: VecDeque<VecDeque<Batch>> =
            runs.iter().map(|runs| batches_of(place, laid.clone(), runs).into()).collect();
        shares.iter_mut().skip(1).flatten().for_each(|batch| batch.stripes.clear());
        shares
    }

    /// Lets the file have its share of a stripe, or writes it back by itself.
    async fn finish(&self, file: File, share: Option<VecDeque<Batch>>) -> Result<(), FsError> {
        let _told = TellOfEnd(&self.0.write_back_ended);
        let (of, taken) = (file.node.file, &file.taken);
        let mut result = Err(FsError::Invalid);
        if let Some(batches) = share {
            result = self.commit_taken(of, taken, batches).await;
        }
        // The stripe is gone where whoever had a part of it has been removed meanwhile.
        if matches!(result, Err(FsError::Invalid)) {
            result = self.write_back(of, taken, INLINE_WRITE_BYTES_MAX).await;
        }
        self.written_back(&file.node, result)
    }
}
