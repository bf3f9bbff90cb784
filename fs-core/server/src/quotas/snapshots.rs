//! Bounds the space of a tenant's snapshots, which its quota does not count.

use super::TENANT_QUOTAS;
use crate::{Frontend, Shards, Stripes};
use namespace::queries::accounts;
use namespace::quotas::records::Target;
use types::{FsError, FsId, Slot};
use vfs::tenant;

/// Slots read in one step.
const SLOTS: usize = 64;

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// Refuses a further snapshot while those of the filesystem's tenant alone hold more than its hard limit.
    /// Otherwise writing, taking a snapshot and deleting in turn would fill the cluster.
    pub(crate) async fn check_snapshot_space(&self, fs: FsId) -> Result<(), FsError> {
        if !self.0.quotas.has_book(TENANT_QUOTAS) {
            return Ok(());
        }
        let all = self.filesystems().await?;
        let Some(owner) = all.iter().find(|(_, id)| *id == fs).map(|(name, _)| tenant::of(name)) else {
            return Ok(());
        };
        let quota = self.quotas(TENANT_QUOTAS, Some(Target::tenant(owner))).await?.quotas.pop();
        let Some(limit) = quota.and_then(|quota| quota.limits.bytes.hard) else { return Ok(()) };
        let own: Vec<FsId> =
            all.iter().filter(|(name, _)| tenant::of(name) == owner).map(|(_, id)| *id).collect();
        let (mut from, mut held) = (Some(Slot(0)), 0u64);
        while let Some(slot) = from {
            let (found, next) = self.past(|map| accounts::of_filesystems(map, slot, SLOTS)).await?;
            let of_tenant = found.iter().filter(|(other, ..)| own.contains(other));
            held = of_tenant.fold(held, |sum, (.., account)| sum.saturating_add(account.held));
            from = next;
        }
        if held > limit { Err(FsError::QuotaExceeded) } else { Ok(()) }
    }
}
