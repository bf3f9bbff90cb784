//! Bounds the space of a tenant's snapshots, which its quota does not count.

use super::Quotas;
use super::TENANT_QUOTAS;
use namespace::quotas::records::Target;
use types::{FsError, FsId};
use vfs::tenant;

impl Quotas<'_> {
    /// Refuses a further snapshot while those of the filesystem's tenant alone hold more than its hard limit.
    /// Otherwise writing, taking a snapshot and deleting in turn would fill the cluster.
    pub(crate) async fn check_snapshot_space(self, fs: FsId) -> Result<(), FsError> {
        if !self.state.has_book(TENANT_QUOTAS) {
            return Ok(());
        }
        let all = self.core.filesystems().await?;
        let Some(owner) = all.iter().find(|(_, id)| *id == fs).map(|(name, _)| tenant::of(name)) else {
            return Ok(());
        };
        let quota = self.list(TENANT_QUOTAS, Some(Target::tenant(owner))).await?.quotas.pop();
        let Some(limit) = quota.and_then(|quota| quota.limits.bytes.hard) else { return Ok(()) };
        let own: Vec<FsId> =
            all.iter().filter(|(name, _)| tenant::of(name) == owner).map(|(_, id)| *id).collect();
        let usage = self.core.peers().usage_by_filesystem().await?;
        let held =
            own.iter().filter_map(|fs| usage.get(fs)).fold(0, |sum, (_, it)| it.held.saturating_add(sum));
        if held > limit { Err(FsError::QuotaExceeded) } else { Ok(()) }
    }
}
