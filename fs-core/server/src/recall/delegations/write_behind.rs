//! What mounts write behind: they are asked for it before others look, and it is refused where it comes too late.

use super::{DelegationTable, Held};
use crate::notify::Listeners;
use crate::sessions::mounts::MountRegistry;
use locking::Need;
use rpc::callback::Callback;
use std::sync::atomic::Ordering;
use types::{Delegation, DelegationId, FileId, FsError};
use vfs::{ClientId, Ctx, HolderQuestion};

/// A write that its mount has acknowledged before, or a lock that it has decided on, while it is being taken: nobody gets past it.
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

fn tell(returning: &MountRegistry, listeners: &Listeners, client: ClientId) -> bool {
    returning.passed(client).is_some_and(|passing| listeners.tell(client, Callback::Passed { passing }))
}

impl DelegationTable {
    /// As [`DelegationTable::clear`] for one file; who writes it behind is asked to send what it has, and goes on.
    pub(crate) async fn see(&self, ctx: &Ctx, file: FileId, need: Need) -> Result<(), FsError> {
        if need == Need::Look {
            let written = self.table.lock().written_by(ctx.client, file);
            match written {
                // Only who writes is in the way of a look.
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
                self.listeners.ask(client, |question| Callback::Send { file, question }).await
            }
            // Who does not listen now is asked when it comes back.
            HolderQuestion::GiveBack => self.listeners.tell(client, Callback::GiveBack { file, id }),
            // What it sends is refused from now on.
            HolderQuestion::Lost => self.tell_passed(client),
        }
    }

    /// Returns when others may go on without what `client` has and has not sent, also after a restart.
    ///
    /// # Errors
    /// [`FsError::Delay`] while this life of the daemon ends: the mount comes to the next with all that it has.
    pub(crate) async fn pass(&self, client: ClientId) -> Result<(), FsError> {
        let Some(returning) = &self.returning else { return Ok(()) };
        if self.closed.load(Ordering::Acquire) {
            return Err(FsError::Delay);
        }
        let (syncs, returning, listeners) = (self.syncs.clone(), returning.clone(), self.listeners.clone());
        // Whoever waits may go away at any moment: the mount has to be told all the same.
        let passing = tokio::spawn(async move {
            // Others have seen what it has sent, and it will not bring that back.
            syncs(client).await;
            if let Err(error) = returning.pass(client).await {
                tracing::warn!(%error, client = format!("{:032x}", client.0), "others go on without a mount, and the next life does not know");
            }
            tell(&returning, &listeners, client);
        });
        // It fails only with the runtime.
        let _ = passing.await;
        Ok(())
    }

    /// Has the mount find out what others have gone on without, if they have. Says whether there was somebody to hear it.
    pub(crate) fn tell_passed(&self, client: ClientId) -> bool {
        self.returning.as_ref().is_some_and(|returning| tell(returning, &self.listeners, client))
    }

    /// What the client holds of the file.
    pub(crate) fn held_by(&self, client: ClientId, file: FileId) -> Option<DelegationId> {
        self.table.lock().held_by(client, file)
    }

    /// Whether the client has the delegation, and was not asked to give it back.
    pub(crate) fn is_left_to(&self, client: ClientId, id: DelegationId) -> bool {
        self.table.lock().is_left_to(client, id)
    }

    /// The client listens again, and may not have heard what it was asked for.
    pub(crate) fn ask_again(&self, client: ClientId) {
        for Held { file, id, .. } in self.table.lock().asked_of(client) {
            let _ = self.listeners.tell(client, Callback::GiveBack { file, id });
        }
    }

    /// The client is gone: nobody waits for what it has not sent.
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
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;
    use types::FsId;

    const MOUNT: ClientId = ClientId(1);

    /// With a file that is written behind, and has just been asked back.
    fn asked() -> (DelegationTable, FileId, DelegationId) {
        let (may_claim, file) = (Box::new(|_| false), FileId::root(FsId(1)));
        let all = DelegationTable::new(
            env::awake::now(),
            may_claim,
            Arc::new(|_| Box::pin(async {})),
            Arc::default(),
            Arc::default(),
        );
        let id = all.table.lock().grant(0, MOUNT, file, Delegation::Behind).unwrap();
        all.table.lock().ask(0, id);
        (all, file, id)
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_that_a_write_takes_here_is_not_held_against_its_mount() {
        let (all, file, id) = asked();
        let slow = all.late(MOUNT, file, id).unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(slow);
        assert!(all.late(MOUNT, file, id).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_a_write_that_was_refused() {
        let (all, file, id) = asked();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(all.late(MOUNT, file, id).is_none());
        assert!(!all.table.lock().in_way(all.now(), ClientId(2), &[(file, Need::Change)], |_| true).waits);
    }
}
