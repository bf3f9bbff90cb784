//! The remote ends of a client's connections, as stored in its record.
//!
//! When the server's machine vanishes, a client that is waiting for a reply sends nothing, and so does not notice
//! that another machine has the address. With these the successor can reset its connections.

use super::{Client, Clients};
use crate::server::Shared;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Connections recorded for one client: twice what Linux opens for a mount.
pub(super) const PEERS_MAX: usize = 32;

/// A client's latest connections.
#[derive(Default)]
pub(super) struct Peers {
    /// The oldest first.
    pub(super) addresses: Vec<SocketAddr>,
    /// A task is about to store them.
    is_queued: bool,
}

impl Peers {
    pub(super) fn new(addresses: Vec<SocketAddr>) -> Peers {
        Peers { addresses, is_queued: false }
    }

    /// Returns whether `peer` is new.
    fn add(&mut self, peer: SocketAddr) -> bool {
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        if self.addresses.contains(&peer) {
            return false;
        }
        if self.addresses.len() == PEERS_MAX {
            self.addresses.remove(0);
        }
        self.addresses.push(peer);
        true
    }
}

impl Client {
    /// Notes the address of a request. The client keeps its state in an export that admits any of its addresses.
    pub(crate) fn note_source(&self, address: IpAddr) {
        note_recent(&mut self.state().sources, address);
    }
}

fn note_recent(sources: &mut Vec<IpAddr>, address: IpAddr) {
    sources.retain(|known| *known != address);
    if sources.len() == PEERS_MAX {
        sources.remove(0);
    }
    sources.push(address);
}

impl Clients {
    /// The recorded connections of the clients that have not returned since an earlier run.
    pub(crate) fn former_peers(&self) -> Vec<SocketAddr> {
        self.table().former.values().flat_map(|former| former.state().peers.addresses.clone()).collect()
    }
}

impl Shared {
    /// Notes a connection of `client`, whose record the caller is about to store.
    pub(crate) fn note_peer(&self, client: &Client, peer: SocketAddr) {
        client.state().address = Some(peer);
        if self.config.records_peers {
            client.state().peers.add(peer);
        }
    }

    /// Notes a connection of `client` and, if it is new, stores the record in the background.
    pub(crate) fn record_peer(self: &Arc<Self>, client: &Arc<Client>, peer: SocketAddr) {
        let mut state = client.state();
        if !state.peers.add(peer) || std::mem::replace(&mut state.peers.is_queued, true) {
            return;
        }
        let (shared, client) = (Arc::clone(self), Arc::clone(client));
        env::spawn(async move {
            let _one = client.recording.lock().await;
            client.state().peers.is_queued = false;
            let Some(record) = shared.clients.record(&client) else { return };
            if let Err(status) = shared.keep(&client, record).await {
                tracing::debug!(?status, "cannot record a client's connection: it may notice a move late");
            }
            if client.state().ended {
                // It ended meanwhile, and the record would stay for ever.
                shared.end_clients(vec![Arc::clone(&client)]).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_in_use_outlasts_temporary_ones() {
        let (mut sources, fixed) = (Vec::new(), IpAddr::from([127, 0, 0, 1]));
        for host in 0..=u8::MAX {
            note_recent(&mut sources, fixed);
            note_recent(&mut sources, IpAddr::from([127, 0, 1, host]));
            assert!(sources.contains(&fixed) && sources.len() <= PEERS_MAX);
        }
    }
}
