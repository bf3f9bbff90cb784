//! The layer that every call passes first.
//!
//! It checks the cluster version and the limits of tenants, and then passes the call to its handler. The daemon
//! behind it knows neither alerts nor which tenant has an address, so this layer adds both.

use super::{Daemon, State, tenant_guards, version_gate};
use admin::{Answer, Control, ControlCall, ControlError, CreateFilesystem, ErrorKind, Routed, Status};
use serde::Serialize;
use serde_json::Value;
use std::sync::Arc;

/// The [`Control`] that the listeners serve.
#[derive(Clone)]
pub(crate) struct Front {
    pub(crate) state: Arc<State>,
    pub(crate) daemon: Daemon,
}

impl Control for Front {
    fn call(&self, mut call: ControlCall) -> Answer<'_> {
        Box::pin(async move {
            self.admit(&call).await?;
            self.complete_join(admin::DEFAULT_TENANT, &mut call).await?;
            match call {
                ControlCall::status {} => json(self.status_with_alerts().await?),
                ControlCall::filesystem_delete { request } => json(self.delete_filesystem(request).await?),
                ControlCall::all_quotas {} => json(self.visible_quotas().await?),
                ControlCall::space { path } => json(self.space_with_names(path).await?),
                ControlCall::addresses {} => json(self.list_addresses().await?),
                ControlCall::address_add { request } => json(self.add_address(request).await?),
                ControlCall::address_remove { ip } => json(self.remove_address(ip).await?),
                call => match call.route() {
                    Routed::Management(call) => call.run(self).await,
                    other => self.daemon.call(other.into()).await,
                },
            }
        })
    }
}

impl Front {
    /// Fails while the daemon has no drives.
    pub(crate) async fn cluster_version(&self) -> Result<u32, ControlError> {
        match &self.state.peers {
            Some(peers) => Ok(peers.node.cluster_version()),
            None => Ok(self.daemon.upgrade_status().await?.version),
        }
    }

    /// Refuses a call that the cluster version or a tenant's limits rule out.
    async fn admit(&self, call: &ControlCall) -> Result<(), ControlError> {
        version_gate::check(self, call).await?;
        tenant_guards::check(&*self.daemon, call).await?;
        match call {
            ControlCall::filesystem_create { request: CreateFilesystem { name, .. } } => {
                self.check_filesystem_count(name).await
            }
            ControlCall::replica_accept { name, .. } => {
                let exists = self.daemon.filesystems().await?.filesystems.iter().any(|it| it.name == *name);
                if exists { Ok(()) } else { self.check_filesystem_count(name).await }
            }
            ControlCall::snapshot_clone { name, .. } => {
                self.check_filesystem_count(name).await?;
                self.check_space_for_clone(name).await
            }
            _ => Ok(()),
        }
    }

    async fn status_with_alerts(&self) -> Result<Status, ControlError> {
        let status = self.daemon.status().await?;
        self.state.alerts.observe(status.health);
        let settings = crate::options::report::cached(&self.state).notes;
        Ok(Status { settings, alerts: super::monitor::active(&self.state), ..status })
    }
}

fn json(reply: impl Serialize) -> Result<Value, ControlError> {
    serde_json::to_value(reply)
        .map_err(|error| ControlError::new(ErrorKind::Failed, format!("cannot encode a reply: {error}")))
}
