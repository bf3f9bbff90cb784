//! Completes a join with what a tenant's servers do not know: the cluster version, and the tenant's addresses.

use crate::front::Front;
use admin::{ControlCall, ControlError, DirectoryKind, DirectoryTransport};
use types::Feature;
use vfs::tenant::DEFAULT;

impl Front {
    /// Fills in the defaults of a join or a DNS registration in `tenant`. Other calls stay as they are.
    pub(super) async fn complete_join(
        &self,
        tenant: &str,
        call: &mut ControlCall,
    ) -> Result<(), ControlError> {
        match call {
            ControlCall::directory_join { request } => {
                if !Feature::DirectoryJoinOptions.is_in(self.cluster_version().await?) {
                    request.transport = Some(DirectoryTransport::Tls);
                }
                if request.kind == DirectoryKind::ActiveDirectory && request.addresses.is_none() {
                    request.addresses = self.served_addresses(tenant).await?;
                }
            }
            ControlCall::directory_register { request } if request.addresses.is_none() => {
                request.addresses = self.served_addresses(tenant).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The addresses of `tenant`; `None` if it is served only at the nodes' own.
    async fn served_addresses(&self, tenant: &str) -> Result<Option<Vec<String>>, ControlError> {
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
