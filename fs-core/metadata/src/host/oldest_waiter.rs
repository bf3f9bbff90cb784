//! Prevents starvation. The shard stores the oldest transaction that waits for a key, and refuses younger
//! `Prepare`s of that key until the waiter has passed, or has stayed away for [`TURNS`] turns.

use super::stored;
use crate::MetadataError;
use crate::transaction::{Age, decode, encode};
use bytes::Bytes;
use map::{OrderedMap, OrderedMapMut};
use serde::{Deserialize, Serialize};

/// The turns after which a waiter that does not return is dropped.
const TURNS: u8 = 32;
/// Most that are held back in one turn.
const HELD_BACK_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct OldestWaiter {
    pub(super) age: Age,
    /// What it waits for.
    pub(super) key: Bytes,
    turns: u8,
    /// The transactions held back in this turn, which ends when one of them retries. So a burst costs one
    /// turn, and the waiter has as long to return as the others need.
    held_back: Vec<Age>,
}

impl OldestWaiter {
    pub(super) fn load(map: &dyn OrderedMap) -> Result<Option<OldestWaiter>, MetadataError> {
        map.get(&stored::oldest_waiter())?.map(|value| decode("the oldest that waits", &value)).transpose()
    }
}

fn set(waiter: &mut Option<OldestWaiter>, map: &mut dyn OrderedMapMut, new: Option<OldestWaiter>) {
    match &new {
        Some(new) => map.put(&stored::oldest_waiter(), encode(new)),
        None => map.delete(&stored::oldest_waiter()),
    }
    *waiter = new;
}

/// A transaction of this age has to wait for `key`.
pub(super) fn wait(waiter: &mut Option<OldestWaiter>, map: &mut dyn OrderedMapMut, age: Age, key: Bytes) {
    if waiter.as_ref().is_none_or(|waiter| age <= waiter.age) {
        set(waiter, map, Some(OldestWaiter { age, key, turns: TURNS, held_back: Vec::new() }));
    }
}

/// Whether a transaction of this age must yield to an older waiter for a key that it `wants`.
pub(super) fn holds_back(
    waiter: &mut Option<OldestWaiter>,
    map: &mut dyn OrderedMapMut,
    age: Age,
    wants: impl Fn(&[u8]) -> bool,
) -> bool {
    let Some(oldest) = waiter.as_ref().filter(|oldest| oldest.age < age && wants(&oldest.key)) else {
        return false;
    };
    let mut new = oldest.clone();
    if new.held_back.contains(&age) || new.held_back.len() >= HELD_BACK_MAX {
        new.turns -= 1;
        new.held_back.clear();
    }
    new.held_back.push(age);
    let new = (new.turns > 0).then_some(new);
    set(waiter, map, new);
    true
}

/// Drops the waiter if it is the transaction that has just passed.
pub(super) fn passed(waiter: &mut Option<OldestWaiter>, map: &mut dyn OrderedMapMut, age: Age) {
    if waiter.as_ref().is_some_and(|oldest| oldest.age == age) {
        set(waiter, map, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use map::MemoryMap;

    fn age(born: u64) -> Age {
        Age { born, executor: 1, number: 1 }
    }

    #[test]
    fn younger_ones_are_held_back_for_a_while() {
        let (mut map, mut waiter) = (MemoryMap::default(), None);
        let key = Bytes::from_static(b"k");
        let wants = |key: &[u8]| key == b"k";
        wait(&mut waiter, &mut map, age(5), key.clone());
        wait(&mut waiter, &mut map, age(7), key.clone());
        assert!(!holds_back(&mut waiter, &mut map, age(3), wants), "an older one");
        assert!(!holds_back(&mut waiter, &mut map, age(9), |_| false), "one that wants something else");
        assert!(holds_back(&mut waiter, &mut map, age(9), wants));
        assert_eq!(OldestWaiter::load(&map).unwrap(), waiter);
        passed(&mut waiter, &mut map, age(7));
        assert!(holds_back(&mut waiter, &mut map, age(7), wants));
        passed(&mut waiter, &mut map, age(5));
        assert!(!holds_back(&mut waiter, &mut map, age(9), wants));
        assert_eq!((OldestWaiter::load(&map).unwrap(), map.len()), (None, 0));

        wait(&mut waiter, &mut map, age(5), key);
        let held = (0..1000).filter(|_| holds_back(&mut waiter, &mut map, age(9), wants)).count();
        assert_eq!(held, usize::from(TURNS) + 1, "not for ever");
    }

    #[test]
    fn many_at_once_take_one_turn_and_are_bounded() {
        let (mut map, mut waiter) = (MemoryMap::default(), None);
        let wants = |key: &[u8]| key == b"k";
        wait(&mut waiter, &mut map, age(5), Bytes::from_static(b"k"));
        for _ in 0..TURNS {
            for younger in 10..60 {
                assert!(holds_back(&mut waiter, &mut map, age(younger), wants));
            }
        }
        let size = map.get(&stored::oldest_waiter()).unwrap().unwrap().len();
        assert!(size < HELD_BACK_MAX * 20, "{size} bytes");
        let held = (100..1_000_000).find(|younger| !holds_back(&mut waiter, &mut map, age(*younger), wants));
        assert!(held.is_some(), "not for ever, however many there are");
    }
}
