//! Write-behind delegations: a mount flushes its buffered writes before other clients read the file, and
//! writes that arrive after it has lost the delegation are refused.

use super::{DelegationTable, Held};
use crate::notify::Listeners;
use crate::sessions::mounts::MountRegistry;
use locking::Need;
use rpc::callback::Callback;
use std::sync::atomic::Ordering;
use types::{Delegation, DelegationId, FileId, FsError};
use vfs::{ClientId, Ctx, HolderQuestion};

/// Guard held while the server applies a write that its mount has already acknowledged, or a lock that the
/// mount granted locally. No conflicting request overtakes it.
pub(crate) struct Late<'a> {
    delegating: &'a DelegationTable,
    id: DelegationId,
    since: u64,
}

impl Drop for Late<'_> {
    fn drop(&mut self) {
        self.delegating.table.lock().written(self.since..self.delegating.now(), self.id);
        self.delegating.gone.notify_waiters();
    }
}

fn notify(returning: &MountRegistry, listeners: &Listeners, client: ClientId) -> bool {
    returning.passed(client).is_some_and(|passing| listeners.notify(client, Callback::Fenced { passing }))
}

impl DelegationTable {
    /// Like [`DelegationTable::clear`] for one file, except that for a read a write-behind holder only
    /// flushes and keeps its delegation.
    pub(crate) async fn see(&self, ctx: &Ctx, file: FileId, need: Need) -> Result<(), FsError> {
        if need == Need::Look {
            let written = self.table.lock().written_by(ctx.client, file);
            match written {
                // Only a writer conflicts with a read.
                None => return Ok(()),
                Some((held, _)) if held.kind == Delegation::Behind => return self.look(ctx, file).await,
                Some(_) => {}
            }
        }
        self.clear(ctx, &[(file, need)]).await
    }

    pub(super) async fn ask_mount(&self, held: &Held, what: HolderQuestion) -> bool {
        let Held { client, file, id, .. } = *held;
        match what {
            HolderQuestion::IsUnchanged => {
                self.listeners.ask(client, |question| Callback::Flush { file, question }).await
            }
            // A mount that is not listening now gets the recall when it reconnects.
            HolderQuestion::GiveBack => self.listeners.notify(client, Callback::Recall { file, id }),
            // Its buffered writes are refused from now on.
            HolderQuestion::Lost => self.notify_fenced(client),
        }
    }

    /// Fences `client`. Returns once other clients may proceed without its unsent data, even across a
    /// restart.
    ///
    /// # Errors
    /// [`FsError::Delay`] during shutdown: the mount brings all its state to the next run.
    pub(crate) async fn pass(&self, client: ClientId) -> Result<(), FsError> {
        let Some(returning) = &self.returning else { return Ok(()) };
        if self.closed.load(Ordering::Acquire) {
            return Err(FsError::Delay);
        }
        let (syncs, returning, listeners) = (self.syncs.clone(), returning.clone(), self.listeners.clone());
        // The caller may be cancelled at any await, and the mount must be notified regardless.
        let passing = env::spawn(async move {
            // Other clients have seen the writes that it sent, and it will not replay them.
            syncs(client).await;
            if let Err(error) = returning.pass(client).await {
                tracing::warn!(%error, client = format!("{:032x}", client.0), "cannot record that a mount is fenced: the next run may not know");
            }
            notify(&returning, &listeners, client);
        });
        // Fails only when the runtime shuts down.
        let _ = passing.await;
        Ok(())
    }

    /// Notifies the mount if it has been fenced, so that it finds out what it lost. Returns whether a
    /// callback was queued.
    pub(crate) fn notify_fenced(&self, client: ClientId) -> bool {
        self.returning.as_ref().is_some_and(|returning| notify(returning, &self.listeners, client))
    }

    /// Whether another client than `client` has a write-behind delegation on the file.
    pub(crate) fn is_buffered(&self, client: ClientId, file: FileId) -> bool {
        self.table.lock().written_by(client, file).is_some_and(|(held, _)| held.kind == Delegation::Behind)
    }

    /// The client's delegation on the file.
    pub(crate) fn held_by(&self, client: ClientId, file: FileId) -> Option<DelegationId> {
        self.table.lock().held_by(client, file)
    }

    /// Whether the client holds the delegation and it has not been recalled.
    pub(crate) fn is_left_to(&self, client: ClientId, id: DelegationId) -> bool {
        self.table.lock().is_left_to(client, id)
    }

    /// Resends the pending recalls to a client that has reconnected and may have missed them.
    pub(crate) fn ask_again(&self, client: ClientId) {
        for Held { file, id, .. } in self.table.lock().asked_of(client) {
            let _ = self.listeners.notify(client, Callback::Recall { file, id });
        }
    }

    /// The client is gone: stops waiting for its unsent writes.
    pub(crate) fn give_up(&self, client: ClientId) {
        self.table.lock().give_up(client);
        self.gone.notify_waiters();
    }

    /// `None`: the client has lost the delegation.
    pub(crate) fn late(&self, client: ClientId, file: FileId, id: DelegationId) -> Option<Late<'_>> {
        let since = self.now();
        let has_it = self.table.lock().write(since, client, file, id);
        has_it.then(|| Late { delegating: self, id, since })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;
    use types::FsId;

    pub(crate) const MOUNT: ClientId = ClientId(1);

    /// A table with one write-behind delegation.
    pub(crate) fn delegated() -> (DelegationTable, FileId, DelegationId) {
        let (may_claim, file) = (Box::new(|_| false), FileId::root(FsId(1)));
        let all = DelegationTable::new(
            env::awake::now(),
            may_claim,
            Arc::new(|_| Box::pin(async {})),
            Arc::default(),
            Arc::default(),
        );
        let id = all.table.lock().grant(0, MOUNT, file, Delegation::Behind).unwrap();
        (all, file, id)
    }

    /// The same after a recall.
    fn asked() -> (DelegationTable, FileId, DelegationId) {
        let (all, file, id) = delegated();
        all.table.lock().ask(0, id);
        (all, file, id)
    }

    #[tokio::test(start_paused = true)]
    async fn server_write_time_does_not_count_against_the_recall_timeout() {
        let (all, file, id) = asked();
        let slow = all.late(MOUNT, file, id).unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(slow);
        assert!(all.late(MOUNT, file, id).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn no_recall_expires_after_the_holder_is_disconnected() {
        let (all, file, id) = asked();
        all.stop_timeouts();
        let other = Ctx { client: ClientId(2), ..Ctx::new(types::Cred::root()) };
        assert_eq!(all.clear(&other, &[(file, Need::Change)]).await, Err(FsError::Delay));
        assert_eq!(all.held_by(MOUNT, file), Some(id));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_write_blocks_no_request() {
        let (all, file, id) = asked();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(all.late(MOUNT, file, id).is_none());
        assert!(!all.table.lock().in_way(all.now(), ClientId(2), &[(file, Need::Change)], |_| true).waits);
    }
}
