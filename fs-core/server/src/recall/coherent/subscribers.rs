//! Tracks the mounts that listen for callbacks, from their subscription until they are gone.

use super::{Coherent, Invalidation};
use crate::sessions::mounts::Process;
use locking::LeaseId;
use rpc::callback::Callback;
use rpc::callback::FenceEpoch;
use std::sync::atomic::Ordering;
use vfs::ClientId;

impl Coherent {
    pub(crate) fn subscribers(&self) -> Subscribers<'_> {
        Subscribers(self)
    }
}

/// The mounts and head sessions that receive callbacks.
#[derive(Clone, Copy)]
pub(crate) struct Subscribers<'a>(&'a Coherent);

impl Subscribers<'_> {
    /// Subscribes `client`, which runs in `process`, to callbacks. Returns `false` if it must not be granted
    /// leases.
    pub(super) async fn add(self, client: ClientId, process: Option<u32>, is_new: bool) -> bool {
        if self.0.head_sessions().is_local(client) {
            self.0.listeners.enter(client);
            return true;
        }
        if !self.write_marker().await {
            return false;
        }
        if self.0.listeners.enter(client) {
            // A task that saw no listeners may have removed the lease marker meanwhile.
            if !self.write_marker().await {
                self.0.listeners.remove(client);
                return false;
            }
            self.0.delegating.ask_again(client);
            self.register(client, process.and_then(Process::of), is_new).await;
            self.0.delegating.notify_fenced(client);
        }
        true
    }

    /// Writes the lease marker. Returns whether the next run will know that leases were granted.
    async fn write_marker(self) -> bool {
        let Some(former) = self.0.former.as_ref().filter(|_| !self.0.closed.load(Ordering::Acquire)) else {
            return true;
        };
        let noted = former.note().await;
        noted.inspect_err(|error| tracing::warn!(%error, "cannot write the lease marker for the next run: mounts are granted no leases")).is_ok()
    }

    /// The client has reconnected: callbacks sent on its previous connection may be lost.
    pub(crate) async fn reconnected(self, client: ClientId, process: Option<u32>) {
        self.0.listeners.remove(client);
        self.add(client, process, false).await;
    }

    /// Waits for the next callbacks for `client`.
    pub(crate) async fn next_callbacks(self, client: ClientId, process: Option<u32>) -> Vec<Callback> {
        if !self.add(client, process, true).await {
            return std::future::pending().await;
        }
        self.0.listeners.news(client).await
    }

    /// The client has applied these invalidations, which returns their leases.
    pub(crate) fn invalidated(self, invalidations: &[Invalidation]) {
        let mut leases = self.0.leases.lock();
        invalidations.iter().for_each(|one| leases.give_back(one.what, LeaseId(one.lease)));
        drop(leases);
        invalidations.iter().for_each(|one| super::open_leases::returned(self.0, one));
        self.0.back.notify_waiters();
    }

    /// The client no longer listens: its leases are left to expire.
    pub(crate) fn remove(self, client: ClientId) {
        self.0.listeners.remove(client);
    }

    /// The client has no write left to replay, so no overwrite needs to call it back.
    pub(crate) fn retains_nothing(self, client: ClientId) {
        self.0.unsynced.end_client(client);
    }

    /// The owner is disconnecting all sessions. Their silence is not their fault, so none is fenced from now on,
    /// and each brings its buffered writes to the next owner.
    pub(crate) fn leave_to_successor(self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.delegating.stop_timeouts();
        if let Some(frontend) = &self.0.frontend {
            frontend.stop_break_timeouts();
        }
        if let Some(returning) = &self.0.returning {
            returning.stop();
        }
    }

    /// Registers a mount, so that the next run waits for it.
    async fn register(self, client: ClientId, process: Option<Process>, is_new: bool) {
        if let Some(returning) = &self.0.returning
            && let Err(error) = returning.enter(client, process, is_new).await
        {
            tracing::warn!(%error, "cannot register a mount: the next run will not wait for its recovery");
        }
    }

    /// The mount has no state left from before it was fenced at epoch `passing`.
    pub(crate) async fn caught_up(self, client: ClientId, process: Option<u32>, passing: FenceEpoch) {
        if let Some(returning) = &self.0.returning
            && let Err(error) = returning.caught_up(client, process.and_then(Process::of), passing).await
        {
            tracing::warn!(%error, "cannot register a fenced mount again: the next run will refuse its replay");
        }
    }

    /// Unregisters a mount that is gone for good.
    pub(crate) async fn unregister(self, client: ClientId) {
        if let Some(returning) = &self.0.returning
            && let Err(error) = returning.leave(client).await
        {
            tracing::warn!(%error, "cannot unregister a departed mount: the next run may wait for it");
        }
    }
}
