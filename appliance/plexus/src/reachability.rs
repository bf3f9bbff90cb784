//! The hint for an export whose clients cannot reach the NFS listener.

use admin::Client;
use std::net::{IpAddr, SocketAddr};

/// A hint if one of these client rules names other machines while NFS listens on loopback only.
pub(crate) async fn hint(client: &Client, rules: &[String]) -> Option<String> {
    let remote = rules.iter().find(|rule| !is_loopback(rule))?;
    let listen: SocketAddr = client.status().await.ok()?.nfs?.parse().ok()?;
    listen.ip().to_canonical().is_loopback().then(|| {
        format!(
            "NFS listens on {listen}, which other machines ({}) cannot reach; set nfs.listen = \":{}\" and restart",
            remote.trim(),
            listen.port()
        )
    })
}

fn is_loopback(rule: &str) -> bool {
    let address = rule.split('/').next().unwrap_or(rule).trim().trim_matches(['[', ']']);
    address.eq_ignore_ascii_case("localhost") || address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
