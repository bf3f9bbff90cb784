//! Looking at a split directory that many change: its parts never stand still together, and of so many one is always locked.
//!
//! Who has looked in vain a few times waits once for all transactions that are under way. Those that hold something after that have
//! begun later than the look, and need not be seen: counts and times of parts, and pages of listings, are read past their locks then.

use super::Stop;
use crate::{Frontend, Shards, Stripes};
use bytes::Bytes;
use map::{MapError, OrderedMap, Visit};
use metadata::Locking;
use namespace::keys::{self, kind};
use namespace::queries::Answer;
use std::cell::Cell;

/// Looks in vain, after which base and parts of a split directory count each as it was when it was read.
pub(super) const EXACT_READ_TRIES: usize = 4;

impl<S: Shards, D: Stripes> Frontend<S, D> {
    pub(super) async fn look_patiently<T>(
        &self,
        far: bool,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Result<T, Stop> {
        self.patiently(|passes| self.look_through(far, passes, &query)).await
    }

    /// As [`Self::look_at_each`], for a page of a listing.
    pub(crate) async fn look_at_page<T>(
        &self,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Result<T, Stop> {
        let locking = |passes| if passes { Locking::Nobody } else { Locking::AllOthers(None) };
        self.patiently(|passes| self.look_at_each(locking(passes), &query)).await
    }

    /// `look` is told whether it may pass locks.
    async fn patiently<T, F>(&self, look: impl Fn(bool) -> F) -> Result<T, Stop>
    where
        F: Future<Output = Result<T, Stop>>,
    {
        for _ in 0..EXACT_READ_TRIES {
            let locked = match look(false).await {
                Err(Stop::Locked(locked)) => locked,
                outcome => return outcome,
            };
            Box::pin(self.0.shards.unlocked(locked)).await;
        }
        look(Box::pin(self.0.shards.settled()).await).await
    }
}

/// Views, with the parts of directories out of `past` ones, if there are any.
pub(super) struct RelaxedViews<'a, V> {
    views: &'a V,
    past: Option<&'a V>,
    missed: Cell<bool>,
}

impl<'a, V> RelaxedViews<'a, V> {
    pub(super) fn new(views: &'a V, past: Option<&'a V>) -> Self {
        RelaxedViews { views, past, missed: Cell::new(false) }
    }

    /// Whether something has to be fetched for the past ones.
    pub(super) fn has_missed(&self) -> bool {
        self.missed.get()
    }
}

impl<V: OrderedMap> OrderedMap for RelaxedViews<'_, V> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let past = self.past.filter(|_| matches!(keys::parse_kind(key), Some((_, kind::PART))));
        match past.map(|past| past.get(key)) {
            // One that is not there may be about to be made.
            None | Some(Ok(None)) => self.views.get(key),
            Some(found) => {
                self.missed.set(self.missed.get() || found == Err(MapError::Absent));
                found
            }
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.views.scan(from, to, visit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.views.scan_back(from, to, visit)
    }
}
