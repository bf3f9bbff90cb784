//! Quotas in the frontend. The metadata side is `namespace::quotas`, which keeps the usage of each slot.
//!
//! The frontend sums that usage, and admits a change only if the sum, the changes in progress and the change
//! itself stay within all limits. Data that has been admitted is never refused at write-back.
//!
//! - `books`: limits, usage and reservations in memory.
//! - `load`: fills the books, and follows the notes in replies.
//! - `admit`: checks commands and writes.
//! - `moves`: renames and links across directory quotas.
//! - `manage`: setting, removing and listing quotas, and their effect on `statfs`.
//! - `owners`: usage, reservations and admission with several owners.
//! - `upkeep`: the background task that counts existing files and relabels trees.

mod admit;
mod books;
mod load;
mod manage;
mod moves;
mod owners;
pub(crate) mod recycle;
mod snapshots;
mod upkeep;

pub use manage::{QuotaInfo, QuotaList, TENANT_QUOTAS};
pub use namespace::quotas::records::{
    Amount as QuotaAmount, Limit as QuotaLimit, Limits as QuotaLimits, Target as QuotaTarget,
};

pub(crate) use admit::{Growth, Timeout, growth};
pub(crate) use books::Refusal;
pub(crate) use owners::{QuotaCall, QuotaNews};
pub(crate) use upkeep::run;

use books::{Books, Key, Need};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use types::{FsId, Time};

crate::core::service! {
    /// Quotas: their records, their usage, and the admission of changes.
    pub Quotas(Arc<QuotaState>)
}

/// The quotas of all filesystems and tenants.
#[derive(Default)]
pub struct QuotaState {
    /// Taken after a file's state, never before.
    books: Mutex<Books>,
    /// Whether there are any books, so that commands and writes need no lock otherwise.
    any: AtomicBool,
    /// Held while quota records are read and entered, so that an older one never replaces a newer one.
    loading: AsyncMutex<()>,
    /// Signalled when the background task has work.
    more: Notify,
    /// A filesystem has been created or removed.
    filesystems_changed: AtomicBool,
    /// When the frontend started, on the monotonic clock.
    started: Duration,
    /// Requests refused since then.
    refused: AtomicU64,
}

impl QuotaState {
    pub(crate) fn new(started: Duration) -> Arc<QuotaState> {
        Arc::new(QuotaState { started, ..QuotaState::default() })
    }

    fn has_book(&self, fs: FsId) -> bool {
        self.any.load(Ordering::Acquire) && self.books.lock().get(fs).is_some()
    }

    /// Whether any limit applies in a filesystem.
    pub(crate) fn apply_to(&self, fs: FsId) -> bool {
        self.any.load(Ordering::Acquire) && self.books.lock().has_limits(fs)
    }

    /// Edits a filesystem's book, which is created if need be.
    fn edit<T>(&self, fs: FsId, edit: impl FnOnce(&mut books::Book) -> T) -> T {
        self.any.store(true, Ordering::Release);
        edit(self.books.lock().open(fs))
    }

    /// Reserves all of `need`, or nothing. With `force`, limits are ignored.
    fn reserve(self: &Arc<Self>, need: Need, now: Time, force: bool) -> Result<Reservation, Refusal> {
        self.books.lock().reserve(&need, now.seconds, force)?;
        Ok(Reservation { quotas: self.clone(), held: need })
    }
}

/// Usage that has been admitted and is not committed yet. It ends when this is dropped.
pub(crate) struct Reservation {
    quotas: Arc<QuotaState>,
    held: Need,
}

impl Reservation {
    fn holds(&self, key: Key) -> bool {
        self.held.iter().any(|(held, _)| *held == key)
    }

    fn merge(&mut self, mut other: Reservation) {
        for (key, amount) in std::mem::take(&mut other.held) {
            match self.held.iter_mut().find(|(held, _)| *held == key) {
                Some((_, held)) => *held = held.plus(amount),
                None => self.held.push((key, amount)),
            }
        }
    }

    /// Shrinks a file's reservation to its dirty bytes, which is the most that their write-back can add.
    pub(crate) fn shrink(reservation: &mut Option<Reservation>, dirty_bytes: u64) {
        reservation.take_if(|_| dirty_bytes == 0);
        let Some(Reservation { quotas, held }) = reservation else { return };
        for (key, amount) in held.iter_mut().filter(|(_, amount)| amount.bytes > dirty_bytes) {
            let excess = QuotaAmount { bytes: amount.bytes - dirty_bytes, files: 0 };
            quotas.books.lock().release(*key, excess);
            amount.bytes = dirty_bytes;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if !self.held.is_empty() {
            let mut books = self.quotas.books.lock();
            self.held.iter().for_each(|(key, amount)| books.release(*key, *amount));
        }
    }
}
