//! Starts and stops the SMB server.

use crate::{ServerIdentity, descriptors};
use config::{Config, SmbListen};
use settings::shares::ShareStore;
use settings::users::UserStore;
use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::{JoinError, JoinHandle};

const SERVER_NAME: &str = "PLEXUS";
const CONNECTIONS: usize = 1024;

/// The SMB port, unless SMB is off.
pub(crate) struct SmbListener(pub(crate) Option<TcpListener>);

/// The running server, unless SMB is off.
pub(crate) struct SmbService {
    stop: serve::Trigger,
    task: Option<JoinHandle<()>>,
}

impl SmbListener {
    /// A taken default port is no error: configurations from before SMB must still start.
    pub(crate) async fn bind(listen: SmbListen) -> Result<SmbListener, Box<dyn Error>> {
        let address = match listen {
            SmbListen::Off => return Ok(SmbListener(None)),
            SmbListen::Default => SmbListen::DEFAULT_ADDRESS,
            SmbListen::At(address) => address,
        };
        match TcpListener::bind(address).await {
            Ok(listener) => Ok(SmbListener(Some(listener))),
            Err(error) if listen == SmbListen::Default => {
                tracing::warn!("SMB is not served: {address}: {error}; set smb.listen to another address");
                Ok(SmbListener(None))
            }
            Err(error) => {
                Err(format!("smb.listen = {address}: {error}; another program may have the port").into())
            }
        }
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.0.as_ref()?.local_addr().ok()
    }

    pub(crate) fn start(
        self,
        config: &Config,
        identity: &ServerIdentity,
        files: Arc<dyn vfs::Vfs>,
        users: &UserStore,
        shares: &ShareStore,
        kerberos: &settings::kerberos_store::KerberosStore,
    ) -> SmbService {
        let (stop, stopped) = serve::shutdown();
        let task = self.0.map(|listener| {
            let config = smb::SmbConfig {
                name: SERVER_NAME.to_owned(),
                guid: smb::node_guid(identity.cluster, identity.node.unwrap_or(0).into()),
                cluster_client: identity.cluster_client().or(identity.node.map(vfs::ClientId::local_smb)),
                users: users.table.clone(),
                kerberos: kerberos.service.clone(),
                shares: shares.table.clone(),
                require_signing: config.smb_require_signing,
                require_encryption: config.smb_require_encryption,
                directory_leases: config.smb_directory_leases,
                connections: descriptors::connections(CONNECTIONS, descriptors::raise()),
            };
            let server = smb::Server::new(files, config, identity.clock.clone(), identity.random.clone());
            let server = Arc::new(server);
            identity.clients.add(server.clone());
            env::spawn(server.serve_except(listener, stopped, identity.is_of_other_tenant()))
        });
        SmbService { stop, task }
    }
}

impl SmbService {
    /// Returns when all opens are closed.
    pub(crate) async fn stop(self) -> Result<(), JoinError> {
        self.stop.fire();
        match self.task {
            Some(task) => task.await,
            None => Ok(()),
        }
    }
}

/// The SMB line of the ready message.
pub(crate) fn announce(data: &Path, address: SocketAddr) {
    println!(
        "  SMB   smbclient //{}/{} -p {} -U NAME, after: plexus --data {} user create NAME --uid N --gid N --password-stdin",
        address.ip(),
        settings::DEFAULT_FILESYSTEM,
        address.port(),
        data.display()
    );
}
