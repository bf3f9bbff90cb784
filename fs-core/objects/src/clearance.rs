//! Whether a store's objects may be deleted, given that a copy of this server may need them too.
//!
//! The tier and the archives ask here. The task that exchanges marks with such copies supplies the results.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long the result of a check holds.
const RESULT_TTL: Duration = Duration::from_secs(60);
/// How long checks are repeated for a deletion that does not ask again.
const DEMAND_TTL: Duration = Duration::from_secs(3600);
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What this run knows about the copies of the server that use one store.
#[derive(Debug, Default)]
pub struct Clearance(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When the last result expires, and whether no copy was running.
    result: Option<(Instant, bool)>,
    wanted_until: Option<Instant>,
    has_been_alone: bool,
    has_rival: bool,
    failures: u64,
}

impl State {
    fn is_alone(&self) -> Option<bool> {
        self.result.filter(|(until, _)| Instant::now() < *until).map(|(_, is_alone)| is_alone)
    }
}

impl Clearance {
    /// Whether a recent check has found no running copy. Otherwise this requests a check.
    pub fn request(&self) -> bool {
        let mut state = self.0.lock();
        let is_alone = state.is_alone() == Some(true);
        state.wanted_until = (!is_alone).then(|| Instant::now() + DEMAND_TTL);
        is_alone
    }

    /// Whether a check has been requested, and the last result has expired.
    pub fn is_check_due(&self) -> bool {
        let state = self.0.lock();
        state.wanted_until > Some(Instant::now()) && state.is_alone().is_none()
    }

    /// Whether any check of this run has found no running copy.
    pub fn has_been_alone(&self) -> bool {
        self.0.lock().has_been_alone
    }

    /// Waits for a check, and returns whether it has found a running copy; false if the store has failed.
    pub async fn finds_running_copy(&self) -> bool {
        let (failures, deadline) = (self.0.lock().failures, Instant::now() + FIRST_CHECK_TIMEOUT);
        while !self.request() && self.0.lock().failures == failures && Instant::now() < deadline {
            if self.0.lock().is_alone() == Some(false) {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Records the result of a check.
    pub fn note_result(&self, is_alone: bool) {
        let mut state = self.0.lock();
        state.result = Some((Instant::now() + RESULT_TTL, is_alone));
        state.has_been_alone |= is_alone;
    }

    /// Records that a check has failed.
    pub fn note_failure(&self) {
        self.0.lock().failures += 1;
    }

    /// Ends the permission to delete, because a copy has left a mark.
    pub fn revoke(&self) {
        self.0.lock().result.take_if(|(_, is_alone)| *is_alone);
    }

    /// Whether a copy has left a mark since the last adoption. It may be switched off, and still need its objects.
    pub fn has_rival(&self) -> bool {
        self.0.lock().has_rival
    }

    /// Sets [`Self::has_rival`]. A change makes the last result void.
    pub fn set_rival(&self, has_rival: bool) {
        let mut state = self.0.lock();
        if std::mem::replace(&mut state.has_rival, has_rival) != has_rival {
            state.result = None;
        }
    }
}
