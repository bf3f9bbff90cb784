//! The [write guards](crate::layouts::guard) of one client.

use super::{Kind, Need, StateTable};
use std::sync::Arc;
use tokio::sync::RwLock;
use types::{DelegationId, FileId};

/// The delegation that keeps other clients from changing a file.
pub(super) struct WriteGuard {
    id: DelegationId,
    /// It is being released, and the file gets no layout until then.
    is_ending: bool,
    /// Counts the client's writes to the file at this server.
    writes: u64,
    /// Each of them holds it shared until it has ended.
    in_flight: Arc<RwLock<()>>,
}

impl StateTable {
    /// Makes the client's own delegation of `file` its guard, unless it has one. Returns whether it has one now.
    pub(crate) fn guard_with_own_delegation(&mut self, file: FileId) -> bool {
        if !self.guards.contains_key(&file) {
            let own = self.delegations.values().find_map(|index| {
                match &self.states.get(index).filter(|state| state.file == file)?.kind {
                    Kind::Delegation(held) => Some(held.id),
                    _ => None,
                }
            });
            own.into_iter().for_each(|id| self.add_guard(file, id));
        }
        self.guards.contains_key(&file)
    }

    pub(crate) fn add_guard(&mut self, file: FileId, id: DelegationId) {
        self.guards.insert(file, WriteGuard { id, is_ending: false, writes: 0, in_flight: Arc::default() });
    }

    pub(crate) fn guard_of(&self, file: FileId) -> Option<DelegationId> {
        self.guards.get(&file).map(|guard| guard.id)
    }

    pub(super) fn guard_allows(&self, file: FileId, need: Need) -> bool {
        self.guards.get(&file).map_or(need == Need::Read, |guard| !guard.is_ending)
    }

    /// Returns the guard and the lock of its writes, unless its release has begun already.
    pub(crate) fn begin_guard_release(&mut self, file: FileId) -> Option<(DelegationId, Arc<RwLock<()>>)> {
        let guard = self.guards.get_mut(&file).filter(|guard| !guard.is_ending)?;
        guard.is_ending = true;
        Some((guard.id, guard.in_flight.clone()))
    }

    /// Returns the lock that the write must hold.
    pub(crate) fn note_guarded_write(&mut self, file: FileId) -> Option<Arc<RwLock<()>>> {
        let guard = self.guards.get_mut(&file)?;
        guard.writes += 1;
        Some(guard.in_flight.clone())
    }

    /// `None` once the guard `id` is gone.
    pub(crate) fn guarded_writes(&self, file: FileId, id: DelegationId) -> Option<u64> {
        self.guards.get(&file).filter(|guard| guard.id == id).map(|guard| guard.writes)
    }

    /// The guard of a file that the client can no longer write.
    pub(crate) fn unneeded_guard(&self, file: FileId) -> Option<DelegationId> {
        let id = self.guard_of(file)?;
        self.entitling_open(file, self.delegations.get(&id).copied(), Need::Write).is_none().then_some(id)
    }

    /// Retires the segment for writing with its guard. Returns whether the delegation is now unused.
    pub(crate) fn remove_guard(&mut self, file: FileId, id: DelegationId) -> bool {
        if self.guard_of(file) != Some(id) {
            return false;
        }
        self.guards.remove(&file);
        self.retire_segments(file, &[Need::Write]);
        !self.delegations.contains_key(&id)
    }

    pub(crate) fn files_open_for_writing(&self) -> Vec<FileId> {
        let is_writable = |file: &FileId| self.entitling_open(*file, None, Need::Write).is_some();
        self.opens.keys().copied().filter(is_writable).collect()
    }
}
