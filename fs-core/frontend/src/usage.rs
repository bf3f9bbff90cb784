//! Space usage of files, summed over this owner's slots. All counters are read once; after that, only those of slots
//! that changed.

use crate::Frontend;
use crate::metadata_read::read;
use map::OrderedMap;
use namespace::queries::accounts;
use namespace::records::Account;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex as AsyncMutex;
use types::{FsError, Slot};

const WORDS: usize = 65_536 / 64;
/// Slots read in one step.
const SLOTS: usize = 64;

/// This frontend's cached usage counters. Bounded by the number of slots.
pub(crate) struct Ledger {
    stale: Mutex<Stale>,
    /// Locked while the sums are refreshed.
    sums: AsyncMutex<Sums>,
    /// Bytes of small writes in `sums`.
    inline: AtomicU64,
    /// Bytes of small writes committed since `sums` was refreshed.
    inline_since: AtomicU64,
    /// The total of `sums`.
    total: Mutex<Account>,
    /// Preallocated bytes in `sums`.
    reserved: AtomicU64,
}

/// Slots whose usage counters may have changed since they were read, one bit each.
struct Stale {
    any: bool,
    /// Any slot's cached counters may be wrong.
    all: bool,
    bits: Vec<u64>,
}

/// The usage counters as last read.
#[derive(Default)]
pub(crate) struct Sums {
    /// Over all slots.
    pub(crate) total: Account,
    /// Per slot, for slots with any usage.
    pub(crate) slots: BTreeMap<Slot, Account>,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            stale: Mutex::new(Stale { any: true, all: true, bits: vec![0; WORDS] }),
            sums: AsyncMutex::default(),
            inline: AtomicU64::new(0),
            inline_since: AtomicU64::new(0),
            total: Mutex::default(),
            reserved: AtomicU64::new(0),
        }
    }
}

impl Stale {
    fn mark(&mut self, slot: Slot) {
        self.any = true;
        self.bits[usize::from(slot.0) / 64] |= 1 << (slot.0 % 64);
    }

    /// Returns the marked slots and clears all marks.
    fn take(&mut self) -> Vec<Slot> {
        let mut slots = Vec::new();
        for (at, word) in self.bits.iter_mut().enumerate().filter(|(_, word)| **word != 0) {
            // There are 1,024 words.
            let bits = (0..64u16).filter(|bit| *word >> bit & 1 == 1);
            slots.extend(bits.map(|bit| Slot(at as u16 * 64 + bit)));
            *word = 0;
        }
        (self.any, self.all) = (false, false);
        slots
    }
}

impl Sums {
    fn set(&mut self, slot: Slot, account: Account) {
        let before = if account == Account::default() {
            self.slots.remove(&slot)
        } else {
            self.slots.insert(slot, account)
        };
        self.total = self.total.plus(&account).minus(&before.unwrap_or_default());
    }
}

impl Ledger {
    /// The total as last read.
    pub(crate) fn last_total(&self) -> Account {
        *self.total.lock()
    }

    /// This owner's part of [`crate::Frontend::inline_bytes`].
    pub(crate) fn inline(&self) -> u64 {
        self.inline.load(Ordering::Acquire).saturating_add(self.inline_since.load(Ordering::Acquire))
    }

    /// Marks the usage counters of these slots as stale.
    pub(crate) fn mark(&self, slots: &[Slot]) {
        if !slots.is_empty() {
            let mut stale = self.stale.lock();
            slots.iter().for_each(|slot| stale.mark(*slot));
        }
    }

    /// Marks all slots as stale, for when it is unknown which have changed.
    pub(crate) fn mark_all(&self) {
        let mut stale = self.stale.lock();
        (stale.any, stale.all) = (true, true);
    }
}

/// Guards a refresh after the marks were cleared. If the refresh fails or is cancelled, it is unknown which
/// slots have changed, so dropping the guard marks them all.
struct Unread<'a> {
    ledger: &'a Ledger,
    done: bool,
}

impl Unread<'_> {
    fn has_been(mut self) {
        self.done = true;
    }
}

impl Drop for Unread<'_> {
    fn drop(&mut self) {
        if !self.done {
            self.ledger.mark_all();
        }
    }
}

impl Frontend {
    /// Records an acknowledged commit that stores `bytes` inline in the metadata.
    pub(crate) fn note_inline(&self, bytes: u64) {
        self.ledger.inline_since.fetch_add(bytes, Ordering::AcqRel);
        self.maintenance().activity.kept.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Bytes of small writes stored inline in the metadata until they are destaged. An upper bound, which is
    /// exact after [`Self::with_ledger`] has refreshed it, as startup does.
    pub(crate) fn inline_bytes(&self) -> u64 {
        self.ledger.inline().saturating_add(self.peers().inline.load(Ordering::Acquire))
    }

    /// Bytes of files that are preallocated and were never written. An upper bound, because every
    /// preallocation refreshes the sums.
    pub(crate) fn preallocated_bytes(&self) -> u64 {
        self.ledger
            .reserved
            .load(Ordering::Acquire)
            .saturating_add(self.peers().reserved.load(Ordering::Acquire))
    }

    /// Refreshes the sums and passes them to `look`. They include every command acknowledged before the call,
    /// but only the finished parts of a transaction, and those of other owners only once their notices have come.
    pub(crate) async fn with_ledger<T>(&self, look: impl FnOnce(&Sums) -> T) -> Result<T, FsError> {
        let ledger = &self.ledger;
        let mut sums = ledger.sums.lock().await;
        // Take the marks before the view: a change in between is in the view and is marked again. A commit
        // marks its slots before it adds to `inline_since`, so everything counted there now is in the view
        // or marked.
        let in_view = ledger.inline_since.load(Ordering::Acquire);
        let (all, slots) = {
            let mut stale = ledger.stale.lock();
            if !stale.any {
                ledger.inline_since.fetch_sub(in_view, Ordering::AcqRel);
                return Ok(look(&sums));
            }
            (stale.all, stale.take())
        };
        let unread = Unread { ledger, done: false };
        // Transactions that are acknowledged but not finished are not in the view.
        let mut held = self.shards.held_own().await.map_err(|error| {
            tracing::warn!(%error, "a shard cannot be read");
            FsError::Delay
        })?;
        held.retain(|slot| self.owners().owns_slot(*slot));
        ledger.mark(&held);
        if all {
            self.read_sums(&mut sums).await?;
        } else {
            let view = self.stale_view();
            for slot in slots {
                let look =
                    |map: &dyn OrderedMap| self.undecodable.skip(map, |map| accounts::of_slot(map, slot));
                sums.set(slot, read(&view, look).await?);
            }
        }
        unread.has_been();
        *ledger.total.lock() = sums.total;
        ledger.reserved.store(sums.total.reserved, Ordering::Release);
        ledger.inline.store(sums.total.unfolded_bytes, Ordering::Release);
        ledger.inline_since.fetch_sub(in_view, Ordering::AcqRel);
        Ok(look(&sums))
    }

    async fn read_sums(&self, sums: &mut Sums) -> Result<(), FsError> {
        *sums = Sums::default();
        let mut from = Some(Slot(0));
        while let Some(slot) = from {
            let look =
                |map: &dyn OrderedMap| self.undecodable.skip(map, |map| accounts::of_slots(map, slot, SLOTS));
            let (found, next) = self.peers().read_owned(&self.stale_view(), look).await?;
            found.into_iter().for_each(|(slot, account)| sums.set(slot, account));
            from = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_slots_are_taken_once() {
        let mut stale = Stale { any: false, all: false, bits: vec![0; WORDS] };
        let slots = [0, 63, 64, 1000, u16::MAX].map(Slot);
        slots.iter().chain(&slots).for_each(|slot| stale.mark(*slot));
        assert!(stale.any);
        assert_eq!(stale.take(), slots);
        assert!(stale.take().is_empty() && !stale.any);
    }

    #[test]
    fn sums_follow_their_slots() {
        let mut sums = Sums::default();
        let account = |used| Account { used, stripes: 1, ..Account::default() };
        sums.set(Slot(1), account(5));
        sums.set(Slot(2), account(7));
        sums.set(Slot(1), account(1));
        assert_eq!((sums.total.used, sums.total.stripes), (8, 2));
        sums.set(Slot(2), Account::default());
        assert_eq!((sums.total, sums.slots.len()), (account(1), 1));
    }
}
