//! Starts the SMB server.

use crate::{Heads, ServerIdentity, descriptors};
use serve::{Port, Shutdown};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

pub(crate) const SERVER_NAME: &str = "PLEXUS";
const CONNECTIONS: usize = 1024;

impl Heads {
    /// Runs an SMB server from the time when `port` first opens. Completes after `stopped`, when all opens are closed.
    pub(crate) fn serve_smb(
        &self,
        identity: &ServerIdentity,
        port: Port,
        stopped: Shutdown,
    ) -> impl Future<Output = ()> + Send + use<> {
        let config = smb::SmbConfig {
            name: SERVER_NAME.to_owned(),
            guid: smb::node_guid(identity.cluster, identity.node.unwrap_or(0).into()),
            cluster_client: Some(identity.cluster_client()),
            users: self.users.table.clone(),
            kerberos: self.kerberos.service.clone(),
            shares: self.shares.table.clone(),
            require_signing: self.ports.smb_signing.clone(),
            require_encryption: self.ports.smb_encryption.clone(),
            directory_leases: self.ports.smb_directory_leases.clone(),
            connections: descriptors::connections(CONNECTIONS, descriptors::raise()),
        };
        let server = Arc::new(smb::Server::new(
            self.files.clone(),
            config,
            identity.clock.clone(),
            identity.random.clone(),
        ));
        identity.clients.add(server.clone());
        let is_foreign = identity.is_of_other_tenant();
        async move {
            if port.opened(stopped.clone()).await {
                server.serve_except(port, stopped, is_foreign).await;
            }
        }
    }
}

/// The SMB line of the ready message.
pub(crate) fn announce(data: &Path, address: SocketAddr) {
    println!(
        "  SMB   smbclient //{}/{} -p {} -U NAME, after: plexus --data {} user create NAME --password-stdin",
        address.ip(),
        settings::DEFAULT_FILESYSTEM,
        address.port(),
        data.display()
    );
}
