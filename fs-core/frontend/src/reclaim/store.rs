//! Where a shard group stores its client records, its delegations and its list of sessions.
//!
//! They are in the group's first slot, so its owner needs no other group for them. Each shard has a *location record*
//! that names the slot whose records apply to its files; without one, that is slot 0. After the shards have been
//! regrouped, an owner merges the records that its shards name into its own slot, and then updates the locations.
//! A crash in between only repeats the merge. The formats are in `docs/formats/cluster-sessions.md`.

use super::entitlements::{Entitlements, Group, Shard};
use super::{Reclaim, delegations, sessions};
use crate::View;
use crate::metadata_read::read;
use crate::owners::Owners;
use crate::parts::Shards;
use futures_util::future::try_join_all;
use locking::Holds;
use map::OrderedMap;
use namespace::Action;
use namespace::queries::client;
use namespace::records::{Client, Kept};
use std::collections::{BTreeMap, BTreeSet};
use types::{Cred, Feature, FsError, FsId, ShardId, Slot};

/// The client ID of a location record.
const LOCATION: u128 = u128::from_be_bytes(*b"plexus-location\0");
/// Stands in a location record for the number of a head.
const HEAD: u8 = 3;
const VERSION: u8 = 1;
const CONCURRENT_WRITES: usize = 64;
/// Shards from this one on are made by splits.
const FIRST_CHILD: ShardId = ShardId(17);

/// The records of one slot, by client ID.
pub(super) type Records = BTreeMap<u128, Client>;

/// What an owner must store before it serves, in stages that follow each other. It is empty unless the shards have been
/// regrouped, or a limit is out of date.
pub(crate) struct Inheritance([Vec<Action>; 5]);

/// The slot in which this owner stores its records.
pub(super) fn own_slot(owners: &Owners) -> Slot {
    owners.map().runs_of(owners.own()).first().map_or(Slot(0), |run| run.0)
}

/// Reads the records that apply to this owner's shards.
pub(super) async fn load(
    shards: &dyn Shards,
    view: &View,
    owners: &Owners,
) -> Result<(Records, Entitlements, Inheritance), FsError> {
    let (own, mut all, mut locations) = (own_slot(owners), Vec::<Shard>::new(), Vec::new());
    for first in first_slots(|slot| (shards.shard_of(slot), owners.owns_slot(slot))) {
        // A shard that was split off, and has no location record, has the location of the shard before it.
        if !owners.owns_slot(first) {
            let parent = all.last().filter(|_| shards.shard_of(first) >= FIRST_CHILD);
            let source = parent.map_or(own, |parent| parent.source);
            all.push(Shard { first, is_own: false, source });
            continue;
        }
        let mut stored = read(view, |map| client::client(map, first, LOCATION)).await?;
        let (mut child, mut has_foreign_parent) = (first, false);
        for parent in all.iter().rev() {
            if stored.is_some() || shards.shard_of(child) < FIRST_CHILD {
                break;
            }
            (child, has_foreign_parent) = (parent.first, has_foreign_parent || !parent.is_own);
            stored = read(view, |map| client::client(map, parent.first, LOCATION)).await?;
        }
        let source = stored.as_ref().map_or(Some(Slot(0)), decode_location).ok_or_else(damaged)?;
        all.push(Shard { first, is_own: true, source });
        // The parent's owner is about to change the parent's location.
        if source != own || has_foreign_parent {
            locations.push(put(first, LOCATION, encode_location(own)));
        }
    }
    let mut sources: BTreeSet<Slot> = all.iter().filter(|it| it.is_own).map(|it| it.source).collect();
    let present = Group::decode(records_in(view, own).await?).ok_or_else(damaged)?;
    let (mut groups, mut merged) = (BTreeMap::new(), Records::new());
    // Otherwise the slot has only what an earlier group has left.
    if sources.remove(&own) {
        merged.clone_from(&present.records);
        groups.insert(own, present.clone());
    }
    for source in sources {
        let inherited = Group::decode(records_in(view, source).await?).ok_or_else(damaged)?;
        merge(&mut merged, inherited.records.clone(), owners).ok_or_else(damaged)?;
        groups.insert(source, inherited);
    }
    let may_store = Feature::StoredEntitlements.is_in(shards.cluster_version());
    let (entitlements, changes) = Entitlements::new(all, &groups, &merged, (own, &present), may_store);
    let ids: BTreeSet<u128> = present.records.keys().chain(merged.keys()).copied().collect();
    let changed = ids.into_iter().filter(|id| present.records.get(id) != merged.get(id));
    let records = changed.map(|id| put(own, id, merged.get(&id).cloned().unwrap_or_default())).collect();
    let stages = [changes.limits, changes.default, records, changes.deletions, locations];
    Ok((merged, entitlements, Inheritance(stages)))
}

/// The first slot of each run of slots with the same `key`.
fn first_slots<K: PartialEq>(key: impl Fn(Slot) -> K) -> Vec<Slot> {
    let (mut all, mut next) = (Vec::new(), Some(0));
    while let Some(first) = next {
        all.push(Slot(first));
        let mut last: u16 = first;
        for bit in (0..u16::BITS).rev() {
            last = last.checked_add(1 << bit).filter(|at| key(Slot(*at)) == key(Slot(first))).unwrap_or(last);
        }
        next = last.checked_add(1);
    }
    all
}

async fn records_in(view: &View, slot: Slot) -> Result<Records, FsError> {
    let all = |map: &dyn OrderedMap| {
        let mut records = Records::new();
        client::clients(map, slot, None, &mut |id, record| {
            records.insert(id, record);
            true
        })?;
        records.remove(&LOCATION);
        Ok(records)
    };
    read(view, all).await
}

/// Adds the records of another group. A client may have what either records, but a session may replay only if both
/// list it. Returns `None` if a record cannot be decoded.
fn merge(into: &mut Records, inherited: Records, owners: &Owners) -> Option<()> {
    for (id, Client { holds, kept }) in inherited {
        let record = into.entry(id).or_default();
        record.holds = record.holds.and(holds);
        let Some(Kept { head, data }) = kept else { continue };
        let present = record.kept.as_ref().map(|kept| &kept.data[..]);
        let data = match head {
            delegations::HEAD => delegations::merge(present, &data, owners)?,
            sessions::HEAD => sessions::merge(present, &data)?,
            // The records of protocol servers stay in slot 0.
            _ => continue,
        };
        record.kept = Some(Kept { head, data });
    }
    into.retain(|_, record| *record != Client::default());
    Some(())
}

fn encode_location(slot: Slot) -> Client {
    let [high, low] = slot.0.to_be_bytes();
    Client { holds: Holds::NOTHING, kept: Some(Kept { head: HEAD, data: vec![VERSION, high, low].into() }) }
}

fn decode_location(record: &Client) -> Option<Slot> {
    let bytes = record.kept.as_ref()?.data.strip_prefix(&[VERSION])?;
    Some(Slot(u16::from_be_bytes(bytes.try_into().ok()?)))
}

pub(super) fn damaged() -> FsError {
    tracing::error!(
        "a record of sessions or delegations is damaged or has an unknown version: this owner cannot start"
    );
    FsError::Io
}

pub(super) fn put(slot: Slot, client: u128, Client { holds, kept }: Client) -> Action {
    Action::PutClients { slot, clients: vec![client], holds, kept }
}

impl Reclaim<'_> {
    /// Stores what [`load`] has merged.
    pub(crate) async fn inherit(self, Inheritance(stages): Inheritance) -> Result<(), FsError> {
        for actions in stages {
            for part in actions.chunks(CONCURRENT_WRITES) {
                let mut writes = Vec::with_capacity(part.len());
                for action in part {
                    writes.push(Box::pin(self.store(action.clone())));
                }
                try_join_all(writes).await?;
            }
        }
        Ok(())
    }

    /// Runs a command on client records in this owner's slot. Outside slot 0, no record has both `holds` and `kept`.
    pub(super) async fn store(self, action: Action) -> Result<(), FsError> {
        let slot = own_slot(self.core.owners());
        let action = match action {
            action if slot == Slot(0) => action,
            Action::KeepClient { client, holds, kept } => {
                put(slot, client, Client { holds: holds.unwrap_or_default(), kept })
            }
            Action::DisownClients { clients } => {
                Action::PutClients { slot, clients, holds: Holds::NOTHING, kept: None }
            }
            Action::EndClients { clients } => Action::EndClientsIn { slot, clients },
            Action::DropClients { clients } => Action::DropClientsIn { slot, clients },
            action => action,
        };
        self.core.propose_as(Cred::root(), FsId(0), action).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_record_is_frozen() {
        let record =
            Client { holds: Holds::NOTHING, kept: Some(Kept { head: 3, data: vec![1, 0x50, 2].into() }) };
        assert_eq!((decode_location(&record), encode_location(Slot(0x5002))), (Some(Slot(0x5002)), record));
    }

    #[test]
    fn the_first_slot_of_each_shard_is_found() {
        assert_eq!(first_slots(|slot| slot.0 / 21845), [0, 21845, 43690, 65535].map(Slot));
    }

    #[test]
    fn a_merge_takes_the_state_of_clients_but_not_their_identity() {
        let (opens, kept) =
            (Holds { opens: true, ..Holds::NOTHING }, Some(Kept { head: 0, data: "nfs".into() }));
        let mut own = Records::from([(1, Client { holds: opens, kept: None })]);
        let other = [(1, Holds::LOCK), (2, Holds::NOTHING)]
            .map(|(id, holds)| (id, Client { holds, kept: kept.clone() }));
        assert!(merge(&mut own, other.into(), &Owners::default()).is_some());
        assert_eq!(own, Records::from([(1, Client { holds: opens.and(Holds::LOCK), kept: None })]));
    }
}
