//! A way to a peer: connected when it is needed, and again after it has ended or has been idle.

use crate::client::Answer;
use crate::connection::{Connection, Target};
use crate::identity::pinned_config;
use crate::tls::Caller;
use crate::wire::Wire;
use crate::{Client, FabricError, Identity, Limits, Message, Query, Trust, node_name, supplied, tls};
use bytes::Bytes;
use rustls::pki_types::ServerName;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// How long a connection may take to come about.
const CONNECT: Duration = Duration::from_secs(2);

/// Where a peer listens.
#[derive(Clone, Debug)]
pub enum Address {
    /// A Unix socket.
    Unix(PathBuf),
    /// The port of a node, over mutual TLS unless the identity has a local way to it.
    Node {
        /// The node's port.
        address: SocketAddr,
        /// The node whose certificate the server must show.
        node: u32,
        /// The caller's credentials. The server's must be from the same authority.
        identity: Identity,
    },
    /// The port of any node of a cluster, as a guest without a certificate.
    Pinned {
        /// The node's port.
        address: SocketAddr,
        /// The SHA-256 of the authority's certificate, checked before anything is sent.
        fingerprint: [u8; 32],
        /// The anchor under which the server must prove that it is still a node.
        trust: Trust,
    },
    /// The port of a node on a network that the caller supplies.
    Supplied {
        /// The node.
        node: u32,
        /// The caller's access to the network.
        network: Arc<dyn supplied::Network>,
    },
}

impl Address {
    /// Connects for `service`.
    ///
    /// # Errors
    /// When nobody listens, or the peer refuses.
    pub async fn connect<Q: Query, A: Message>(
        &self,
        service: &str,
        limits: Limits,
    ) -> Result<Client<Q, A>, FabricError> {
        self.open(Target::new::<Q, A>(service, limits)).await.map(Client::over)
    }

    #[env::boxed]
    pub(crate) async fn open(&self, target: Target) -> Result<Connection, FabricError> {
        let wire = match self {
            Address::Unix(path) => Wire::connect_unix(path, target).await,
            Address::Node { address, node, identity } => {
                if let Some(local) = identity.local_route(*node)
                    && let Some(connection) = local.connect(&target).await?
                {
                    return Ok(connection);
                }
                let name = ServerName::try_from(node_name(*node))
                    .map_err(|error| FabricError::Certificate(error.to_string()))?;
                let address = identity.route(*node).unwrap_or(*address);
                let second = identity.neighbours().second_addresses.get(node).copied();
                let caller = Caller::Member(identity.clone());
                tls::connect(address, second, name, identity.configs().client, caller, target).await
            }
            Address::Pinned { address, fingerprint, trust } => {
                let config = pinned_config(*fingerprint, None)
                    .map_err(|error| FabricError::Certificate(error.to_string()))?;
                let caller = Caller::Guest(trust.clone());
                tls::connect(*address, None, address.ip().into(), config, caller, target).await
            }
            Address::Supplied { node, network } => supplied::connect(network.connect(*node), target).await,
        };
        Ok(wire?.into())
    }
}

/// Calls one service of one peer, over one connection at a time.
pub struct Link<Q, A> {
    dialer: Dialer,
    types: PhantomData<fn(Q) -> A>,
}

/// The part of a [`Link`] that does not depend on the message types.
struct Dialer {
    /// `None` where there is only one connection, and never another.
    peer: Option<(Address, Target)>,
    state: Mutex<State>,
}

struct State {
    connection: Option<Connection>,
    /// When the last try to connect failed.
    failed: Option<Instant>,
}

impl<Q: Query, A: Message> Link<Q, A> {
    /// To what listens at `address` for `service`; nothing is connected yet.
    #[must_use]
    pub fn new(address: Address, service: String, limits: Limits) -> Link<Q, A> {
        let state = Mutex::new(State { connection: None, failed: None });
        let peer = Some((address, Target::new::<Q, A>(&service, limits)));
        Link { dialer: Dialer { peer, state }, types: PhantomData }
    }

    /// Over a connection that there is.
    #[must_use]
    pub fn over(client: Client<Q, A>) -> Link<Q, A> {
        let state = Mutex::new(State { connection: Some(client.connection), failed: None });
        Link { dialer: Dialer { peer: None, state }, types: PhantomData }
    }

    /// As [`Client::call`], over the present connection or a new one.
    ///
    /// # Errors
    /// Those of [`Client::call`], and of connecting: then the request was not carried out.
    pub async fn call(&self, query: Q, payload: Bytes, deadline: Option<Duration>) -> Answer<A> {
        self.client().await?.call(query, payload, deadline).await
    }

    /// The present connection, or a new one.
    ///
    /// # Errors
    /// When nobody listens, or the peer refuses.
    pub async fn client(&self) -> Result<Client<Q, A>, FabricError> {
        self.dialer.connection().await.map(Client::over)
    }
}

impl Dialer {
    #[env::boxed]
    async fn connection(&self) -> Result<Connection, FabricError> {
        let called = Instant::now();
        let mut state = self.state.lock().await;
        if let Some(connection) = state.connection.as_ref().filter(|connection| connection.renew()) {
            return Ok(connection.clone());
        }
        state.connection = None;
        let Some((address, target)) = &self.peer else { return Err(FabricError::Closed) };
        // A caller that has waited for another caller's attempt shares its failure.
        if state.failed.is_some_and(|failed| failed >= called) {
            return Err(FabricError::Closed);
        }
        let opened =
            timeout(CONNECT, address.open(target.clone())).await.unwrap_or(Err(FabricError::TimedOut));
        let connection = opened.inspect_err(|_| state.failed = Some(Instant::now()))?;
        // A Unix socket has no keep-alives.
        if !matches!(address, Address::Unix(_)) {
            connection.close_when_idle(Box::new(|| false));
        }
        Ok(state.connection.insert(connection).clone())
    }
}
