//! Connecting to the daemon: its address, the client's options and the handshake.

use crate::links::Member;
use crate::owner::{DialTurns, Finder, Found, POLL_INTERVAL, SEARCH_TIMEOUT};
use crate::token_access::TokenAccess;
use bytes::Bytes;
use fabric::FabricError;
use rpc::ClusterEndpoint;
use rpc::relay::NodeKey;
use rpc::wire::{self, Answer, Call};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::FsError;
use vfs::{ClientId, OwnerId, OwnerMap};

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
    /// A cluster, only through the relay at this address. There is no direct I/O.
    Relay(fabric::Address),
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::At(address) => f.debug_tuple("At").field(address).finish(),
            Address::Folder(path) => f.debug_tuple("Folder").field(path).finish(),
            Address::Cluster(nodes) => f.debug_tuple("Cluster").field(&nodes()).finish(),
            Address::Token(_) => f.write_str("Token"),
            Address::Relay(address) => f.debug_tuple("Relay").field(address).finish(),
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
    /// How long to retry a request that the daemon defers, before returning the error to the caller. A mount
    /// retries the release of a lock without a limit.
    pub patience: Duration,
    /// For a head session that serves a floating address. Once the address has moved, the owner refuses the
    /// session, and its requests wait until [`crate::VfsClient::abandon`].
    pub holding: Option<wire::Holding>,
    /// Whether lookups bring the content of small files while the mount is reading such files.
    pub prefetch: bool,
}

impl ClientOptions {
    /// The default options for the mount session `session`.
    #[must_use]
    pub fn new(session: u128) -> ClientOptions {
        ClientOptions {
            session,
            retained_bytes: env::share::budget(64 << 20).max(32 << 20) as u64,
            commit_after: Duration::from_secs(5),
            patience: Duration::from_secs(120),
            holding: None,
            prefetch: true,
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
    /// The daemon, or the node that relays to it, is below [`wire::OLDEST_REVISION`].
    #[error(
        "the daemon's release is older than 0.12: upgrade the nodes first, or use a client of their release"
    )]
    OldDaemon,
    /// No node of the cluster serves the files now.
    #[error("no node of the cluster serves files now: {0}")]
    NoOwner(String),
    /// No node that a mount with a token knows of can be reached.
    #[error("cannot reach the cluster: {0}")]
    NoCluster(String),
    /// The cluster does not know the mount token.
    #[error("the cluster refuses the mount token: it is unknown or has been revoked")]
    TokenRefused,
    /// The node whose key the session uses is no longer a member.
    #[error("node {0} has been removed from its cluster")]
    NodeRemoved(u32),
    /// A node or the mount token has no place for another client. The text names the limit.
    #[error("the cluster refuses further clients: {0}")]
    Limit(String),
}

/// When a limit last refused a session of this process, and its description.
static LATEST_LIMIT: parking_lot::Mutex<Option<(Instant, String)>> = parking_lot::Mutex::new(None);

impl ConnectError {
    /// Records a refusal. A relay of release 0.12 drops the `description`.
    pub(crate) fn limit(description: &[u8]) -> ConnectError {
        let description = match description {
            [] => "a node is at a limit on clients".to_owned(),
            text => String::from_utf8_lossy(text).into_owned(),
        };
        if ConnectError::recent_limit().is_none() {
            tracing::warn!("the cluster refuses further clients: {description}");
        }
        *LATEST_LIMIT.lock() = Some((Instant::now(), description.clone()));
        ConnectError::Limit(description)
    }

    /// The limit that has just refused a session of this process. It explains why a request waits, because a session
    /// reconnects in the background.
    #[must_use]
    pub fn recent_limit() -> Option<ConnectError> {
        let (at, description) = LATEST_LIMIT.lock().clone()?;
        (at.elapsed() < SEARCH_TIMEOUT).then_some(ConnectError::Limit(description))
    }
}

/// A connection that has completed the handshake.
pub(crate) struct Connection {
    pub(crate) member: Member,
    /// Identifies the daemon's run.
    pub(crate) instance: u64,
    /// Whether the daemon still has this mount's opens and locks.
    pub(crate) known: bool,
    /// The slots of all owners, as this one knows them.
    pub(crate) map: OwnerMap,
    /// Whether the daemon accepts [`Call::CachesPages`].
    pub(crate) notifies_changes: bool,
    /// How the daemon was found, if it is an owner of a cluster.
    search: Option<(Finder, Found)>,
}

impl Connection {
    /// The node of a cluster at the other end.
    pub(crate) fn node(&self) -> Option<NodeKey> {
        self.search.as_ref().map(|(_, found)| found.node)
    }

    /// See [`Finder::replaced`].
    pub(crate) async fn replaced(&self) {
        match &self.search {
            Some((finder, found)) => finder.replaced(found).await,
            None => std::future::pending().await,
        }
    }
}

/// How a session greets the owner of one shard group.
pub(crate) struct Greeting<'a> {
    pub(crate) client: ClientId,
    pub(crate) owner: OwnerId,
    /// The slots that the owner must report. The first owner may report any.
    pub(crate) slots: Option<OwnerMap>,
    /// The node to dial before all others.
    pub(crate) expected: Option<NodeKey>,
    pub(crate) turns: DialTurns,
    pub(crate) hello: &'a (dyn Fn() -> Call + Sync),
    /// Whether a kernel caches the session's files, and so needs [`Call::CachesPages`].
    pub(crate) caches_pages: bool,
}

impl Greeting<'_> {
    /// Connects, and sends the call that `hello` builds.
    pub(crate) async fn connect(&self, address: &Address) -> Result<Connection, ConnectError> {
        let single = match address {
            Address::At(address) => address.clone(),
            Address::Cluster(nodes) => return self.connect_among(nodes.clone(), None).await,
            Address::Token(access) => return access.connect(self).await,
            Address::Relay(relay) => {
                let relay = relay.clone();
                let nodes: Nodes = Arc::new(move || vec![relay.clone()]);
                let finder = Finder { only_relays: true, ..self.finder(nodes, None) };
                return self.search(finder).await;
            }
            Address::Folder(folder) => match ClusterEndpoint::read(folder)? {
                None => fabric::Address::Unix(folder.join(rpc::SOCKET)),
                Some(cluster) => {
                    let (first, folder) = (cluster.addresses()?, folder.clone());
                    // The mounts' key and the nodes' addresses can change.
                    let current = move || ClusterEndpoint::read(&folder).ok()??.addresses().ok();
                    let nodes: Nodes = Arc::new(move || current().unwrap_or_else(|| first.clone()));
                    return self.connect_among(nodes, None).await;
                }
            },
        };
        self.greet(single.connect(wire::SERVICE, wire::limits()).await?, false).await
    }

    /// Like [`Self::connect`], to whichever of `nodes` is the owner.
    pub(crate) async fn connect_among(
        &self,
        nodes: Nodes,
        token: Option<Arc<TokenAccess>>,
    ) -> Result<Connection, ConnectError> {
        self.search(self.finder(nodes, token)).await
    }

    fn finder(&self, nodes: Nodes, token: Option<Arc<TokenAccess>>) -> Finder {
        Finder {
            nodes,
            token,
            client: self.client,
            owner: self.owner,
            only_relays: false,
            turns: self.turns.clone(),
        }
    }

    #[env::boxed]
    async fn search(&self, finder: Finder) -> Result<Connection, ConnectError> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut expected = self.expected;
        loop {
            let found = match finder.find_at(expected.take()).await {
                Some(found) => found,
                None => finder.find(None, true, deadline).await?,
            };
            let greeted = tokio::select! {
                biased;
                greeted = self.greet(found.member.clone(), true) => greeted,
                () = finder.replaced(&found) => Err(FabricError::Closed.into()),
            };
            let reason = match greeted {
                Ok(connection) => {
                    if found.is_relayed {
                        tracing::info!(
                            group = self.owner.0,
                            "cannot reach an owner directly: another node relays"
                        );
                    }
                    return Ok(Connection { search: Some((finder, found)), ..connection });
                }
                Err(ConnectError::NoOwner(reason)) => reason,
                Err(error @ (ConnectError::Limit(_) | ConnectError::OldDaemon)) => return Err(error),
                Err(error) => error.to_string(),
            };
            tokio::time::sleep(POLL_INTERVAL).await;
            if Instant::now() >= deadline {
                return Err(ConnectError::NoOwner(reason));
            }
        }
    }

    /// Greets the daemon at the other end of a new connection.
    async fn greet(&self, member: Member, is_cluster: bool) -> Result<Connection, ConnectError> {
        let hello = (self.hello)();
        let (first, payload) = member.call(hello.clone(), Bytes::new(), None).await?;
        let (answer, map) = match first {
            Answer::Done(Err(FsError::Busy), _) => return Err(ConnectError::limit(&payload)),
            Answer::Group { own, map, .. } if map.is_valid() && own == self.owner => {
                if self.slots.as_ref().is_some_and(|slots| !slots.has_same_slots(&map)) {
                    return Err(ConnectError::NoOwner("the shards are being regrouped".to_owned()));
                }
                member.call(Call::Join, Bytes::new(), None).await?;
                (member.call(hello, Bytes::new(), None).await?.0, map)
            }
            Answer::Owners { .. } => return Err(ConnectError::OldDaemon),
            answer => {
                if is_cluster && matches!(hello, Call::Hello { .. }) {
                    // The error of an old daemon must not hide its revision.
                    let _ = member.call(Call::Join, Bytes::new(), None).await;
                }
                (answer, OwnerMap::single(0))
            }
        };
        let Answer::Hello { instance, known } = answer else { return Err(ConnectError::Confused) };
        let keeps_proofs = Bytes::from_static(rpc::token_mount::KEEPS_PROOFS);
        let revision = match member.call(Call::Revision, keeps_proofs, None).await {
            Ok((Answer::Revision(revision), _)) if revision >= wire::OLDEST_REVISION => revision,
            Ok((Answer::Revision(_), _)) | Err(FabricError::Protocol(fabric::NOT_UNDERSTOOD)) => {
                return Err(ConnectError::OldDaemon);
            }
            Ok(_) => return Err(ConnectError::Confused),
            Err(error) => return Err(error.into()),
        };
        let notifies_changes = revision >= wire::PAGE_CACHES_REVISION;
        // Before the recovery, after which other clients change files again.
        if self.caches_pages && notifies_changes {
            member.call(Call::CachesPages { client: self.client }, Bytes::new(), None).await?;
        }
        Ok(Connection { member, instance, known, map, notifies_changes, search: None })
    }
}
