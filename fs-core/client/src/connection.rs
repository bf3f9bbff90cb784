//! Connecting to the daemon: its address, the client's options and the handshake.

use crate::bundle::{Bundle, Member};
use crate::owner::{self, Joined};
use crate::token_access::TokenAccess;
use bytes::Bytes;
use fabric::FabricError;
use rpc::ClusterEndpoint;
use rpc::wire::{self, Answer, Call};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use vfs::ClientId;

/// Lists the current addresses of a cluster's nodes.
pub(crate) type Nodes = Arc<dyn Fn() -> Vec<fabric::Address> + Send + Sync>;

/// Where the daemon listens.
#[derive(Clone)]
pub enum Address {
    /// A fixed address.
    At(fabric::Address),
    /// The address that the daemon advertises in this data directory, looked up for each connection.
    Folder(PathBuf),
    /// The nodes of a cluster. All are tried at once, and only the owner accepts.
    Cluster(Nodes),
    /// A cluster, as a mount with a token.
    Token(Arc<TokenAccess>),
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::At(address) => f.debug_tuple("At").field(address).finish(),
            Address::Folder(path) => f.debug_tuple("Folder").field(path).finish(),
            Address::Cluster(nodes) => f.debug_tuple("Cluster").field(&nodes()).finish(),
            Address::Token(_) => f.write_str("Token"),
        }
    }
}

/// How a mount deals with its daemon.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The mount's session ID: random and never reused. Opens and locks belong to the [`ClientId`] with the
    /// same number.
    pub session: u128,
    /// The limit on unstable data retained for replay. Beyond it, writers wait for a commit.
    pub retained_bytes: u64,
    /// The age at which unstable data is committed in the background. By then the daemon has written it back
    /// by itself.
    pub commit_after: Duration,
    /// How long to retry a request that the daemon defers, before returning the error to the caller.
    pub patience: Duration,
    /// For a head session that serves a floating address. Once the address has moved, the owner refuses the
    /// session, and its requests wait until [`crate::VfsClient::abandon`].
    pub holding: Option<wire::Holding>,
}

impl ClientOptions {
    /// The default options for the mount session `session`.
    #[must_use]
    pub fn new(session: u128) -> ClientOptions {
        ClientOptions {
            session,
            retained_bytes: 64 << 20,
            commit_after: Duration::from_secs(5),
            patience: Duration::from_secs(120),
            holding: None,
        }
    }

    /// The client ID that owns the mount's opens and locks.
    #[must_use]
    pub fn client(&self) -> ClientId {
        ClientId(self.session)
    }
}

/// Why connecting to the daemon failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The daemon is not listening, or refused the connection.
    #[error("cannot reach the daemon: {0}")]
    Unreachable(#[from] FabricError),
    /// The daemon's endpoint file cannot be read.
    #[error("cannot find the daemon: {0}")]
    Unknown(#[from] std::io::Error),
    /// The daemon's reply does not match the request.
    #[error("unexpected handshake reply from the daemon")]
    Confused,
    /// No node of the cluster serves the files now.
    #[error("no node of the cluster serves files now: {0}")]
    NoOwner(String),
    /// No node that a mount with a token knows of can be reached.
    #[error("cannot reach the cluster: {0}")]
    NoCluster(String),
    /// The cluster does not know the mount token.
    #[error("the cluster refuses the mount token: it is unknown or has been revoked")]
    TokenRefused,
}

/// A connection that has completed the handshake.
pub(crate) struct Connection {
    pub(crate) client: Bundle,
    /// Identifies the daemon's run.
    pub(crate) instance: u64,
    /// Whether the daemon still has this mount's opens and locks.
    pub(crate) known: bool,
    /// The nodes of the cluster, if the daemon is a cluster's owner.
    pub(crate) nodes: Option<Nodes>,
    /// The mount token with which the connection is authenticated.
    pub(crate) token: Option<Arc<TokenAccess>>,
}

/// A daemon that has answered a greeting.
pub(crate) enum Greeted {
    Only(Connection),
    OneOfSeveral(Joined),
}

/// Connects, and sends the call that `hello` builds.
pub(crate) async fn connect(
    address: &Address,
    hello: impl Fn() -> Call + Sync,
) -> Result<Connection, ConnectError> {
    let single = match address {
        Address::At(address) => address.clone(),
        Address::Cluster(nodes) => return owner::find(nodes, None, hello, None).await,
        Address::Token(access) => return access.connect(hello).await,
        Address::Folder(folder) => match ClusterEndpoint::read(folder)? {
            None => fabric::Address::Unix(folder.join(rpc::SOCKET)),
            Some(cluster) => {
                let (first, folder) = (cluster.addresses()?, folder.clone());
                // The mounts' key and the nodes' addresses can change.
                let current = move || ClusterEndpoint::read(&folder).ok()??.addresses().ok();
                let nodes: Nodes = Arc::new(move || current().unwrap_or_else(|| first.clone()));
                return owner::find(&nodes, None, hello, None).await;
            }
        },
    };
    match greet(single, wire::limits(), hello()).await? {
        Greeted::Only(connection) => Ok(connection),
        Greeted::OneOfSeveral(_) => Err(ConnectError::Confused),
    }
}

/// Connects to one daemon.
pub(crate) async fn greet(
    address: fabric::Address,
    limits: fabric::Limits,
    hello: Call,
) -> Result<Greeted, ConnectError> {
    send_hello(address.connect(wire::SERVICE, limits).await?, hello, None).await
}

/// Greets the daemon at the other end of a new connection.
pub(crate) async fn send_hello(
    member: Member,
    hello: Call,
    token: Option<Arc<TokenAccess>>,
) -> Result<Greeted, ConnectError> {
    match member.call(hello, Bytes::new(), None).await?.0 {
        Answer::Hello { instance, known } => {
            let client = Bundle::single(member);
            Ok(Greeted::Only(Connection { client, instance, known, nodes: None, token }))
        }
        Answer::Owners { instance, own, map } if map.is_valid() => {
            member.call(Call::Join, Bytes::new(), None).await?;
            Ok(Greeted::OneOfSeveral(Joined { member, instance, own, map }))
        }
        _ => Err(ConnectError::Confused),
    }
}
