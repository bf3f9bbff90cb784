//! What mounts may remember for longer than their kernels trust it: for as long as they are heard of.

use super::{Changing, Coherent};
use locking::Leases;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use types::{DelegationId, FileId, FsError, Leased};
use vfs::{ClientId, Ctx, Delegate, FsResult, NotDelegated, Vfs};

/// For how long a change may still come that nobody waits for any more, or whose outcome is not known.
const DOUBT: Duration = Duration::from_secs(30);

impl<V> Changing<'_, V> {
    /// Makes the change. Where its outcome is not heard it may come later: so nobody is let trust for a while what it touches.
    /// `work` is begun here, as a future that is handed in would be kept twice.
    pub(super) async fn make<T, F>(&mut self, work: impl FnOnce() -> F) -> FsResult<T>
    where
        F: Future<Output = FsResult<T>>,
    {
        self.is_in_doubt = true;
        let outcome = work().await;
        self.names.clear();
        self.is_in_doubt = matches!(outcome, Err(FsError::Uncertain));
        outcome
    }
}

/// Ends a change when it can come no more.
pub(super) fn end_later(leases: &Arc<Mutex<Leases<ClientId>>>, change: locking::Change) {
    let leases = leases.clone();
    // Outside a runtime the process is ending.
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(async move {
            tokio::time::sleep(DOUBT).await;
            leases.lock().end(change);
        });
    }
}

impl<V: Vfs> Coherent<V> {
    /// The client is there. `false`: it has not been heard of all the time, and nothing lasts that it trusts. `None`: it has to hear first
    /// what there is.
    pub(crate) fn hear(&self, client: ClientId) -> Option<bool> {
        if self.closed.load(Ordering::Acquire) || !self.listeners.has(client) {
            return Some(false);
        }
        (!self.listeners.is_silent(client)).then(|| self.leases.lock().hear(self.now(), client))
    }

    /// Whether `client` remembers by which name it has found `file`.
    pub(crate) fn remembers_name(&self, client: ClientId, file: FileId) -> bool {
        self.leases.lock().lasts(self.now(), client, Leased::Names(file))
    }

    /// Delegates a file if nobody is in the way. Who changes it without being asked from then on gets it when nobody else remembers its attributes.
    pub(super) async fn delegated(
        &self,
        ctx: &Ctx,
        request: Delegate,
        is_in_use: impl FnOnce() -> bool,
    ) -> Result<DelegationId, NotDelegated> {
        let given = self.delegating.delegate(ctx, request, is_in_use).await?;
        let what = Leased::Attributes(request.file);
        if request.kind.is_alone() && self.leases.lock().lasts_for_others(self.now(), ctx.client, what) {
            drop(self.change(ctx.client, vec![what], &[]).await);
        }
        Ok(given)
    }
}
