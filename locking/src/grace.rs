//! The grace period after a restart, in which clients reclaim their opens and locks (RFC 8881 section 8.4.2).
//!
//! The server durably records which kinds of state each client may hold ([`Holds`]). After a restart,
//! [`Grace`] delays only the requests that could conflict with a reclaim of those kinds. The period ends when
//! every recorded client has finished reclaiming or has ended.

use crate::{Client, ShareAccess};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The kinds of state that a client may have. Each is recorded from before its first grant until the client ends.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Holds {
    /// Opens.
    pub opens: bool,
    /// Opens that deny something to others.
    pub denies: bool,
    /// Locks.
    pub locks: bool,
}

impl Holds {
    /// None.
    pub const NOTHING: Holds = Holds { opens: false, denies: false, locks: false };
    /// A lock.
    pub const LOCK: Holds = Holds { opens: false, denies: false, locks: true };

    /// An open that denies this.
    #[must_use]
    pub fn open(deny: ShareAccess) -> Holds {
        Holds { opens: true, denies: deny != ShareAccess::NONE, locks: false }
    }

    /// Both together.
    #[must_use]
    pub const fn and(self, other: Holds) -> Holds {
        Holds {
            opens: self.opens || other.opens,
            denies: self.denies || other.denies,
            locks: self.locks || other.locks,
        }
    }

    /// The kinds that are in both.
    #[must_use]
    pub const fn within(self, other: Holds) -> Holds {
        Holds {
            opens: self.opens && other.opens,
            denies: self.denies && other.denies,
            locks: self.locks && other.locks,
        }
    }

    /// Whether a client with this record may reclaim `claim`. An open that excludes no client needs only some record.
    #[must_use]
    pub fn admits(self, claim: Holds) -> bool {
        self != Holds::NOTHING && (self.denies || !claim.denies) && (self.locks || !claim.locks)
    }
}

/// The clients that may still reclaim. The grace period is over when none is left.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Grace {
    owed: BTreeMap<Client, Holds>,
}

impl Grace {
    /// A grace period for those of the recorded clients that held any state.
    #[must_use]
    pub fn new(recorded: impl IntoIterator<Item = (Client, Holds)>) -> Grace {
        Grace { owed: recorded.into_iter().filter(|(_, holds)| *holds != Holds::NOTHING).collect() }
    }

    /// Whether the grace period has ended.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.owed.is_empty()
    }

    /// Whether the client may reclaim.
    #[must_use]
    pub fn owes(&self, client: Client) -> bool {
        self.owed.contains_key(&client)
    }

    /// What the client may reclaim, unless it has finished.
    #[must_use]
    pub fn owed_to(&self, client: Client) -> Option<Holds> {
        self.owed.get(&client).copied()
    }

    /// The clients that may still reclaim.
    pub fn owed(&self) -> impl Iterator<Item = Client> {
        self.owed.keys().copied()
    }

    /// The client has finished reclaiming, or has ended. Returns whether this ends the grace period.
    pub fn settle(&mut self, client: Client) -> bool {
        self.owed.remove(&client).is_some() && self.is_over()
    }

    /// Whether a new lock must wait, because a conflicting lock could be reclaimed.
    #[must_use]
    pub fn delays_locks(&self) -> bool {
        self.any(|holds| holds.locks)
    }

    /// Whether a new open must wait, because an open whose share mode conflicts could be reclaimed.
    #[must_use]
    pub fn delays_open(&self, deny: ShareAccess) -> bool {
        self.any(|holds| holds.denies || holds.opens && deny != ShareAccess::NONE)
    }

    /// Whether I/O without an open must wait. A reclaiming client is exempt: its I/O only restores its state.
    #[must_use]
    pub fn delays_use(&self, client: Client) -> bool {
        !self.owes(client) && self.any(|holds| holds.denies)
    }

    /// Whether a delete or a replacement that share reservations can deny must wait.
    #[must_use]
    pub fn delays_removal(&self) -> bool {
        self.any(|holds| holds.denies)
    }

    /// Whether an open of an unlinked inode may be reclaimed.
    #[must_use]
    pub fn keeps_orphans(&self) -> bool {
        self.any(|holds| holds.opens)
    }

    fn any(&self, what: impl Fn(&Holds) -> bool) -> bool {
        self.owed.values().any(what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPENS: Holds = Holds { opens: true, denies: false, locks: false };
    const WRITE: ShareAccess = ShareAccess::WRITE;

    #[test]
    fn only_what_could_be_in_the_way_of_a_claim_waits() {
        let nobody = Grace::new([(Client(1), Holds::NOTHING)]);
        assert!(nobody.is_over() && !nobody.owes(Client(1)));
        assert!(!nobody.delays_locks() && !nobody.delays_open(WRITE) && !nobody.keeps_orphans());

        let opens = Grace::new([(Client(1), OPENS)]);
        assert!(
            !opens.delays_locks() && !opens.delays_open(ShareAccess::NONE) && !opens.delays_use(Client(2))
        );
        assert!(opens.delays_open(WRITE) && opens.keeps_orphans());

        let denies = Grace::new([(Client(1), Holds::open(WRITE))]);
        assert!(denies.delays_open(ShareAccess::NONE) && denies.delays_use(Client(2)));
        assert!(!denies.delays_use(Client(1)), "it restores what it had");

        let locks = Grace::new([(Client(1), OPENS.and(Holds::LOCK))]);
        assert!(locks.delays_locks() && !locks.delays_open(ShareAccess::NONE));
    }

    #[test]
    fn it_ends_with_the_last_who_is_owed_something() {
        let mut grace =
            Grace::new([(Client(1), OPENS), (Client(2), Holds::LOCK), (Client(3), Holds::NOTHING)]);
        assert!(!grace.settle(Client(3)) && !grace.settle(Client(1)) && !grace.settle(Client(1)));
        assert_eq!(grace.owed().collect::<Vec<_>>(), [Client(2)]);
        assert!(grace.settle(Client(2)) && grace.is_over());
        assert!(!grace.settle(Client(2)), "it has ended before");
    }
}
