//! Quotas in the frontend. The metadata side is `namespace::quotas`, which keeps the usage of each slot.
//!
//! The frontend sums that usage, and admits a change only if the sum, the changes in progress and the change
//! itself stay within all limits. Data that has been admitted is never refused at write-back.
//!
//! - `books`: limits, usage and reservations in memory.
//! - `load`: fills the books, and follows the notes in replies.
//! - `admit`: checks commands and writes.
//! - `trees`: reservations for metadata write-behind.
//! - `moves`: renames and links across directory quotas.
//! - `manage`: setting, removing and listing quotas, and their effect on `statfs`.
//! - `owners`: what the first owner and the others exchange.
//! - `upkeep`: the background task that counts existing files and relabels trees.

mod admit;
mod books;
mod load;
mod manage;
mod moves;
mod owners;
pub(crate) mod recycle;
mod snapshots;
mod trees;
mod upkeep;

pub use manage::{QuotaInfo, QuotaList, TENANT_QUOTAS};
pub use namespace::quotas::records::{
    Amount as QuotaAmount, Limit as QuotaLimit, Limits as QuotaLimits, Target as QuotaTarget,
};
pub use trees::TreeCredit;

pub(crate) use admit::{Growth, Timeout, growth};
pub(crate) use books::{Key as QuotaKey, Refusal};
pub(crate) use owners::{QuotaChanges, QuotaLevel, SharedQuotas};
pub(crate) use upkeep::run;

use crate::owners::peers::Resource;
use books::{Books, Key, Need};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use types::FsId;

crate::core::service! {
    /// Quotas: their records, their usage, and the admission of changes.
    pub Quotas(Arc<QuotaState>)
}

/// The quotas of all filesystems and tenants.
#[derive(Default)]
pub struct QuotaState {
    /// Taken after a file's state, never before.
    books: Mutex<Books>,
    credits: Mutex<trees::Credits>,
    /// Whether there are any books, so that commands and writes need no lock otherwise.
    any: AtomicBool,
    /// Held while quota records are read and entered, so that an older one never replaces a newer one.
    loading: AsyncMutex<()>,
    /// Signalled when the background task has work.
    more: Notify,
    /// A filesystem has been created or removed.
    filesystems_changed: AtomicBool,
    /// An owner has restarted, and requests may be waiting for its usage.
    is_reload_urgent: AtomicBool,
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
}

impl Quotas<'_> {
    /// Reserves all of `need`, or nothing. With `force`, limits are ignored.
    fn reserve(self, need: Need, force: bool) -> Result<Reservation, Refusal> {
        let (mut books, is_shared) = (self.state.books.lock(), !self.core.owners().is_alone());
        let mut taken = Vec::new();
        if is_shared && !force {
            taken = books.limited(&need);
            let peers = self.core.peers();
            peers
                .allowances
                .take(&taken)
                .map_err(|(resource, amount)| Refusal::Uncovered(resource, amount))?;
            peers.report_soon();
        }
        books.reserve(&need, self.core.clock.now().seconds, force || is_shared)?;
        Ok(Reservation { quotas: self.state.clone(), held: need, taken })
    }

    /// Ends a reservation of which nothing was used, and keeps its allowances.
    pub(crate) fn cancel(self, mut reservation: Reservation) {
        let mut books = self.state.books.lock();
        self.core.peers().allowances.add(std::mem::take(&mut reservation.taken));
        reservation.held.drain(..).for_each(|(key, amount)| books.release(key, amount));
    }
}

/// Usage that has been admitted and is not committed yet. It ends when this is dropped.
pub(crate) struct Reservation {
    quotas: Arc<QuotaState>,
    held: Need,
    /// The allowances that it was made from.
    taken: Vec<(Resource, u64)>,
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
        let Some(Reservation { quotas, held, .. }) = reservation else { return };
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
