//! The ways to a port from its own machine, on which no request uses TCP or TLS.
//!
//! The node calls its own services in process. Its mounts use a Unix socket with the flow control and keep-alives of
//! the TLS port, so a stopped daemon or mount is noticed as it is between machines. A guest gets such a socket after
//! its TLS handshake.

mod handover;
mod socket;

pub(crate) use self::handover::{Ends, LOCAL_PROTOCOL, offer_socket, take_socket};
pub(crate) use self::socket::Socket;

use super::{Inner, Membership, Port};
use crate::channel::{channel, process_epoch};
use crate::connection::{Connection, Target};
use crate::dispatch::Gone;
use crate::in_process::{InProcess, OTHER_TYPES};
use crate::server::PAUSE;
use crate::source::Source;
use crate::wire::Wire;
use crate::{FabricError, Identity, Peer, Who, tls};
use env::SpawnOn;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// How an [`Identity`] reaches the node that it names.
#[derive(Clone)]
pub(crate) struct LocalRoute(Transport);

#[derive(Clone)]
enum Transport {
    InProcess(Weak<Inner>),
    Socket(PathBuf),
}

impl LocalRoute {
    pub(crate) fn socket(path: PathBuf) -> LocalRoute {
        LocalRoute(Transport::Socket(path))
    }

    /// Returns `None` if no daemon listens on the socket.
    pub(crate) async fn connect(&self, target: &Target) -> Result<Option<Connection>, FabricError> {
        let path = match &self.0 {
            Transport::InProcess(port) => {
                return port.upgrade().ok_or(FabricError::Closed)?.connect_in_process(target).map(Some);
            }
            Transport::Socket(path) => path,
        };
        let Ok(stream) = UnixStream::connect(path).await else { return Ok(None) };
        let stream = stream.into_std()?;
        let target = target.clone();
        let connecting = async move {
            let (socket, slots) = Socket::of_caller(stream)?;
            let (from, to, pump) = channel(Box::new(socket), target.reply_limits.clone());
            env::spawn(pump.run(process_epoch(), || true));
            Wire::greet(Source::Channel(from), to, slots, target).await
        };
        let connecting = tls::next_runtime()?.spawn_boxed(connecting);
        connecting.await.map_err(|_| FabricError::Closed)?.map(|wire| Some(wire.into()))
    }
}

impl Inner {
    fn connect_in_process(&self, target: &Target) -> Result<Connection, FabricError> {
        let peer = Peer::new(Who::Node(self.identity.node()));
        let service = self.admit(&peer, None, &target.service).map_err(FabricError::Refused)?;
        let membership = Membership { peer, service: Arc::downgrade(&service), ended_in_order: false };
        if service.handler.message_types() != target.message_types {
            return Err(OTHER_TYPES);
        }
        let (handler, runtime) = (service.handler.clone(), service.runtime.clone());
        let connection = InProcess::new(membership.peer.clone(), &handler, Some(runtime), &service.limits);
        let polls = connection.poll_guard();
        service.runtime.spawn_boxed(async move {
            let (_polls, membership) = (polls, membership);
            let _gone = Gone { handler: &*handler, peer: &membership.peer };
            membership.peer.disconnected().await;
        });
        Ok(connection.into())
    }
}

impl Port {
    /// The node's identity for its own calls. It reaches this port in process.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.0.identity.with_local_route(LocalRoute(Transport::InProcess(Arc::downgrade(&self.0))))
    }

    /// Admits processes of this user and of the superuser as mounts on this node. Their connections end when the
    /// future is dropped. See [`Identity::with_socket`].
    #[env::boxed]
    pub async fn serve_mounts(self, listener: UnixListener) {
        let mut connections = JoinSet::new();
        loop {
            let accepted = listener.accept().await;
            while connections.try_join_next().is_some() {}
            if let Err(error) = accepted.and_then(|(stream, _)| self.start_mount(stream, &mut connections)) {
                tracing::warn!(%error, "cannot accept a connection of a local mount");
                sleep(PAUSE).await;
            }
        }
    }

    fn start_mount(&self, stream: UnixStream, connections: &mut JoinSet<()>) -> io::Result<()> {
        let uid = stream.peer_cred()?.uid();
        if uid != 0 && uid != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other(format!("user {uid} may not use this socket")));
        }
        let (port, stream) = (self.0.clone(), stream.into_std()?);
        let connection = async move {
            let Ok((stream, slots)) = Socket::of_port(stream) else { return };
            let peer = Peer::new(Who::Mount(port.identity.node()));
            port.serve_stream(Box::new(stream), slots, peer, None, process_epoch(), &AtomicBool::new(false))
                .await;
        };
        connections.spawn_on(connection, &tls::next_runtime()?);
        Ok(())
    }
}
