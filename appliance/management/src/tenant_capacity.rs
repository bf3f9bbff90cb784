//! A tenant's capacity, which is the hard limit on bytes of its quota.

use super::{Front, conflict, invalid};
use admin::{AllQuotas, ControlError, ErrorKind, QuotaLimits};
use std::collections::BTreeMap;

/// That of any quota.
const CAPACITY_MAX: u64 = 1 << 60;

pub(super) fn check(capacity: Option<u64>) -> Result<(), ControlError> {
    if capacity > Some(CAPACITY_MAX) { Err(invalid("a capacity is at most 2^60 bytes")) } else { Ok(()) }
}

impl Front {
    /// By tenant.
    pub(super) async fn capacities(&self) -> Result<BTreeMap<String, u64>, ControlError> {
        if self.state.tenants.all().is_empty() {
            return Ok(BTreeMap::new());
        }
        let quotas = self.daemon.tenant_quotas().await?.quotas;
        Ok(quotas.into_iter().filter_map(|quota| Some((quota.name, quota.bytes.hard?))).collect())
    }

    /// 0 is no limit. The quota's other limits stay.
    pub(super) async fn set_capacity(&self, tenant: &str, capacity: u64) -> Result<(), ControlError> {
        let old = self.daemon.tenant_quotas().await?.quotas.into_iter().find(|quota| quota.name == tenant);
        let (soft_bytes, files, soft_files) =
            old.as_ref().map(|old| (old.bytes.soft, old.files.hard, old.files.soft)).unwrap_or_default();
        let grace_seconds = old.map(|old| old.grace_seconds).filter(|_| soft_bytes.or(soft_files).is_some());
        let bytes = Some(capacity).filter(|capacity| *capacity > 0);
        if [bytes, soft_bytes, files, soft_files] == [None; 4] {
            return self.remove_tenant_quota(tenant).await;
        }
        let limits = QuotaLimits { bytes, soft_bytes, files, soft_files, grace_seconds };
        self.daemon.tenant_quota_set(tenant.to_owned(), limits).await.map(drop)
    }

    pub(super) async fn remove_tenant_quota(&self, tenant: &str) -> Result<(), ControlError> {
        match self.daemon.tenant_quota_remove(tenant.to_owned()).await {
            Err(error) if error.kind != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Refuses a clone in a tenant that is at its capacity. A clone's data can be overwritten whatever the quota says,
    /// so each takes space.
    pub(super) async fn check_space_for_clone(&self, origin: &str) -> Result<(), ControlError> {
        let tenant = vfs::tenant::of(origin);
        if tenant == vfs::tenant::DEFAULT {
            return Ok(());
        }
        let list = self.daemon.tenant_quotas().await?;
        let Some(quota) = list.quotas.iter().find(|quota| quota.name == tenant) else { return Ok(()) };
        match quota.bytes.hard {
            Some(hard) if quota.bytes.used >= hard => Err(conflict("the tenant has used up its capacity")),
            Some(_) if list.counting => Err(conflict("the tenant's usage is being counted: try again")),
            _ => Ok(()),
        }
    }

    /// Inside a tenant, without the quotas of the other tenants and the cluster's count of refusals.
    pub(super) async fn visible_quotas(&self) -> Result<AllQuotas, ControlError> {
        let mut all = self.daemon.all_quotas().await?;
        if let Some(tenant) = admin::tenant().ok().filter(|tenant| tenant != vfs::tenant::DEFAULT) {
            all.tenants.quotas.retain(|quota| quota.name == tenant);
            all.refused = 0;
        }
        Ok(all)
    }
}
