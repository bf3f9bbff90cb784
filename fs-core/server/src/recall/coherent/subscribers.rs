//! Mounts that listen: from when they can be told of changes until they are gone.

use super::{Coherent, Invalidation};
use crate::sessions::mounts::Process;
use locking::LeaseId;
use rpc::callback::Callback;
use rpc::callback::FenceEpoch;
use std::sync::atomic::Ordering;
use vfs::{ClientId, Vfs};

impl<V: Vfs> Coherent<V> {
    /// From now on there is somebody to be told, in this process: `false` where it must not be let trust anything.
    async fn listens(&self, client: ClientId, process: Option<u32>, is_new: bool) -> bool {
        if !self.is_noted().await {
            return false;
        }
        if self.listeners.enter(client) {
            // Who saw that nobody was there may have taken that back.
            if !self.is_noted().await {
                self.listeners.remove(client);
                return false;
            }
            self.delegating.ask_again(client);
            self.enters(client, process.and_then(Process::of), is_new).await;
            self.delegating.tell_passed(client);
        }
        true
    }

    /// Whether the next life will know that somebody was let trust.
    async fn is_noted(&self) -> bool {
        let Some(former) = self.former.as_ref().filter(|_| !self.closed.load(Ordering::Acquire)) else {
            return true;
        };
        let noted = former.note().await;
        noted.inspect_err(|error| tracing::warn!(%error, "mounts are let trust nothing, as the next life would not know of it")).is_ok()
    }

    /// The client has come back through a new connection: what it was told and asked through the last may be lost.
    pub(crate) async fn listens_again(&self, client: ClientId, process: Option<u32>) {
        self.listeners.remove(client);
        self.listens(client, process, false).await;
    }

    /// Waits for what `client` has to hear.
    pub(crate) async fn news(&self, client: ClientId, process: Option<u32>) -> Vec<Callback> {
        if !self.listens(client, process, true).await {
            return std::future::pending().await;
        }
        self.listeners.news(client).await
    }

    /// The client trusts these no more.
    pub(crate) fn forgotten(&self, told: &[Invalidation]) {
        let mut leases = self.leases.lock();
        told.iter().for_each(|told| leases.give_back(told.what, LeaseId(told.lease)));
        drop(leases);
        self.back.notify_waiters();
    }

    /// The client listens no more: what it trusts ends by itself.
    pub(crate) fn deaf(&self, client: ClientId) {
        self.listeners.remove(client);
    }

    /// A mount is there, and will be waited for by the next life.
    async fn enters(&self, client: ClientId, process: Option<Process>, is_new: bool) {
        if let Some(returning) = &self.returning
            && let Err(error) = returning.enter(client, process, is_new).await
        {
            tracing::warn!(%error, "the next life will not wait for what a mount brings back");
        }
    }

    /// The mount has nothing left of before others went on without it.
    pub(crate) async fn caught_up(&self, client: ClientId, process: Option<u32>, passing: FenceEpoch) {
        if let Some(returning) = &self.returning
            && let Err(error) = returning.caught_up(client, process.and_then(Process::of), passing).await
        {
            tracing::warn!(%error, "the next life will take nothing that a mount brings back");
        }
    }

    /// A mount is gone for good.
    pub(crate) async fn leaves(&self, client: ClientId) {
        if let Some(returning) = &self.returning
            && let Err(error) = returning.leave(client).await
        {
            tracing::warn!(%error, "the next life may wait for a mount that is gone");
        }
    }
}
