//! What only NFSv4.0 needs of a client's state: stateids that name their client and their owner.

use super::{Kind, State, StateTable};
use crate::owners::OwnerKind;
use bytes::Bytes;
use nfs_wire::{Stateid, Status};
use std::collections::HashSet;
use types::FileId;

impl StateTable {
    /// A table whose stateids begin with `clientid`, and go on with numbers from `first`.
    pub(crate) fn of_minor_0(clientid: u64, first: u32, limit: usize) -> StateTable {
        let table = StateTable::new((clientid >> 32) as u32, limit);
        StateTable { client: Some(clientid as u32), next: u64::from(first) + 1, ..table }
    }

    /// An index that no state has. In NFSv4.0 only 32 bits count, so they can wrap.
    pub(super) fn next_index(&mut self) -> u64 {
        loop {
            let next = self.next;
            self.next += 1;
            let index = self.client.map_or(next, |client| u64::from(client) << 32 | u64::from(next as u32));
            if !self.states.contains_key(&index) {
                return index;
            }
        }
    }

    /// The owner of a state, whatever the stateid's sequence id.
    pub(crate) fn owner_of(&self, stateid: &Stateid) -> Option<(OwnerKind, Bytes)> {
        match &self.states.get(&self.index(stateid).ok()?)?.kind {
            Kind::Open(open) => Some((OwnerKind::Open, open.owner.clone())),
            Kind::Lock(lock) => Some((OwnerKind::Lock, self.lock_owner_name(lock.owner)?)),
            Kind::Delegation(_) | Kind::Revoked | Kind::Layout => None,
        }
    }

    /// All owners that have state.
    pub(crate) fn owners(&self) -> HashSet<(OwnerKind, Bytes)> {
        let opens = self.states.keys().filter_map(|index| self.open_at(*index));
        let locks = self.lock_owners.keys().map(|name| (OwnerKind::Lock, name.clone()));
        opens.map(|open| (OwnerKind::Open, open.owner.clone())).chain(locks).collect()
    }

    /// OPEN_CONFIRM.
    pub(crate) fn confirmed(&mut self, stateid: &Stateid, file: FileId) -> Result<Stateid, Status> {
        self.open_state(stateid, file)?;
        self.bump(self.index(stateid)?).ok_or(Status::BadStateId)
    }

    /// RELEASE_LOCKOWNER: drops the owner's lock states, unless one still holds a lock.
    pub(crate) fn release_lock_owner(&mut self, name: &Bytes) -> Result<(), Status> {
        let Some(number) = self.known_lock_owner(name) else { return Ok(()) };
        let own: Vec<u64> =
            self.locks.iter().filter(|((owner, _), _)| *owner == number).map(|(_, index)| *index).collect();
        let holds = |index: &u64| matches!(self.states.get(index), Some(State { kind: Kind::Lock(lock), .. }) if !lock.held.is_empty());
        if own.iter().any(holds) {
            return Err(Status::LocksHeld);
        }
        for index in own {
            self.remove_lock(index);
        }
        Ok(())
    }
}
