//! Finds the transaction records that keep a host from loading.

use super::{Executors, OldestWaiter, coordinator, participant, stored};
use bytes::Bytes;
use map::{MapError, MemoryMap, OrderedMap, OrderedMapMut};

/// The keys of the transaction records in `store` that cannot be decoded.
pub(crate) fn undecodable_keys(store: &dyn OrderedMap) -> Result<Vec<Vec<u8>>, MapError> {
    let mut keys = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        if !loads(key, value) {
            keys.push(key.to_vec());
        }
        true
    };
    for (from, to) in [stored::all_prepared(), stored::all_decided(), stored::all_executors()] {
        store.scan(&from, &to, &mut visit)?;
    }
    let waiter = stored::oldest_waiter();
    if store.get(&waiter)?.is_some_and(|value| !loads(&waiter, &value)) {
        keys.push(waiter);
    }
    Ok(keys)
}

fn loads(key: &[u8], value: &[u8]) -> bool {
    let mut alone = MemoryMap::default();
    alone.put(key, Bytes::copy_from_slice(value));
    participant::load(&alone).is_ok()
        && coordinator::load(&alone).is_ok()
        && Executors::load(&alone).is_ok()
        && OldestWaiter::load(&alone).is_ok()
}
