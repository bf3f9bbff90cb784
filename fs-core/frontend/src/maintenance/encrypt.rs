//! Encrypts the data that a filesystem had before it got a key, by moving its extents as compaction does.
//!
//! The job keeps no position: each pass looks for stripes without a key. Stripes that only snapshots or clones refer
//! to cannot be moved, so the filesystem counts as converting until those are deleted.

use super::Maintenance;
use super::destage::moves_of_one;
use super::pace::Pace;
use crate::owners::peers::Upkeep;
use crate::writeback::flush::data_error;
use crate::writeback::reservation::Shortfall;
use crate::{Core, Frontend, Purpose, StripeError};
use bytes::BytesMut;
use namespace::Move;
use namespace::encoding;
use namespace::queries::pending;
use namespace::queries::sparse::{Part, all_parts};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use types::{FileId, FsError, FsId, Slot};

/// Records per step.
const LOOK: usize = 64;
/// Extents per new stripe.
const PARTS_MAX: usize = 4096;
/// The pause between passes doubles from the first to the second of these while nothing can be moved.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);

pub(super) async fn run(weak: Weak<Core>, more: Arc<Notify>) {
    let mut pause = PAUSE_MIN;
    loop {
        more.notified().await;
        loop {
            let Some(core) = weak.upgrade() else { return };
            let moved = AtomicU64::new(0);
            if Frontend(core).maintenance().convert_all(&moved).await {
                break;
            }
            pause = if moved.into_inner() > 0 { PAUSE_MIN } else { (2 * pause).min(PAUSE_MAX) };
            if tokio::time::timeout(pause, more.notified()).await.is_ok() {
                pause = PAUSE_MIN;
            }
        }
    }
}

impl Maintenance<'_> {
    /// The bytes of a converting filesystem that were in unencrypted stripes when it was last examined.
    #[must_use]
    pub fn unconverted(self, fs: FsId) -> Option<u64> {
        self.core.encodings().unconverted.lock().get(&fs).copied()
    }

    /// One pass over all converting filesystems. Returns whether none is left.
    async fn convert_all(self, moved: &AtomicU64) -> bool {
        let Ok(all) = self.core.encodings().all_encodings().await else { return false };
        let mut is_done = true;
        for (fs, _) in all.into_iter().filter(|(_, settings)| settings.is_converting) {
            if !self.core.removals().has_files(fs) {
                is_done = false;
                continue;
            }
            let before = moved.load(Ordering::Relaxed);
            let converted = self.convert(fs, moved).await;
            let is_stuck = converted == Ok(false) && moved.load(Ordering::Relaxed) == before;
            let stuck = is_stuck.then(|| {
                "some data stay unencrypted: snapshots hold them, or they are unreadable".to_owned()
            });
            self.note_outcome("encryption", Some(fs), converted.err().map(|it| it.to_string()).or(stuck));
            is_done &= converted.unwrap_or_else(|error| {
                tracing::warn!(filesystem = fs.0, %error, "encrypting existing data failed; will retry");
                false
            });
        }
        is_done
    }

    /// Returns whether the filesystem had no unencrypted stripe left.
    async fn convert(self, fs: FsId, moved: &AtomicU64) -> Result<bool, FsError> {
        self.core.encodings().require_unlocked(fs).await?;
        self.core.encodings().await_changes().await;
        self.core.peers().await_all_owners().await?;
        // Writes that began before the key was set may still bring unencrypted stripes.
        self.core.write_back().stripes_landed().await?;
        let left = self.core.peers().sum_over_owners(Upkeep::CountUnencrypted(fs)).await?;
        if left == 0 {
            self.core.encodings().change_encoding(fs, |settings| settings.is_converting = false).await?;
            self.core.encodings().unconverted.lock().remove(&fs);
            return Ok(true);
        }
        self.core.encodings().unconverted.lock().insert(fs, left);
        moved.fetch_add(self.core.peers().sum_over_owners(Upkeep::Encrypt(fs)).await?, Ordering::Relaxed);
        Ok(false)
    }

    /// The bytes in unencrypted stripes of this owner's slots.
    pub(crate) async fn own_unencrypted(self, fs: FsId) -> Result<u64, FsError> {
        let mut left = 0;
        for slot in self.core.with_ledger(|sums| sums.slots.keys().copied().collect::<Vec<_>>()).await? {
            left += self.unencrypted_in(fs, slot).await?;
        }
        Ok(left)
    }

    /// One pass over this owner's slots. Returns the bytes moved.
    pub(crate) async fn convert_own(self, fs: FsId) -> Result<u64, FsError> {
        let moved = AtomicU64::new(0);
        for slot in self.core.with_ledger(|sums| sums.slots.keys().copied().collect::<Vec<_>>()).await? {
            self.convert_slot(fs, slot, &moved).await?;
        }
        Ok(moved.into_inner())
    }

    async fn unencrypted_in(self, fs: FsId, slot: Slot) -> Result<u64, FsError> {
        let (mut bytes, mut after) = (0, Some(pending::StripeAt { fs, stripe: first_stripe(slot) }));
        loop {
            let page = self.core.query_stale(|map| pending::live_in(map, slot, after, LOOK)).await?;
            let plain = page.iter().filter(|(at, record)| at.fs == fs && !record.is_encrypted());
            bytes += plain.map(|(_, record)| u64::from(record.length)).sum::<u64>();
            after = page.last().map(|(at, _)| *at).filter(|at| at.fs == fs);
            if after.is_none() {
                return Ok(bytes);
            }
            tokio::task::yield_now().await;
        }
    }

    async fn convert_slot(self, fs: FsId, slot: Slot, moved: &AtomicU64) -> Result<(), FsError> {
        let (mut data, mut moves, mut from) = (BytesMut::new(), Vec::new(), None);
        let most = self.core.stripes.stripe_bytes_max();
        loop {
            let (found, next) = self.core.query_stale(|map| all_parts(map, fs, slot, from, LOOK)).await?;
            // A longer extent waits until all drives are back.
            for part in found.into_iter().filter(|part| part.length as usize <= most) {
                let record = self.core.query_stale(|map| encoding::stripe(map, fs, part.stripe)).await?;
                let Some(record) = record.filter(|record| !record.is_encrypted()) else { continue };
                let Part { ino, offset, length, stripe, .. } = part;
                if data.len() + length as usize > most || moves.len() == PARTS_MAX {
                    self.convert_parts(fs, data.split(), std::mem::take(&mut moves), moved).await?;
                }
                match self
                    .core
                    .encodings()
                    .read_plain(stripe, &record, part.at()..part.at().saturating_add(length))
                    .await
                {
                    Ok(bytes) => {
                        // A stripe is at most 16 MiB long.
                        moves.push(Move { ino, offset, length, seen: part.seen(), at: data.len() as u32 });
                        data.extend_from_slice(&bytes);
                    }
                    // Freed concurrently; otherwise the next pass finds it again.
                    Err(StripeError::Gone(_)) => {}
                    Err(StripeError::Failed(error)) if !record.is_tiered() => {
                        tracing::warn!(stripe = stripe.0, error, "encryption skips an unreadable stripe");
                    }
                    Err(error) => return Err(data_error(error)),
                }
            }
            from = next;
            if from.is_none() {
                return self.convert_parts(fs, data, moves, moved).await;
            }
            tokio::task::yield_now().await;
        }
    }

    async fn convert_parts(
        self,
        fs: FsId,
        data: BytesMut,
        moves: Vec<Move>,
        moved: &AtomicU64,
    ) -> Result<(), FsError> {
        let Some(first) = moves.first() else { return Ok(()) };
        let (start, mut pace, bytes) = (self.core.clock.monotonic(), Pace::awaited(), AtomicU64::new(0));
        let room = self
            .core
            .write_back()
            .reserve_after_garbage(|| {
                self.core.write_back().reserve_for_destaging(data.len()).ok_or(Shortfall::Full)
            })
            .await?;
        let laid = self.core.write_back().stripe_id(FileId { fs, ino: first.ino }).await?;
        let new = self.core.encodings().write_stripe(Purpose::Ordinary, fs, laid.stripe, data.freeze()).await;
        drop(room);
        let commands = moves.chunks(moves_of_one(&pace)).map(<[Move]>::to_vec).collect();
        self.relocate(fs, new.map_err(data_error)?, commands, &bytes, &mut pace).await?;
        let bytes = bytes.into_inner();
        moved.fetch_add(bytes, Ordering::Relaxed);
        if let Some(left) = self.core.encodings().unconverted.lock().get_mut(&fs) {
            *left = left.saturating_sub(bytes);
        }
        self.yield_to_clients(self.core.clock.monotonic().saturating_sub(start)).await;
        Ok(())
    }
}

/// Precedes all stripes of `slot`, whose numbers begin at 1.
fn first_stripe(slot: Slot) -> types::StripeId {
    types::StripeId(types::InodeId::new(slot, 0).0)
}
