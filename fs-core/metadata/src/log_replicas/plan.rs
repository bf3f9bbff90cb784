//! Chooses the log and the vote to recover, from the state of the reachable replicas. Does no I/O.

use crate::MetadataError;

/// A place in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Place {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// A vote in the order in which votes outdo each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Ballot {
    pub(super) term: u64,
    pub(super) committed: bool,
    pub(super) voter: u64,
}

/// The state of a reachable replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Found {
    /// It is marked as a whole copy, by the incarnation that is expected.
    pub(super) counts: bool,
    pub(super) ballot: Option<Ballot>,
    /// The last entry, or the last purged one where there is none.
    pub(super) last: Option<Place>,
    /// The last purged entry.
    pub(super) purged: Option<Place>,
}

impl Found {
    fn is_blank(&self) -> bool {
        self.ballot.is_none() && self.last.is_none()
    }
}

/// How the voter's log begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Plan {
    /// No replica has anything: the shard is new.
    Create,
    /// All replicas become like one of them, with the highest vote.
    Recover(Common),
}

/// What all replicas are to have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Common {
    /// Which of the found replicas has the entries.
    pub(super) source: usize,
    /// The vote to go on from.
    pub(super) ballot: Option<Ballot>,
    /// The highest purge. Those entries are durable in the stores, though some replicas may have missed the
    /// purge.
    pub(super) purged: Option<Place>,
}

/// Decides from the reachable replicas of `log_count`.
pub(super) fn plan(log_count: usize, found: &[Found]) -> Result<Plan, MetadataError> {
    let needed = crate::log_quorum(log_count);
    // Only when all are there and empty can none of the missing ones have anything.
    if found.len() == log_count && found.iter().all(Found::is_blank) {
        return Ok(Plan::Create);
    }
    let counting = || found.iter().enumerate().filter(|(_, replica)| replica.counts);
    let count = counting().count();
    if count < needed {
        return Err(MetadataError::TooFewHomes { found: count, needed });
    }
    let ballot = counting().filter_map(|(_, replica)| replica.ballot).max();
    let purged = counting().filter_map(|(_, replica)| replica.purged).max();
    let source = counting().max_by_key(|(_, replica)| replica.last).map(|(at, _)| at);
    source
        .map(|source| Plan::Recover(Common { source, ballot, purged }))
        .ok_or(MetadataError::TooFewHomes { found: count, needed })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(term: u64, index: u64) -> Found {
        let ballot = Some(Ballot { term, committed: true, voter: 1 });
        Found { counts: true, ballot, last: Some(Place { term, index }), purged: None }
    }

    const BLANK: Found = Found { counts: false, ballot: None, last: None, purged: None };

    #[test]
    fn a_shard_is_new_only_when_every_home_is_there_and_empty() {
        assert_eq!(plan(3, &[BLANK; 3]).unwrap(), Plan::Create);
        assert!(matches!(plan(3, &[BLANK; 2]), Err(MetadataError::TooFewHomes { found: 0, needed: 2 })));
        assert!(plan(3, &[BLANK, BLANK, replica(1, 1)]).is_err());
        assert!(plan(1, &[]).is_err());
    }

    #[test]
    fn the_longest_log_by_term_then_index_wins() {
        let found = [replica(2, 5), replica(1, 9), replica(2, 6)];
        let ballot = Some(Ballot { term: 2, committed: true, voter: 1 });
        assert_eq!(plan(3, &found).unwrap(), Plan::Recover(Common { source: 2, ballot, purged: None }));
    }

    #[test]
    fn a_home_that_does_not_count_is_no_source_and_no_vote() {
        let stale = Found { counts: false, ..replica(9, 99) };
        let found = [stale, replica(1, 1), replica(1, 2)];
        let ballot = Some(Ballot { term: 1, committed: true, voter: 1 });
        assert_eq!(plan(3, &found).unwrap(), Plan::Recover(Common { source: 2, ballot, purged: None }));
        assert!(plan(3, &[stale, replica(1, 1), BLANK]).is_err());
    }

    #[test]
    fn the_vote_may_be_ahead_of_the_log() {
        let voted = Found { ballot: Some(Ballot { term: 7, committed: false, voter: 1 }), ..replica(1, 1) };
        let Plan::Recover(common) = plan(3, &[voted, replica(1, 2)]).unwrap() else { panic!() };
        assert_eq!((common.source, common.ballot.unwrap().term), (1, 7));
    }

    #[test]
    fn what_one_home_has_forgotten_all_forget() {
        let place = |index| Some(Place { term: 1, index });
        let found =
            [Found { purged: place(4), ..replica(1, 9) }, Found { purged: place(7), ..replica(1, 8) }];
        let Plan::Recover(common) = plan(3, &found).unwrap() else { panic!() };
        assert_eq!((common.source, common.purged), (0, place(7)));
    }
}
