//! Keeps the HTTPS port of the console and the API, and its certificate, in line with the settings.

use crate::certificate::AdminCertificate;
use admin::SettingSource;
use config::setting::CONSOLE_LISTEN;
use serve::Port;
use settings::options::{Effective, Follower, NodeOptions, Problems, listen_problem};
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) struct ConsolePort {
    pub(super) port: Port,
    pub(super) certificate: AdminCertificate,
    /// The address without the setting. It is used rather than none if the setting's cannot be opened.
    fallback: Option<SocketAddr>,
}

impl ConsolePort {
    /// Opens the port. A setting that fails is no error, since only a running daemon can correct it.
    pub(super) fn open(options: &NodeOptions) -> Result<Arc<ConsolePort>, String> {
        let fallback = options.file().admin_tls_listen;
        let console = Arc::new(ConsolePort {
            port: Port::default(),
            certificate: AdminCertificate::default(),
            fallback,
        });
        if let Some((_, why)) = console.follow(&options.effective()).pop_first()
            && options.source(CONSOLE_LISTEN) != SettingSource::Cluster
        {
            return Err(why);
        }
        let follower: Arc<dyn Follower> = console.clone();
        options.add_follower(&follower);
        Ok(console)
    }

    fn follow(&self, wanted: &Effective) -> Problems {
        let (address, before) = (wanted.config.admin_tls_listen, self.port.address());
        let renewed = if address.is_some() { self.certificate.follow(wanted) } else { Ok(false) };
        let is_renewed = renewed == Ok(true);
        if is_renewed {
            // A confirmation proves nothing if it arrives on a connection with the former certificate.
            self.port.disconnect();
        }
        let mut problems = Problems::from_iter(renewed.err().map(|why| (CONSOLE_LISTEN.to_owned(), why)));
        let moved = self.port.move_to(address);
        if moved.is_err() && before.is_none() {
            drop(self.port.move_to(self.fallback));
        }
        problems.extend(listen_problem(CONSOLE_LISTEN, address, moved));
        if let Some(address) = self.port.address().filter(|now| is_renewed || Some(*now) != before) {
            let (address, fingerprint) =
                (addresses::host::reachable(address), self.certificate.fingerprint());
            tracing::info!("administration at https://{address}, certificate SHA-256 {fingerprint}");
        }
        problems
    }
}

#[env::boxed]
impl Follower for ConsolePort {
    fn check(&self, wanted: &Effective) -> Problems {
        let address = wanted.config.admin_tls_listen;
        Problems::from_iter(listen_problem(CONSOLE_LISTEN, address, self.port.check(address)))
    }

    async fn apply(&self, wanted: &Effective) -> Problems {
        self.follow(wanted)
    }
}
