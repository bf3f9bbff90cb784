//! SMB oplocks and leases against the other protocols: their requests break leases, and a lease is not granted
//! beside their delegations and cached attributes.

use super::Coherent;
use locking::Need;
use types::FileId;
use vfs::*;

/// What an access that conflicts with delegations in this way does to leases.
pub(super) fn cache_use(need: Need) -> CacheUse {
    match need {
        Need::Look | Need::Lock => CacheUse::Read,
        Need::Change => CacheUse::Change(None),
        Need::Names => CacheUse::Entries(None, None),
    }
}

/// What a change does to the leases of each inode that it uses. `named` are those whose names it changes.
pub(super) fn cache_uses(
    effects: &Effects,
    used: &[(FileId, Need)],
    named: &[Option<FileId>],
) -> Vec<(FileId, CacheUse)> {
    let open = effects.through;
    let of = |file, need| match need {
        Need::Names if named.contains(&Some(file)) => CacheUse::Move,
        Need::Names => CacheUse::Entries(open, effects.parent_lease),
        Need::Change if effects.replaces != Overwrite::None => CacheUse::Write(open),
        Need::Change => CacheUse::Change(open),
        need => cache_use(need),
    };
    used.iter().map(|(file, need)| (*file, of(*file, *need))).collect()
}

impl Coherent {
    /// Breaks the leases that are in the way of a change, and keeps new ones away while the guards live.
    pub(super) async fn break_all(
        &self,
        ctx: &Ctx,
        uses: &[(FileId, CacheUse)],
    ) -> FsResult<Vec<CacheGuard>> {
        let mut guards = Vec::new();
        for (file, used) in uses {
            guards.extend(self.inner.break_caching(ctx, *file, *used).await?);
        }
        Ok(guards)
    }

    /// Opens a handle after the delegations in its way are recalled.
    pub(super) async fn open_caching(&self, ctx: &Ctx, mut request: OpenHandle) -> FsResult<OpenHandleReply> {
        if let HandleTarget::Existing { file, .. } | HandleTarget::Resume { file, .. } = request.target
            && self.delegating.may_be_written(ctx.client, file)
        {
            request.cache.wanted = Caching::NONE;
        }
        let writes = request.handle.mode.access.write;
        let reply = self.inner.open_handle(ctx, request).await?;
        // From now on size and times can change without a request, so no mount may cache them.
        if writes && !ctx.restores && reply.cache.is_some_and(|state| state.caching.has(Caching::WRITE)) {
            // The handle is open by now, so this must not be deferred.
            let patient = Ctx { impatient: false, ..ctx.clone() };
            Box::pin(self.recall_attributes(&patient, reply.attr.file)).await?;
        }
        Ok(reply)
    }
}
