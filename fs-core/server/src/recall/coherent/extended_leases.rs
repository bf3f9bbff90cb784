//! Extended leases: a mount may cache an item for longer than its kernel does, as long as it keeps sending
//! heartbeats.

use super::{Changing, Coherent};
use env::SpawnOn;
use frontend::owners::holds::{Hold, under};
use locking::Leases;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use types::{DelegationId, FileId, FsError, Leased};
use vfs::{ClientId, Ctx, Delegate, FsResult, NotDelegated};

/// How long a change may still take effect after it was cancelled or ended with an unknown outcome.
const DOUBT: Duration = Duration::from_secs(30);

impl Changing<'_> {
    /// Runs the change. If its outcome is unknown it may take effect later, so the objects it touches are not
    /// leased for a while. `work` is a closure because a future passed as an argument would be stored twice.
    pub(super) async fn make<T, F>(&mut self, work: impl FnOnce() -> F) -> FsResult<T>
    where
        F: Future<Output = FsResult<T>>,
    {
        self.is_in_doubt = true;
        let mut claims = self.names.claims();
        claims.extend(self.foreign.iter().map(Hold::claim));
        let outcome = under(claims, work()).await;
        self.names = Default::default();
        self.is_in_doubt = matches!(outcome, Err(FsError::Uncertain));
        outcome
    }
}

/// Ends a change once it can no longer take effect.
pub(super) fn end_later(leases: &Arc<Mutex<Leases<ClientId>>>, change: locking::Change) {
    let leases = leases.clone();
    // Outside a runtime the process is ending.
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn_boxed(async move {
            tokio::time::sleep(DOUBT).await;
            leases.lock().end(change);
        });
    }
}

impl Coherent {
    /// Handles a heartbeat of `client`. `Some(false)`: its heartbeats had a gap, and it has no extended
    /// leases left. `None`: it must first receive its pending callbacks.
    pub(crate) fn hear(&self, client: ClientId) -> Option<bool> {
        if self.closed.load(Ordering::Acquire) || !self.listeners.has(client) {
            return Some(false);
        }
        (!self.listeners.is_silent(client)).then(|| self.leases.lock().hear(self.now(), client))
    }

    /// Whether `client` holds an extended lease on the name by which it found `file`.
    pub(crate) fn remembers_name(&self, client: ClientId, file: FileId) -> bool {
        self.leases.lock().lasts(self.now(), client, Leased::Names(file))
    }

    /// Delegates a file unless another client conflicts. A delegation that lets its holder change the file
    /// locally is returned only after other clients' extended leases on the attributes have been recalled.
    pub(super) async fn delegated(
        &self,
        ctx: &Ctx,
        request: Delegate,
        is_in_use: impl FnOnce() -> bool,
    ) -> Result<DelegationId, NotDelegated> {
        // Deleting a snapshot recalls nothing.
        if !request.file.fs.is_live() {
            return Err(NotDelegated::NotSupported);
        }
        let is_exclusive = request.kind == types::Delegation::Write && !request.reclaim;
        let _reported = super::open_leases::recall(self, ctx, is_exclusive.then_some(request.file))
            .await
            .map_err(|_| NotDelegated::Contended)?;
        let is_in_use = move || is_in_use() || super::snapshots::is_draining(self, request.file.fs);
        let given = self.delegating.delegate(ctx, request, is_in_use).await?;
        let what = Leased::Attributes(request.file);
        if request.kind.is_alone() && self.leases.lock().lasts_for_others(self.now(), ctx.client, what) {
            drop(self.change(ctx.client, vec![what], &[]).await);
        }
        Ok(given)
    }
}
