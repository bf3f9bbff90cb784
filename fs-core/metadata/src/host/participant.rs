//! A participant's side of two-phase commit. `Prepare` locks the keys, validates the reads and stores the
//! writes. `Finish` applies or discards the writes, and unlocks.

use super::pending::{Held, Locks};
use super::{Host, PREPARED_MAX, check_changed, oldest_waiter, slots_of_range, stored, write};
use crate::transaction::{Age, Answer, Prepare, TxId, Write, decode, encode};
use crate::{MetadataError, Refused};
use bytes::Bytes;
use map::{MapError, OrderedMap, OrderedMapMut};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::ShardId;
use types::limits::COMMAND_KEYS_MAX;

/// What is kept of a transaction that is prepared.
#[derive(Serialize, Deserialize)]
struct Stored {
    age: Age,
    coordinator: ShardId,
    round: u32,
    whole: bool,
    reads: Vec<Bytes>,
    ranges: Vec<(Bytes, Bytes)>,
    writes: Vec<Write>,
}

const WHAT: &str = "a prepared transaction";

pub(super) fn load(map: &dyn OrderedMap) -> Result<BTreeMap<TxId, Arc<Held>>, MetadataError> {
    let (from, to) = stored::all_prepared();
    let mut all = Vec::new();
    map.scan(&from, &to, &mut |key, value| {
        all.push((stored::number(key).map(u128::from_be_bytes), decode::<Stored>(WHAT, value)));
        true
    })?;
    let mut prepared = BTreeMap::new();
    for (id, record) in all {
        let id = id.ok_or_else(|| MetadataError::Damaged("a prepared transaction's key".to_owned()))?;
        let tx = TxId::from_u128(id);
        let Stored { age, coordinator, round, whole, reads, ranges, writes } = record?;
        let (writes, values): (Vec<Bytes>, Vec<Option<Bytes>>) = writes.into_iter().unzip();
        let locks = Locks { reads, ranges, writes };
        prepared.insert(tx, Arc::new(Held { tx, age, coordinator, round, whole, locks, values }));
    }
    Ok(prepared)
}

impl Host {
    /// See [`Prepare`].
    pub(super) fn prepare(
        &mut self,
        map: &mut dyn OrderedMapMut,
        mut prepare: Prepare,
        validates_reads: bool,
    ) -> Result<Answer, MapError> {
        let (tx, age) = (prepare.tx, prepare.age);
        if let Some(ended) = self.executors.ended(tx) {
            return Ok(ended);
        }
        if let Some(held) = self.pending.prepared.get(&tx)
            && held.round >= prepare.round
        {
            return Ok(if held.whole { Answer::Prepared } else { Answer::Stale });
        }
        // The locks are looked up by order.
        prepare.gets.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        prepare.writes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        if let Err(refused) = self.check_prepare(&prepare) {
            return Ok(Answer::Refused(refused));
        }
        let locks = Locks {
            reads: prepare.gets.iter().map(|(key, _)| key.clone()).collect(),
            ranges: prepare.ranges.iter().map(|(from, to, _)| (from.clone(), to.clone())).collect(),
            writes: prepare.writes.iter().map(|(key, _)| key.clone()).collect(),
        };
        debug_assert!(locks.reads.is_sorted() && locks.writes.is_sorted(), "unsorted locks");
        if let Some((held, key)) = self.pending.barring_any(tx, &locks) {
            let holder = held.holder();
            oldest_waiter::wait(&mut self.oldest_waiter, map, age, key);
            return Ok(Answer::Blocked(Some(holder)));
        }
        if oldest_waiter::holds_back(&mut self.oldest_waiter, map, age, |key| locks.want(key)) {
            return Ok(Answer::Blocked(None));
        }
        let is_new = !self.pending.prepared.contains_key(&tx);
        if is_new && self.pending.prepared.len() >= PREPARED_MAX {
            return Ok(Answer::Full);
        }
        let whole = !validates_reads || self.is_unchanged(&stored::OfMachine(map), &prepare)?;
        // Nothing fails from here on.
        oldest_waiter::passed(&mut self.oldest_waiter, map, age);
        let Prepare { round, coordinator, writes, .. } = prepare;
        let writes = if whole { writes } else { writes.into_iter().map(|(key, _)| (key, None)).collect() };
        let Locks { reads, ranges, .. } = locks.clone();
        let record = Stored { age, coordinator, round, whole, reads, ranges, writes };
        map.put(&stored::prepared(tx), encode(&record));
        let values = record.writes.into_iter().map(|(_, value)| value).collect();
        let held = Held { tx, age, coordinator, round, whole, locks, values };
        self.pending_mut().prepared.insert(tx, Arc::new(held));
        Ok(if whole { Answer::Prepared } else { Answer::Stale })
    }

    /// Whether everything that was read still is as it was.
    fn is_unchanged(&self, map: &dyn OrderedMap, prepare: &Prepare) -> Result<bool, MapError> {
        let check =
            |key: &[u8], value: &[u8]| check_changed(&*self.machine, self.cluster_version, key, value);
        for (key, digest) in &prepare.gets {
            let value = map.get(key)?;
            if prepare.digest_key.value(value.as_deref()) != *digest {
                if let Some(value) = value {
                    check(&key[..], &value[..])?;
                }
                return Ok(false);
            }
        }
        for (from, to, digest) in &prepare.ranges {
            let mut digester = prepare.digest_key.begin();
            let mut rows = 0_usize;
            map.scan(from, to, &mut |key, value| {
                digester.row(key, value);
                rows += 1;
                rows <= COMMAND_KEYS_MAX
            })?;
            if digester.end() != *digest {
                let mut checked = Ok(());
                map.scan(from, to, &mut |key, value| {
                    checked = check(key, value);
                    rows = rows.saturating_sub(1);
                    checked.is_ok() && rows > 0
                })?;
                return checked.map(|()| false);
            }
        }
        Ok(true)
    }

    fn check_prepare(&self, prepare: &Prepare) -> Result<(), Refused> {
        let Prepare { gets, ranges, writes, coordinator, .. } = prepare;
        if gets.len() > COMMAND_KEYS_MAX || ranges.len() > COMMAND_KEYS_MAX || writes.len() > COMMAND_KEYS_MAX
        {
            return Err(Refused::TooManyKeys);
        }
        if *coordinator == self.shard || writes.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(Refused::Unreadable);
        }
        let keys = gets.iter().map(|(key, _)| key).chain(writes.iter().map(|(key, _)| key));
        for key in keys {
            self.check_key(key)?;
        }
        for (from, to, _) in ranges {
            let slots = slots_of_range(from, to);
            if slots.is_some_and(|(first, last)| self.slots.shard_of_all(first, last) != Some(self.shard)) {
                return Err(Refused::Elsewhere);
            }
        }
        Ok(())
    }

    /// Applies the coordinator's decision.
    pub(super) fn finish(
        &mut self,
        map: &mut dyn OrderedMapMut,
        tx: TxId,
        commit: bool,
        floor: u64,
    ) -> Answer {
        let Some(held) = self.pending.prepared.get(&tx) else {
            self.end(map, tx, floor);
            return Answer::Done;
        };
        if commit && !held.whole {
            tracing::error!(shard = self.shard.0, %tx, "commit decision for a transaction that was not fully prepared on this shard");
            return Answer::Stale;
        }
        if commit {
            for (key, value) in held.locks.writes.iter().zip(&held.values) {
                write(map, &stored::of_machine(key), value.clone());
            }
        }
        map.delete(&stored::prepared(tx));
        self.end(map, tx, floor);
        self.pending_mut().prepared.remove(&tx);
        Answer::Done
    }
}

impl Locks {
    /// Whether `key` is one that these would lock.
    fn want(&self, key: &[u8]) -> bool {
        self.bar_write(key)
    }
}
