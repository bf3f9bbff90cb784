//! The shards in which a client's record admits reclaims.
//!
//! A record names kinds of state for all shards of a group. After a regrouping that is too coarse: a client that one
//! group had ended must not regain its locks there by the record of another. So a *limit* gives the kinds for each range
//! of slots. It is stored before the merged record, and widened before the client gets new state.
//!
//! An owner may serve before another has read the records that it inherits. So limits also preserve what held for the
//! shards that have left the group, and the *default limit* gives all other clients nothing there.
//! The format is in `docs/formats/cluster-sessions.md`.

use super::store::{Records, put};
use bytes::BufMut;
use locking::Holds;
use namespace::Action;
use namespace::records::{Client, Kept};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use types::{FileId, Slot};
use vfs::ClientId;

/// A limit is the record of its client's ID XOR this.
const MASK: u128 = u128::from_be_bytes(*b"plexus-entitled\0");
/// The client whose limit is the default.
const DEFAULT: u128 = 0;
/// Stands in the record for the number of a head.
const HEAD: u8 = 4;
const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 2 + 1;
const ANYTHING: Holds = Holds { opens: true, denies: true, locks: true };

/// The kinds of state from each of these slots on, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Limit(Vec<(Slot, Holds)>);

impl Limit {
    fn new(shards: &[Shard], kinds: impl Fn(&Shard) -> Holds) -> Limit {
        let mut steps: Vec<(Slot, Holds)> = shards.iter().map(|shard| (shard.first, kinds(shard))).collect();
        steps.dedup_by_key(|step| step.1);
        Limit(steps)
    }

    fn at(&self, slot: Slot) -> Holds {
        let begun = &self.0[..self.0.partition_point(|step| step.0 <= slot)];
        begun.last().map_or(Holds::NOTHING, |step| step.1)
    }

    fn encode(&self) -> Client {
        let mut bytes = vec![VERSION];
        for (slot, kinds) in &self.0 {
            bytes.put_u16(slot.0);
            bytes
                .put_u8(u8::from(kinds.opens) | (u8::from(kinds.denies) << 1) | (u8::from(kinds.locks) << 2));
        }
        Client { holds: Holds::NOTHING, kept: Some(Kept { head: HEAD, data: bytes.into() }) }
    }

    fn decode(bytes: &[u8]) -> Option<Limit> {
        let (entries, rest) = bytes.strip_prefix(&[VERSION])?.as_chunks::<ENTRY_BYTES>();
        let step = |&[high, low, bits]: &[u8; ENTRY_BYTES]| {
            let kinds = Holds { opens: bits & 1 != 0, denies: bits & 2 != 0, locks: bits & 4 != 0 };
            (bits < 8).then_some((Slot(u16::from_be_bytes([high, low])), kinds))
        };
        let steps: Vec<(Slot, Holds)> = entries.iter().map(step).collect::<Option<_>>()?;
        (rest.is_empty() && steps.is_sorted_by_key(|step| step.0)).then_some(Limit(steps))
    }
}

/// By client ID.
type Limits = BTreeMap<u128, Limit>;

/// A shard of any owner.
#[derive(Clone, Copy)]
pub(super) struct Shard {
    pub(super) first: Slot,
    pub(super) is_own: bool,
    /// The slot whose records apply to its files. For a shard of another owner, the records that it stands to inherit
    /// through this owner's slot.
    pub(super) source: Slot,
}

/// What one slot stores.
#[derive(Clone)]
pub(super) struct Group {
    /// Without the limits.
    pub(super) records: Records,
    limits: Limits,
}

impl Group {
    /// Returns `None` if a limit cannot be decoded.
    pub(super) fn decode(all: Records) -> Option<Group> {
        let mut group = Group { records: Records::new(), limits: Limits::new() };
        for (id, record) in all {
            match record.kept.as_ref().filter(|kept| kept.head == HEAD) {
                Some(kept) => drop(group.limits.insert(id ^ MASK, Limit::decode(&kept.data)?)),
                None => drop(group.records.insert(id, record)),
            }
        }
        Some(group)
    }

    /// Whether `slot` was in the group during its last tenure. `None` if the group has stored no default limit.
    fn had(&self, slot: Slot) -> Option<bool> {
        self.limits.get(&DEFAULT).map(|limit| limit.at(slot) != Holds::NOTHING)
    }

    /// What `client` may reclaim in `slot`.
    fn entitlement(&self, client: u128, slot: Slot) -> Holds {
        let holds = self.records.get(&client).map_or(Holds::NOTHING, |record| record.holds);
        let limit = self.limits.get(&client).or_else(|| self.limits.get(&DEFAULT));
        limit.map_or(holds, |limit| holds.within(limit.at(slot)))
    }
}

/// The limits of one owner's clients.
pub(super) struct Entitlements {
    shards: Vec<Shard>,
    /// Each with the kinds that it admits in all own shards. Clients are neither added nor removed.
    limits: BTreeMap<u128, Mutex<(Limit, Holds)>>,
    /// Whether limits are stored. Release 0.12 would grant state without widening them.
    pub(super) are_stored: bool,
}

/// The commands that store the limits of a new tenure. Each part must be durable before the next, and the merged records
/// before the last.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) limits: Vec<Action>,
    pub(super) default: Vec<Action>,
    pub(super) deletions: Vec<Action>,
}

impl Entitlements {
    /// The limits for `merged`, which is about to replace `present` in the slot `own`. `groups` are the sources of the
    /// own shards.
    pub(super) fn new(
        shards: Vec<Shard>,
        groups: &BTreeMap<Slot, Group>,
        merged: &Records,
        (own, present): (Slot, &Group),
        may_store: bool,
    ) -> (Entitlements, Changes) {
        let only_own =
            |holds: Holds| Limit::new(&shards, |it| if it.is_own { holds } else { Holds::NOTHING });
        let mut limits = Limits::new();
        for (&client, record) in merged.iter().filter(|(_, record)| record.holds != Holds::NOTHING) {
            let limit = Limit::new(&shards, |shard| {
                let by_records_of = |slot: Slot| {
                    groups.get(&slot).map_or(Holds::NOTHING, |group| group.entitlement(client, shard.first))
                };
                let has_left = if shard.is_own {
                    Some(false)
                } else {
                    groups.get(&own).and_then(|it| it.had(shard.first))
                };
                match has_left {
                    Some(true) => by_records_of(own),
                    Some(false) => by_records_of(shard.source),
                    None => by_records_of(own).and(by_records_of(shard.source)),
                }
            });
            if limit != only_own(record.holds) {
                limits.insert(client, limit);
            }
        }
        let default = shards.iter().any(|shard| !shard.is_own).then(|| only_own(ANYTHING));
        let (mut changes, are_stored) = (Changes::default(), may_store || !present.limits.is_empty());
        if are_stored {
            let changed = limits.iter().filter(|(client, limit)| present.limits.get(*client) != Some(*limit));
            changes.limits.extend(changed.map(|(client, limit)| put_limit(own, *client, Some(limit))));
            if present.limits.get(&DEFAULT) != default.as_ref() {
                changes.default.push(put_limit(own, DEFAULT, default.as_ref()));
            }
            let unused = present.limits.keys().filter(|it| **it != DEFAULT && !limits.contains_key(*it));
            changes.deletions.extend(unused.map(|client| put_limit(own, *client, None)));
        }
        let limits =
            limits.into_iter().map(|(client, limit)| (client, Mutex::new(entry(&shards, limit)))).collect();
        (Entitlements { shards, limits, are_stored }, changes)
    }

    pub(super) fn admits(&self, client: ClientId, file: FileId, claim: Holds) -> bool {
        self.limits.get(&client.0).is_none_or(|entry| entry.lock().0.at(file.ino.slot()).admits(claim))
    }

    /// The client's limit if it acquires `gets` in any own shard, or `None` if the current one covers that.
    pub(super) fn widened(&self, client: ClientId, gets: Holds) -> Option<Limit> {
        let entry = self.limits.get(&client.0)?.lock();
        let (limit, everywhere) = &*entry;
        let kinds =
            |shard: &Shard| limit.at(shard.first).and(if shard.is_own { gets } else { Holds::NOTHING });
        (everywhere.and(gets) != *everywhere).then(|| Limit::new(&self.shards, kinds))
    }

    /// Takes over the result of [`Self::widened`].
    pub(super) fn set(&self, client: ClientId, limit: Limit) {
        if let Some(present) = self.limits.get(&client.0) {
            *present.lock() = entry(&self.shards, limit);
        }
    }
}

fn entry(shards: &[Shard], limit: Limit) -> (Limit, Holds) {
    let own = shards.iter().filter(|shard| shard.is_own);
    let everywhere = own.fold(ANYTHING, |all, shard| all.within(limit.at(shard.first)));
    (limit, everywhere)
}

/// The command that stores a client's limit, or deletes it.
pub(super) fn put_limit(slot: Slot, client: u128, limit: Option<&Limit>) -> Action {
    put(slot, client ^ MASK, limit.map(Limit::encode).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCKS: Client = Client { holds: Holds::LOCK, kept: None };

    #[test]
    fn the_format_of_a_limit_is_frozen_and_invalid_ones_are_refused() {
        let (bytes, limit) =
            (b"\x01\0\0\x07\x50\x02\x04", Limit(vec![(Slot(0), ANYTHING), (Slot(0x5002), Holds::LOCK)]));
        assert_eq!(limit.encode().kept, Some(Kept { head: 4, data: bytes.to_vec().into() }));
        assert_eq!(Limit::decode(bytes), Some(limit));
        let invalid: [&[u8]; 4] = [b"\x02", b"\x01\0\0", b"\x01\0\0\x08", b"\x01\0\x02\0\0\x01\0"];
        assert!(invalid.iter().all(|bytes| Limit::decode(bytes).is_none()));
    }

    /// Slot 0 had the records of shards 0 and 100, and slot 200 those of shard 200. Now shard 100 has another owner.
    #[test]
    fn an_owner_that_starts_late_finds_what_held_before_the_regrouping() -> Result<(), ()> {
        let shards = [(0, true, 0), (100, false, 0), (200, true, 200)].map(|(first, is_own, source)| Shard {
            first: Slot(first),
            is_own,
            source: Slot(source),
        });
        let group = |client: u128| Group::decode(Records::from([(client, LOCKS)])).ok_or(());
        let groups = BTreeMap::from([(Slot(0), group(1)?), (Slot(200), group(2)?)]);
        let mut stored = Records::from([(1, LOCKS), (2, LOCKS)]);
        let (_, changes) = Entitlements::new(shards.to_vec(), &groups, &stored, (Slot(0), &group(1)?), true);
        for action in changes.limits.into_iter().chain(changes.default) {
            let Action::PutClients { clients, holds, kept, .. } = action else { return Err(()) };
            stored.insert(clients[0], Client { holds, kept });
        }
        // It gets its first lock from the owner of slot 0.
        stored.insert(3, LOCKS);
        let stored = Group::decode(stored).ok_or(())?;
        let may_lock = |client: u128| shards.map(|shard| stored.entitlement(client, shard.first).locks);
        assert_eq!([1, 2, 3].map(may_lock), [[true, true, false], [false, false, true], [true, false, true]]);
        Ok(())
    }

    /// No limits were stored so far. Shard 300 was just split off shard 200, and has another owner.
    #[test]
    fn a_new_shard_of_another_owner_keeps_the_clients_of_its_parent() -> Result<(), ()> {
        let shards = [(0, true, 0), (200, true, 200), (300, false, 200)]
            .map(|(first, is_own, source)| Shard { first: Slot(first), is_own, source: Slot(source) });
        let group = |client: u128| Group::decode(Records::from([(client, LOCKS)])).ok_or(());
        let groups = BTreeMap::from([(Slot(0), group(1)?), (Slot(200), group(2)?)]);
        let merged = Records::from([(1, LOCKS), (2, LOCKS)]);
        let (entitlements, _) =
            Entitlements::new(shards.to_vec(), &groups, &merged, (Slot(0), &group(1)?), true);
        assert!(entitlements.limits[&2].lock().0.at(Slot(300)).locks);
        Ok(())
    }
}
