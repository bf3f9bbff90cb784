//! The granted advisory locks of one family. A new lock replaces, splits and merges the ranges of its owner,
//! as POSIX specifies.

use crate::limits::HELD_MAX;
use crate::{Answer, Client, Conflict, LockMode, Owner};
use types::ByteRange;

/// Sorted by offset, then owner. Of one owner, ranges never overlap, and never touch with equal mode.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Held {
    locks: Vec<Conflict>,
}

impl Held {
    pub(crate) fn len(&self) -> usize {
        self.locks.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Conflict> {
        self.locks.iter()
    }

    /// The locks of other owners that conflict with `mode` on `range`, lowest offset first.
    pub(crate) fn conflicts(
        &self,
        owner: Owner,
        range: ByteRange,
        mode: LockMode,
    ) -> impl Iterator<Item = &Conflict> {
        self.locks.iter().take_while(move |held| held.range.offset < range.end).filter(move |held| {
            let is_own = held.owner == owner || held.owner.client == owner.client.previous();
            !is_own && held.range.overlaps(&range) && held.mode.conflicts(mode)
        })
    }

    /// The locks of `owner` that overlap `range`.
    pub(crate) fn of(&self, owner: Owner, range: ByteRange) -> impl Iterator<Item = &Conflict> {
        self.locks.iter().filter(move |held| held.owner == owner && held.range.overlaps(&range))
    }

    /// Makes `owner` hold `mode` (or nothing) on exactly `range`; its other ranges stay.
    /// Changes nothing and returns [`Answer::Full`] if that needs more ranges than `HELD_MAX - elsewhere`.
    pub(crate) fn set(
        &mut self,
        owner: Owner,
        range: ByteRange,
        mode: Option<LockMode>,
        elsewhere: usize,
    ) -> Answer {
        // Only the owner's locks that overlap or touch the new range can change.
        let near = |held: &Conflict| {
            held.owner == owner && held.range.offset <= range.end && range.offset <= held.range.end
        };
        let mut mine: Vec<Conflict> = Vec::new();
        let mut before = 0;
        for held in self.locks.iter().filter(|held| near(held)) {
            before += 1;
            let left = ByteRange { offset: held.range.offset, end: held.range.end.min(range.offset) };
            let right = ByteRange { offset: held.range.offset.max(range.end), end: held.range.end };
            let parts = [left, right].into_iter().filter(|part| !part.is_empty());
            mine.extend(parts.map(|part| Conflict { range: part, ..*held }));
        }
        mine.extend(mode.map(|mode| Conflict { owner, range, mode }));
        mine.sort_by_key(|held| held.range);
        mine.dedup_by(|next, before| {
            let merges = before.mode == next.mode && before.range.end == next.range.offset;
            if merges {
                before.range.end = next.range.end;
            }
            merges
        });
        if mine.len() > before && self.locks.len() - before + mine.len() + elsewhere > HELD_MAX {
            return Answer::Full;
        }
        if before > 0 {
            self.locks.retain(|held| !near(held));
        }
        for held in mine {
            let place = |other: &Conflict| (other.range.offset, other.owner);
            let at = self.locks.partition_point(|other| place(other) < place(&held));
            self.locks.insert(at, held);
        }
        Answer::Granted
    }

    /// Moves the locks of the chosen clients to their [`Client::previous`]. Returns whether there were any.
    pub(crate) fn set_aside(&mut self, chosen: impl Fn(Client) -> bool) -> bool {
        let moved: Vec<Conflict> = self.locks.extract_if(.., |held| chosen(held.owner.client)).collect();
        for held in &moved {
            let owner = Owner { client: held.owner.client.previous(), ..held.owner };
            // Only an earlier, unfinished reclaim can have left ranges that this one splits. They cover it, so
            // nothing is released if the table is full.
            self.set(owner, held.range, Some(held.mode), 0);
        }
        !moved.is_empty()
    }

    /// Drops the locks of the chosen owners. Returns whether there were any.
    pub(crate) fn remove(&mut self, chosen: impl Fn(Owner) -> bool) -> bool {
        let before = self.locks.len();
        self.locks.retain(|held| !chosen(held.owner));
        self.locks.len() != before
    }
}
