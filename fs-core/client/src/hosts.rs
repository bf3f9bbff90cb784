//! Resolves the hosts by which a user names a cluster.

use parking_lot::Mutex;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::lookup_host;
use tokio::sync::Mutex as AsyncMutex;

/// The hosts that a user gave, with their latest addresses.
pub struct Seeds {
    hosts: Vec<Arc<Host>>,
    default_port: u16,
}

struct Host {
    /// `None` for a fixed address.
    name: Option<String>,
    addresses: Mutex<Vec<SocketAddr>>,
    /// Locked while the name is looked up.
    lookup: Arc<AsyncMutex<()>>,
}

impl Host {
    fn new(name: Option<String>, addresses: Vec<SocketAddr>) -> Arc<Host> {
        Arc::new(Host { name, addresses: Mutex::new(addresses), lookup: Arc::default() })
    }
}

impl Seeds {
    /// Resolves `names`. A name that fails is kept for later lookups.
    ///
    /// # Errors
    /// The reasons, if all fail.
    pub async fn resolve(names: &[String], default_port: u16) -> Result<Seeds, String> {
        let (mut hosts, mut unresolved) = (Vec::new(), Vec::new());
        for name in names {
            let addresses = Box::pin(resolve(name, default_port)).await.unwrap_or_else(|error| {
                unresolved.push(format!("cannot resolve {name:?}: {error}"));
                Vec::new()
            });
            hosts.push(Host::new(Some(name.clone()), addresses));
        }
        let seeds = Seeds { hosts, default_port };
        if seeds.addresses().is_empty() {
            return Err(unresolved.join("; "));
        }
        unresolved.iter().for_each(|problem| tracing::warn!("{problem}"));
        Ok(seeds)
    }

    pub(crate) fn fixed(addresses: Vec<SocketAddr>) -> Seeds {
        Seeds { hosts: vec![Host::new(None, addresses)], default_port: 0 }
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.hosts.iter().flat_map(|host| host.addresses.lock().clone()).collect()
    }

    /// Starts a lookup of each name that has none in progress. A name that fails keeps its addresses.
    ///
    /// Each lookup is a task, so that a slow one delays no other name and outlasts the search that began it. The
    /// resolver's thread is then started by a thread of the runtime, whose blocked signals the library relies on.
    pub(crate) fn resolve_again(&self) {
        for host in &self.hosts {
            let Some(name) = host.name.clone() else { continue };
            let Ok(lookup) = host.lookup.clone().try_lock_owned() else { continue };
            let (host, default_port) = (host.clone(), self.default_port);
            env::spawn(async move {
                match resolve(&name, default_port).await {
                    Ok(addresses) => *host.addresses.lock() = addresses,
                    Err(error) => tracing::debug!(%error, "cannot resolve {name:?}: keeping its addresses"),
                }
                drop(lookup);
            });
        }
    }
}

/// The addresses of those `hosts` that can be resolved.
///
/// # Errors
/// The reasons, if none can.
#[env::boxed]
pub async fn resolve_hosts(hosts: &[String], default_port: u16) -> Result<Vec<SocketAddr>, String> {
    Ok(Seeds::resolve(hosts, default_port).await?.addresses())
}

/// A host name or IP address, with or without a port.
async fn resolve(host: &str, default_port: u16) -> std::io::Result<Vec<SocketAddr>> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    Ok(match bare.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::new(ip, default_port)],
        Err(_) if host.contains(':') => lookup_host(host).await?.collect(),
        Err(_) => lookup_host((host, default_port)).await?.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_without_a_port_gets_the_default_one() {
        for (host, address) in [
            ("127.0.0.11", "127.0.0.11:7440"),
            ("127.0.0.11:9", "127.0.0.11:9"),
            ("::1", "[::1]:7440"),
            ("[::1]", "[::1]:7440"),
            ("[::1]:9", "[::1]:9"),
        ] {
            assert_eq!(resolve(host, 7440).await.unwrap(), [address.parse::<SocketAddr>().unwrap()]);
        }
        assert!(resolve("127.0.0.1:port", 7440).await.is_err());
    }
}
