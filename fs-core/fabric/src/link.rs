//! A way to a peer: connected when it is needed, and again after it has ended or has been idle.

use crate::client::Answer;
use crate::identity::pinned_config;
use crate::{Client, FabricError, Identity, Limits, Message, Query, node_name, supplied, tls};
use bytes::Bytes;
use rustls::pki_types::ServerName;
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
        match self {
            Address::Unix(path) => Client::connect_unix(path, service, limits).await,
            Address::Node { address, node, identity } => {
                if let Some(local) = identity.local_route(*node)
                    && let Some(client) = local.connect::<Q, A>(service, &limits).await?
                {
                    return Ok(client);
                }
                let name = ServerName::try_from(node_name(*node))
                    .map_err(|error| FabricError::Certificate(error.to_string()))?;
                let address = identity.route(*node).unwrap_or(*address);
                let second = identity.neighbours().second_addresses.get(node).copied();
                tls::connect(
                    address,
                    second,
                    name,
                    identity.configs().client,
                    Some(identity.clone()),
                    service,
                    limits,
                )
                .await
            }
            Address::Pinned { address, fingerprint } => {
                let config = pinned_config(*fingerprint, None)
                    .map_err(|error| FabricError::Certificate(error.to_string()))?;
                tls::connect(*address, None, address.ip().into(), config, None, service, limits).await
            }
            Address::Supplied { node, network } => {
                supplied::connect(network.connect(*node), service, limits).await
            }
        }
    }
}

/// Calls one service of one peer, over one connection at a time.
pub struct Link<Q, A> {
    /// `None` where there is only one connection, and never another.
    address: Option<Address>,
    service: String,
    limits: Limits,
    state: Mutex<State<Q, A>>,
}

struct State<Q, A> {
    client: Option<Client<Q, A>>,
    /// When the last try to connect failed.
    failed: Option<Instant>,
}

impl<Q: Query, A: Message> Link<Q, A> {
    /// To what listens at `address` for `service`; nothing is connected yet.
    #[must_use]
    pub fn new(address: Address, service: String, limits: Limits) -> Link<Q, A> {
        let state = Mutex::new(State { client: None, failed: None });
        Link { address: Some(address), service, limits, state }
    }

    /// Over a connection that there is.
    #[must_use]
    pub fn over(client: Client<Q, A>) -> Link<Q, A> {
        let state = Mutex::new(State { client: Some(client), failed: None });
        Link { address: None, service: String::new(), limits: Limits::default(), state }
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
        let called = Instant::now();
        let mut state = self.state.lock().await;
        if let Some(client) = state.client.as_ref().filter(|client| client.renew()) {
            return Ok(client.clone());
        }
        state.client = None;
        let Some(address) = &self.address else { return Err(FabricError::Closed) };
        // Whoever has waited for a try of another's has its outcome.
        if state.failed.is_some_and(|failed| failed >= called) {
            return Err(FabricError::Closed);
        }
        let connecting = address.connect::<Q, A>(&self.service, self.limits.clone());
        let connected = timeout(CONNECT, connecting).await.unwrap_or(Err(FabricError::TimedOut));
        match connected {
            Ok(client) => {
                // A Unix socket has no keep-alives.
                if !matches!(address, Address::Unix(_)) {
                    client.close_when_idle(|| false);
                }
                state.client = Some(client.clone());
                Ok(client)
            }
            Err(error) => {
                state.failed = Some(Instant::now());
                Err(error)
            }
        }
    }
}
