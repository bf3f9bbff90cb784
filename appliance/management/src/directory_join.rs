//! Completes a join with what a tenant's servers do not know: the cluster version, and the tenant's addresses.

use crate::front::Front;
use admin::{
    ControlError, DirectoryKind, DirectoryStatus, DirectoryTransport, DnsRegistration, JoinDirectory,
};
use types::Feature;
use vfs::tenant::DEFAULT;

impl Front {
    pub(super) async fn join_directory(
        &self,
        mut request: JoinDirectory,
    ) -> Result<DirectoryStatus, ControlError> {
        if !Feature::DirectoryJoinOptions.is_in(self.cluster_version().await?) {
            request.transport = Some(DirectoryTransport::Tls);
        }
        if request.kind == DirectoryKind::ActiveDirectory && request.addresses.is_none() {
            request.addresses = self.served_addresses().await?;
        }
        self.daemon.directory_join(request).await
    }

    pub(super) async fn register_in_dns(
        &self,
        mut request: DnsRegistration,
    ) -> Result<DnsRegistration, ControlError> {
        if request.addresses.is_none() {
            request.addresses = self.served_addresses().await?;
        }
        self.daemon.directory_register(request).await
    }

    /// The addresses of the request's tenant; `None` if it is served only at the nodes' own.
    async fn served_addresses(&self) -> Result<Option<Vec<String>>, ControlError> {
        let tenant = admin::tenant()?;
        if tenant != DEFAULT {
            let rows = self.state.tenants.rows.rows();
            let ips = rows.iter().filter(|row| row.name == tenant).flat_map(|row| row.ips());
            return Ok(Some(ips.map(|ip| ip.to_string()).collect()));
        }
        let floating = self.list_addresses().await?.addresses.into_iter().filter(|it| it.tenant.is_none());
        let ips: Vec<String> =
            floating.filter_map(|it| it.address.split('/').next().map(str::to_owned)).collect();
        Ok((!ips.is_empty()).then_some(ips))
    }
}
