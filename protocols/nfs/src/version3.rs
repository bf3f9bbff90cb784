//! The sockets that NFSv3 needs besides the NFS listener: UDP for NLM and NSM, and rpcbind.

use crate::admission::ALWAYS_CURRENT;
use crate::auth::{Link, Service};
use crate::line::Line;
use crate::outlet::WeakOutlet;
use crate::server::{Server, Shared};
use crate::{Registration, connection, dispatch};
use bytes::Bytes;
use env::SpawnIn;
use serve::{Limits, Peer, Shutdown};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinSet;

/// The longest call: an NLM request with four objects of 1 KiB, and its credential.
const DATAGRAM_BYTES_MAX: usize = 8192;
/// Calls of one UDP socket at a time. Further ones are dropped, and their clients repeat them.
const DATAGRAMS_MAX: usize = 128;
const RPCBIND_CONNECTIONS_MAX: usize = 1024;
const RECEIVE_PAUSE: Duration = Duration::from_millis(50);

/// How clients find the port.
#[derive(Debug)]
pub enum Rpcbind {
    /// They are told, with `port=` and `mountport=`, or another server of this machine sees to it.
    None,
    /// This server answers.
    Own(TcpListener, UdpSocket),
    /// The machine's rpcbind answers.
    System(Registration),
}

/// What [`Server::serve_version3`] serves.
#[derive(Debug)]
pub struct Version3Sockets {
    /// A UDP socket at the address and port of the NFS listener.
    pub datagrams: UdpSocket,
    /// How clients find that port.
    pub rpcbind: Rpcbind,
}

impl Server {
    /// Serves `sockets`, tells the lock holders of the previous run to reclaim, and drops idle ones, until `shutdown`.
    #[env::boxed]
    pub async fn serve_version3(&self, sockets: Version3Sockets, mut shutdown: Shutdown) {
        let shared = &self.shared;
        let nfs_port = sockets.datagrams.local_addr().map_or(0, |address| address.port());
        let (service, mut stopped) = (Service::Rpcbind { nfs_port }, shutdown.clone());
        let rpcbind = async {
            match sockets.rpcbind {
                Rpcbind::None => {}
                Rpcbind::System(registration) => {
                    stopped.fired().await;
                    registration.withdraw().await;
                }
                Rpcbind::Own(listener, socket) => {
                    let limits = Limits { connections: RPCBIND_CONNECTIONS_MAX, ..Limits::default() };
                    let connections = serve::run(listener, limits, stopped.clone(), |stream, peer| {
                        connection::run(
                            Arc::clone(shared),
                            stream,
                            peer,
                            service,
                            ALWAYS_CURRENT,
                            stopped.clone(),
                        )
                    });
                    tokio::select! {
                        () = connections => {}
                        () = serve_datagrams(shared, socket, service) => {}
                    }
                }
            }
        };
        let locks = async {
            tokio::select! {
                () = shutdown.fired() => {}
                () = serve_datagrams(shared, sockets.datagrams, Service::Nfs) => {}
                () = shared.monitor_hosts() => {}
            }
        };
        tokio::join!(rpcbind, locks);
    }
}

/// Never returns.
async fn serve_datagrams(shared: &Arc<Shared>, socket: UdpSocket, service: Service) {
    let (socket, line) = (Arc::new(socket), Line::new(WeakOutlet::default()));
    let (mut buffer, mut running) = (vec![0; DATAGRAM_BYTES_MAX], Detached(JoinSet::new()));
    loop {
        let (length, from) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "cannot receive a datagram");
                tokio::time::sleep(RECEIVE_PAUSE).await;
                continue;
            }
        };
        while running.0.try_join_next().is_some() {}
        if running.0.len() >= DATAGRAMS_MAX {
            continue;
        }
        let Ok(local) = local_address(&socket, from) else { continue };
        let link = Link {
            peer: Peer::of_datagram(from),
            local,
            service,
            is_datagram: true,
            generation: ALWAYS_CURRENT,
            line: Arc::clone(&line),
        };
        let (shared, socket, call) =
            (Arc::clone(shared), Arc::clone(&socket), Bytes::copy_from_slice(&buffer[..length]));
        running.0.spawn_boxed(async move {
            // A reply that is longer than its call would amplify traffic to a forged source.
            if let Some(reply) = dispatch::answer(&shared, link, call).await
                && reply.len() <= length
                && shared.is_replying.load(Ordering::Acquire)
                && let Err(error) = socket.send_to(&reply.into_bytes(), from).await
            {
                tracing::debug!(peer = %from, %error, "cannot send a datagram");
            }
        });
    }
}

/// Tasks that run to their end even if the set is dropped.
struct Detached(JoinSet<()>);

impl Drop for Detached {
    fn drop(&mut self) {
        self.0.detach_all();
    }
}

/// The address from which `socket` replies to `peer`. On the wildcard address the route decides.
fn local_address(socket: &UdpSocket, peer: SocketAddr) -> io::Result<SocketAddr> {
    let bound = socket.local_addr()?;
    if !bound.ip().is_unspecified() {
        return Ok(bound);
    }
    let probe = std::net::UdpSocket::bind((bound.ip(), 0))?;
    probe.connect(peer)?;
    Ok(SocketAddr::new(probe.local_addr()?.ip(), bound.port()))
}
