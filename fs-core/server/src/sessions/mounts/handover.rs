//! The sessions that pass from a standalone node's tenure to the next one in the same process.

use super::{MountRegistry, Mounts, Process, Store};
use crate::Handover;
use std::sync::Arc;

impl MountRegistry {
    /// Also waits for the sessions of `handover`. Call before the registry is used.
    #[must_use]
    pub fn after(mut self, handover: &Handover) -> MountRegistry {
        self.missing.get_mut().extend(handover.session.map(|session| (session, None)));
        self.heads.get_mut().all.extend(handover.session);
        // The node has become a cluster, whose list may have none of them yet.
        if let (Store::Replicated(_), Some(known)) = (&self.store, Arc::get_mut(&mut self.known)) {
            self.missing.get_mut().extend(&handover.mounts);
            known.get_mut().extend(&handover.mounts);
            // The session greets without a process. That changes the list, and so stores it.
            known
                .get_mut()
                .extend(handover.session.map(|session| (session, Process::of(std::process::id()))));
        }
        *self.all_back.get_mut() = self.missing.get_mut().is_empty();
        self
    }

    /// The mounts that the next run would wait for.
    pub(crate) async fn known(&self) -> Mounts {
        if self.store.standalone_records().is_some() {
            // A save never ends once the shards have stopped. The next tenure reads the stored list anyway.
            return self.known.try_lock().map(|known| known.clone()).unwrap_or_default();
        }
        self.known.lock().await.clone()
    }
}
