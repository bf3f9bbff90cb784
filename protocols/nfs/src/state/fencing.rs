//! Removes the state that a client has acquired through exports that it has lost, or that an owner has taken from it.

use super::{Gone, Kind, OpenState, State, StateTable};
use crate::handle::Handle;
use std::collections::{BTreeMap, HashSet};
use types::{Delegation, DelegationId, FileId};
use vfs::{OpenAccess, OpenId};

/// SEQUENCE replies that report a revocation. RFC 8881 keeps the flag until every stateid is freed, but a client
/// whose CLOSE was refused may never free its stateid, and Linux starts a recovery for each reply with the flag.
const REPORTS: u8 = 16;

/// State that has left the table, and that the file system still holds.
pub(crate) struct Fenced {
    pub(crate) opens: Vec<(FileId, Gone)>,
    pub(crate) delegations: Vec<(DelegationId, Option<OpenId>)>,
}

impl StateTable {
    /// Keeps the state of the exports whose id `admits` accepts, except what depends on the `lost` opens. It takes linear
    /// time, unlike closing each open.
    pub(crate) fn fence(&mut self, mut admits: impl FnMut(u32) -> bool, lost: &HashSet<OpenId>) -> Fenced {
        let (mut opens, mut delegations) = (BTreeMap::new(), BTreeMap::new());
        let is_lost = |open: &OpenState| open.opens.iter().any(|open| lost.contains(&open.id));
        for (index, state) in &self.states {
            match &state.kind {
                Kind::Open(open) if is_lost(open) || !open.exports.iter().any(|export| admits(*export)) => {
                    let ids = open.opens.iter().map(|open| open.id).collect();
                    opens.insert(*index, (state.file, Gone { opens: ids, lock_owners: Vec::new() }));
                }
                Kind::Delegation(held)
                    if held.open.is_some_and(|open| lost.contains(&open))
                        || export_of(&held.handle).is_some_and(|export| !admits(export)) =>
                {
                    delegations.insert(*index, held.id);
                }
                _ => {}
            }
        }
        if !opens.is_empty() || !delegations.is_empty() {
            self.note_losses(|index| opens.contains_key(index) || delegations.contains_key(index));
        }
        if !opens.is_empty() {
            self.remove_opens(&mut opens);
        }
        for (index, id) in &delegations {
            self.remove_guard(self.states[index].file, *id);
        }
        Fenced {
            opens: opens.into_values().collect(),
            delegations: delegations.into_values().map(|id| (id, self.revoke(id))).collect(),
        }
    }

    /// Notes the state that excludes other clients among the opens and delegations that `is_revoked` accepts.
    fn note_losses(&mut self, is_revoked: impl Fn(&u64) -> bool) {
        for (index, State { kind, .. }) in &self.states {
            let is_loss = match kind {
                Kind::Open(open) => is_revoked(index) && open.deny() != OpenAccess::default(),
                Kind::Lock(lock) => is_revoked(&lock.open) && !lock.held.is_empty(),
                // Its holder may have granted itself locks.
                Kind::Delegation(held) => is_revoked(index) && held.kind != Delegation::Directory,
                Kind::Revoked | Kind::Layout => false,
            };
            if is_loss {
                self.unacknowledged.insert(*index);
            }
        }
        if self.unacknowledged.len() > self.limit {
            // No stateid has this index, so the client never frees it.
            self.unacknowledged = [u64::MAX].into();
        }
    }

    /// Whether the client may believe that it holds state which another client has held since.
    pub(crate) fn has_unacknowledged_loss(&self) -> bool {
        !self.unacknowledged.is_empty()
    }

    /// Whether this SEQUENCE reply reports revoked opens or locks.
    pub(crate) fn take_fence_report(&mut self) -> bool {
        let is_due = self.fence_reports > 0 && !self.fenced.is_empty();
        self.fence_reports = self.fence_reports.saturating_sub(1);
        is_due
    }

    /// Removes opens by their index, with their locks, and adds the owners of those to `opens`.
    fn remove_opens(&mut self, opens: &mut BTreeMap<u64, (FileId, Gone)>) {
        self.states.retain(|index, state| {
            let Kind::Lock(lock) = &state.kind else { return !opens.contains_key(index) };
            let Some((_, gone)) = opens.get_mut(&lock.open) else { return true };
            gone.lock_owners.push(lock.owner);
            self.fenced.insert(*index);
            false
        });
        self.fenced.extend(opens.keys().copied());
        while self.fenced.len() > self.limit {
            self.fenced.pop_first();
        }
        self.fence_reports = REPORTS;
        self.opens.retain(|_, indexes| {
            indexes.retain(|index| !opens.contains_key(index));
            !indexes.is_empty()
        });
        self.locks.retain(|_, index| self.states.contains_key(&*index));
        let mut unused: HashSet<u64> =
            opens.values().flat_map(|(_, gone)| &gone.lock_owners).copied().collect();
        for (owner, _) in self.locks.keys() {
            unused.remove(owner);
        }
        self.lock_owners.retain(|_, owner| !unused.contains(&*owner));
    }
}

fn export_of(handle: &[u8]) -> Option<u32> {
    match Handle::decode(handle)? {
        Handle::File { export, .. } => Some(export),
        Handle::Pseudo(_) => None,
    }
}
