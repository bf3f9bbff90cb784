//! The anchor's leader lease.
//!
//! A voter that accepts a ping promises not to vote in the anchor, not even for itself, for [`PROMISE`] after
//! it received the ping. The leader holds its lease for [`LEASE`] after it sent a ping that a quorum accepted.
//! Any election needs a voter of that quorum, so it cannot be won while the lease lasts. All times are
//! durations on clocks that run during a suspend; no two clocks are compared.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a voter does not vote after a ping.
pub(super) const PROMISE: Duration = Duration::from_millis(2000);

/// How long a ping extends the lease. The difference to [`PROMISE`] allows for clock rates that differ by a
/// factor of up to 1.25.
pub(super) const LEASE: Duration = Duration::from_millis(1600);

/// How long a voter that has supported a candidate leaves it to win.
const DEFERENCE: Duration = Duration::from_millis(1000);

/// When the leader's lease expires. Only the supervisor writes it.
#[derive(Default)]
pub(super) struct Lease {
    until_ns: AtomicU64,
}

impl Lease {
    pub(super) fn until(&self) -> Duration {
        Duration::from_nanos(self.until_ns.load(Ordering::SeqCst))
    }

    pub(super) fn extend(&self, until: Duration) {
        self.until_ns.fetch_max(u64::try_from(until.as_nanos()).unwrap_or(0), Ordering::SeqCst);
    }

    pub(super) fn revoke(&self) {
        self.until_ns.store(0, Ordering::SeqCst);
    }
}

/// What keeps this voter from voting in the anchor.
#[derive(Debug, Default)]
pub(super) struct Promises {
    /// The highest term that it has voted in or promised to. Leaders of earlier terms get no promise.
    pub(super) term: u64,
    /// No lease of this or an earlier term is valid.
    pub(super) released: u64,
    /// The latest promise: the leader's term, and the end.
    given: (u64, Duration),
    /// The end of a promise that it may have given before it restarted.
    inherited_until: Duration,
    /// The end of its own lease.
    own_until: Duration,
    /// It starts no election before this time. Not needed for safety.
    deferring_until: Duration,
    /// It is starting an election whose term is not known yet.
    is_campaigning: bool,
    /// The leader has asked it to take over.
    pub(super) is_successor: bool,
    /// The group is being dissolved, so it gives no further promise.
    pub(super) is_frozen: bool,
    /// Notified by each release, since only a release makes [`Promises::may_campaign_at`] earlier.
    pub(super) on_release: Arc<Notify>,
}

impl Promises {
    pub(super) fn new(term: u64, restarted_at: Option<Duration>) -> Promises {
        let inherited_until = restarted_at.map_or(Duration::ZERO, |at| at + PROMISE);
        Promises { term, inherited_until, ..Promises::default() }
    }

    /// For a voter that has given no promise, and expects a leader's ping soon.
    pub(super) fn deferring(term: u64, now: Duration) -> Promises {
        Promises { term, deferring_until: now + DEFERENCE, ..Promises::default() }
    }

    /// Promises the leader of `term` not to vote, if that is possible.
    pub(super) fn promise(&mut self, term: u64, now: Duration) -> bool {
        let is_possible =
            term >= self.term && term > self.released && !self.is_campaigning && !self.is_frozen;
        if is_possible {
            (self.term, self.given, self.is_successor) = (term, (term, now + PROMISE), false);
        }
        is_possible
    }

    /// The leader's own promise for a lease until `until`, if it can give one.
    pub(super) fn promise_self(&mut self, term: u64, until: Duration) -> bool {
        let is_possible = term >= self.term;
        if is_possible {
            (self.term, self.own_until) = (term, until.max(self.own_until));
        }
        is_possible
    }

    /// This voter has revoked its lease of `term`.
    pub(super) fn release_self(&mut self, term: u64) {
        (self.own_until, self.released) = (Duration::ZERO, self.released.max(term));
        self.on_release.notify_one();
    }

    /// Another voter reports that `term` is released. With `defer`, a successor has been chosen.
    pub(super) fn release(&mut self, term: u64, defer: bool, now: Duration) {
        if term > self.released && defer {
            self.deferring_until = now + DEFERENCE;
        }
        self.released = self.released.max(term);
        self.on_release.notify_one();
    }

    /// The term of the last leader that it has promised to.
    pub(super) fn promised_term(&self) -> u64 {
        self.given.0
    }

    fn bound_until(&self) -> Duration {
        let given = if self.given.0 > self.released { self.given.1 } else { Duration::ZERO };
        given.max(self.inherited_until).max(self.own_until)
    }

    pub(super) fn may_vote(&self, now: Duration) -> bool {
        now >= self.bound_until()
    }

    /// When it may start an election.
    pub(super) fn may_campaign_at(&self) -> Duration {
        self.bound_until().max(self.deferring_until)
    }

    /// Raft has granted a vote in `term`. Returns whether the candidate may learn of it: a promise may have
    /// been given while the vote was written.
    pub(super) fn voted(&mut self, term: u64, now: Duration) -> bool {
        (self.term, self.deferring_until) = (self.term.max(term), now + DEFERENCE);
        self.may_vote(now)
    }

    /// Whether it may vote for itself. If so, it promises nothing until [`Promises::campaigned`].
    pub(super) fn begin_campaign(&mut self, now: Duration) -> bool {
        self.is_campaigning = self.may_vote(now);
        self.is_campaigning
    }

    pub(super) fn campaigned(&mut self, term: u64) {
        (self.term, self.is_campaigning, self.is_successor) = (self.term.max(term), false, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const NOW: Duration = Duration::from_secs(100);

    #[test]
    fn a_release_wakes_the_elections_and_a_ping_does_not() {
        let mut promises = Promises::new(3, None);
        let is_woken = |promises: &Promises| promises.on_release.notified().now_or_never().is_some();
        assert!(promises.promise(3, NOW) && !is_woken(&promises));
        promises.release(3, false, NOW);
        assert!(is_woken(&promises) && !is_woken(&promises));
        promises.release_self(4);
        assert!(is_woken(&promises));
    }

    #[test]
    fn a_promise_holds_until_it_expires_or_its_term_is_released() {
        let mut promises = Promises::new(3, None);
        assert!(!promises.promise(2, NOW) && promises.may_vote(NOW));
        assert!(promises.promise(3, NOW));
        assert!(!promises.may_vote(NOW + LEASE) && !promises.begin_campaign(NOW));
        assert!(promises.may_vote(NOW + PROMISE));
        promises.release(2, false, NOW);
        assert!(!promises.may_vote(NOW));
        promises.release(3, false, NOW);
        assert!(!promises.promise(3, NOW) && promises.may_vote(NOW));
    }

    #[test]
    fn a_restarted_voter_waits_whatever_is_released() {
        let mut promises = Promises::new(3, Some(NOW));
        promises.release(3, false, NOW);
        assert!(!promises.may_vote(NOW + LEASE) && promises.may_vote(NOW + PROMISE));
    }

    #[test]
    fn a_vote_and_a_promise_exclude_each_other_in_either_order() {
        let mut promises = Promises::new(3, None);
        assert!(promises.voted(4, NOW));
        assert!(!promises.promise(3, NOW) && !promises.promise_self(3, NOW + LEASE));
        assert!(promises.promise(4, NOW) && !promises.voted(5, NOW));
        assert!(promises.begin_campaign(NOW + PROMISE) && !promises.promise(9, NOW + PROMISE));
    }
}
