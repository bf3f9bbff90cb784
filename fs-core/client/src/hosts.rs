//! Resolves the hosts by which a user names a cluster.

use std::net::{IpAddr, SocketAddr};
use tokio::net::lookup_host;

/// The addresses of those `hosts` that can be resolved.
///
/// # Errors
/// The reasons, if none can.
#[env::boxed]
pub async fn resolve_hosts(hosts: &[String], default_port: u16) -> Result<Vec<SocketAddr>, String> {
    let (mut addresses, mut unresolved) = (Vec::new(), Vec::new());
    for host in hosts {
        match resolve(host, default_port).await {
            Ok(found) => addresses.extend(found),
            Err(error) => unresolved.push(format!("cannot resolve {host:?}: {error}")),
        }
    }
    if addresses.is_empty() {
        return Err(unresolved.join("; "));
    }
    unresolved.iter().for_each(|problem| tracing::warn!("{problem}"));
    Ok(addresses)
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
