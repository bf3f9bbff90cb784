//! Creating a cluster, admitting nodes with one-time tokens, and renewing their certificates.

pub mod rejoin;

use super::{ClusterNode, NodeError, bind, key_rotation};
use crate::platform::SystemPlatform;
use bytes::Bytes;
use control::authority::{self, Authority};
use control::documents::DocumentError;
use control::node_directory::NodeState;
use control::node_keys::{self, NodeKeys, TrustAnchors};
use control::snapshot::{self, Snapshot};
use control::tokens::{IssuedJoinTokens, JoinToken};
use control::topology::repair::Observed;
use control::topology::{self, Applicant, Topology};
use env::{Clock, Random, SystemClock, SystemRandom};
use fabric::{Access, Address, Client, Credentials, Handler, Limits, Query, Registration, Trust};
use placement::Scheme;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use types::{Feature, NEWEST_VERSION, OLDEST_PEER_VERSION};

/// The document with the cluster's certificate authority.
pub const AUTHORITY_DOCUMENT: &str = "authority";
const TOKENS_DOCUMENT: &str = "join-tokens";
/// A service for each cluster version that an applicant may implement, the newest first. Every release offers and
/// tries the last one, so it reaches those that are too old.
const SERVICES: [(&str, u32); 3] = [("join/13", 13), ("join/12", 12), ("join/1", 1)];
const _: () = assert!(SERVICES[0].1 == NEWEST_VERSION);
/// A token names at most so many nodes.
const TOKEN_ADDRESSES: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_TIMEOUT: Duration = Duration::from_secs(50);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct JoinRequest {
    secret: [u8; 32],
    applicant: Applicant,
}

impl Query for JoinRequest {}

/// What a cluster gives a new node.
#[derive(Serialize, Deserialize)]
pub struct Enrolment {
    pub(super) cluster: [u8; 16],
    pub(super) node: u32,
    pub(super) credentials: Credentials,
    pub(super) snapshot: Snapshot,
}

type JoinReply = Result<Enrolment, String>;

/// The reply has all documents.
fn limits() -> Limits {
    Limits { meta_bytes: 8 << 20, payload_bytes: 0, in_flight: 1, waiting: 0, connections: 64 }
}

impl Enrolment {
    /// The new node's id.
    pub fn node(&self) -> u32 {
        self.node
    }

    /// The first state of a node that was the single node `former_cluster`.
    pub fn into_state(self, former_cluster: [u8; 16]) -> NodeState {
        let Enrolment { cluster, node, credentials, snapshot } = self;
        let formatted = BTreeMap::new();
        NodeState {
            sequence: 0,
            cluster,
            node,
            credentials,
            former_cluster,
            formatted,
            voter: None,
            snapshot,
        }
    }
}

/// Makes a cluster of `nodes` nodes, with the applicant as the first and `documents` as its first documents.
#[env::boxed]
pub async fn create(
    applicant: &Applicant,
    (nodes, scheme): (u16, Option<Scheme>),
    documents: Vec<(&str, Bytes)>,
    random: &dyn Random,
) -> Result<Enrolment, NodeError> {
    let mut cluster = [0; 16];
    random.fill(&mut cluster);
    let mut topology = Topology::new(cluster, nodes, scheme)?;
    let node = topology.admit(applicant)?;
    drop(bind(&SystemPlatform, applicant.address).await?);
    let now = SystemClock::new().now().seconds;
    let authority = Authority::create(&cluster, now).map_err(NodeError::failed)?;
    let credentials = authority.issue(node, now).map_err(NodeError::failed)?;
    let mut snapshot = Snapshot::default();
    for (name, content) in first_documents(&topology, &authority, &credentials).into_iter().chain(documents) {
        snapshot.put(name, 0, content)?;
    }
    Ok(Enrolment { cluster, node, credentials, snapshot })
}

/// The documents that every cluster begins with. `credentials` are those of node 1.
pub(super) fn first_documents(
    topology: &Topology,
    authority: &Authority,
    credentials: &Credentials,
) -> [(&'static str, Bytes); 6] {
    let nodes = [(1, key_rotation::entry(topology, 1, credentials))].into();
    let keys = NodeKeys { older_nodes: 0, nodes, grant_secret: key_rotation::secret(&SystemRandom) };
    [
        (node_keys::DOCUMENT, snapshot::encode(&keys)),
        (node_keys::ANCHORS_DOCUMENT, snapshot::encode(&TrustAnchors::initial(&keys))),
        (topology::DOCUMENT, topology.encode()),
        (AUTHORITY_DOCUMENT, snapshot::encode(authority)),
        (TOKENS_DOCUMENT, snapshot::encode(&IssuedJoinTokens::default())),
        (snapshot::VERSION_DOCUMENT, snapshot::encode(&NEWEST_VERSION)),
    ]
}

/// Redeems `token` at the first of its nodes that answers.
#[env::boxed]
pub async fn join(applicant: Applicant, token: &JoinToken) -> Result<Enrolment, NodeError> {
    // The cluster connects to the port before it admits this node.
    let _listener = bind(&SystemPlatform, applicant.address).await?;
    let mut failures = Vec::new();
    for &address in &token.addresses {
        let pinned =
            Address::Pinned { address, fingerprint: token.fingerprint, trust: Trust::new(token.anchor) };
        let mut connected = Err(fabric::FabricError::TimedOut);
        for (service, version) in SERVICES {
            let Ok(answer) = tokio::time::timeout(CONNECT_TIMEOUT, pinned.connect(service, limits())).await
            else {
                break;
            };
            if answer.is_ok() && version < OLDEST_PEER_VERSION {
                return Err(NodeError::Refused(format!(
                    "the cluster runs a release before 0.{OLDEST_PEER_VERSION}; upgrade its nodes first"
                )));
            }
            connected = answer;
            // After any other failure, an older service that answers would prove nothing about the release.
            if !matches!(connected, Err(fabric::FabricError::Refused(_))) {
                break;
            }
        }
        let client: Client<JoinRequest, JoinReply> = match connected {
            Ok(client) => client,
            Err(error) => {
                failures.push(format!("{address}: {error}"));
                continue;
            }
        };
        let request = JoinRequest { secret: token.secret, applicant };
        return match client.call(request, Bytes::new(), Some(JOIN_TIMEOUT)).await {
            Ok((reply, _)) => reply.map_err(NodeError::Refused),
            Err(error) => Err(NodeError::Failed(format!(
                "{address}: {error}; if `plexus node list` there shows this node, remove it and join with a new token"
            ))),
        };
    }
    Err(NodeError::Failed(format!("cannot reach the token's cluster: {}", failures.join("; "))))
}

/// Checks that the node `own` can connect to an applicant's cluster port.
async fn check_reachable(own: u32, address: SocketAddr) -> Result<(), NodeError> {
    let why = match tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(address)).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    Err(NodeError::Refused(format!(
        "node {own} cannot reach this node at {address}: {why}; check the firewall and --address, and join again with the same token"
    )))
}

impl ClusterNode {
    /// The cluster's certificate authority.
    pub fn authority(&self) -> Result<Authority, NodeError> {
        Ok(self.read(AUTHORITY_DOCUMENT)?.1)
    }

    /// Makes a token that admits one node, and returns it with its expiry.
    #[env::boxed]
    pub async fn issue_join_token(&self) -> Result<(JoinToken, i64), NodeError> {
        let (mut secret, now) = ([0; 32], self.clock().now().seconds);
        self.settings.random.fill(&mut secret);
        let issue = |tokens: &mut IssuedJoinTokens| {
            tokens
                .issue(&secret, env::steady::time(now))
                .map_err(|error| NodeError::Refused(error.to_string()))
        };
        let expires = self.update(TOKENS_DOCUMENT, issue).await?;
        let topology = self.topology();
        let mut up: Vec<_> = topology.members().filter(|node| self.is_up(node.id)).collect();
        up.sort_by_key(|node| node.id != self.id);
        let addresses: Vec<SocketAddr> = up.iter().take(TOKEN_ADDRESSES).map(|node| node.address).collect();
        let (fingerprint, anchor) = (self.authority()?.fingerprint(), self.identity.newest_anchor());
        Ok((JoinToken { addresses, fingerprint, secret, anchor }, expires))
    }

    /// Removes a node that is down from a cluster that is still forming, so that another can take its place.
    #[env::boxed]
    pub async fn remove_while_forming(&self, id: u32) -> Result<(), NodeError> {
        let observed = Observed { up: self.reports().into_keys().collect(), ..Observed::default() };
        self.update_topology(|now| now.remove_node(id, &observed)).await
    }

    async fn admit(
        &self,
        peer: &fabric::Peer,
        request: JoinRequest,
        version: u32,
    ) -> Result<Enrolment, NodeError> {
        if version < self.cluster_version().max(OLDEST_PEER_VERSION) {
            let why = "the cluster runs a newer release; upgrade this node first";
            return Err(NodeError::Refused(why.to_owned()));
        }
        let JoinRequest { secret, applicant } = request;
        let now = self.clock().now().seconds;
        let redeem = |tokens: &mut IssuedJoinTokens| {
            tokens
                .redeem(&secret, env::steady::time(now))
                .map_err(|error| NodeError::Refused(error.to_string()))
        };
        // A trial first: a stranger learns nothing of the topology, and a refused applicant keeps the token.
        redeem(&mut self.read(TOKENS_DOCUMENT)?.1)?;
        peer.set_authenticated();
        if topology::domains::zone_of(applicant.label.as_deref()).is_some() {
            self.require(Feature::Zones)?;
        }
        let mut trial = Topology::clone(&self.topology());
        trial.admit(&applicant)?;
        topology::pages::documents(&self.snapshot.read(), trial.encode())?;
        // Release 0.12 does not keep its port open while it joins.
        if Feature::JoinProbe.is_in(version) {
            check_reachable(self.id, applicant.address).await?;
        }
        self.update(TOKENS_DOCUMENT, redeem).await?;
        // The key is listed first: after the last founding node is added, changes need an owner.
        let (node, credentials) = loop {
            let (version, old) = self.versioned_topology();
            let mut new = Topology::clone(&old);
            let node = new.admit_for(&applicant, self.owner_count().limit())?;
            let credentials = self.authority()?.issue(node, now).map_err(NodeError::failed)?;
            key_rotation::list(self, node, &key_rotation::entry(&new, node, &credentials)).await?;
            match super::documents::put_topology(self, None, version, &new).await {
                Err(DocumentError::Conflict) => {}
                added => break added.map(|()| (node, credentials))?,
            }
        };
        tracing::info!(node, address = %applicant.address, "a node has joined");
        let snapshot = Snapshot::clone(&self.snapshot.read());
        Ok(Enrolment { cluster: self.cluster(), node, credentials, snapshot })
    }

    /// A node that was off for longer than its certificate lasts could otherwise never connect again.
    pub(super) async fn renew_if_invalid(&self) -> Result<(), NodeError> {
        if authority::is_valid(&self.credentials(), self.clock().now().seconds) {
            return Ok(());
        }
        self.renew_if_due().await
    }

    async fn renew_if_due(&self) -> Result<(), NodeError> {
        let _only_one = self.renewing.lock().await;
        let (old, now) = (self.credentials(), self.clock().now().seconds);
        if authority::needs_renewal(&old, now) {
            let renewed = self.authority()?.renew(self.id, &old, now).map_err(NodeError::failed)?;
            self.use_credentials(renewed).await?;
        }
        Ok(())
    }

    /// Stores `credentials`, and uses them for new connections.
    pub(super) async fn use_credentials(&self, credentials: Credentials) -> Result<(), NodeError> {
        self.save(|state| state.credentials = credentials.clone()).await?;
        self.identity.replace(&credentials)?;
        *self.credentials.lock() = credentials;
        Ok(())
    }
}

/// Renews this node's certificate when it is due, until the task is aborted.
pub(super) async fn renew_certificate(node: Arc<ClusterNode>) {
    loop {
        // After the pause, the clock has been compared with the other nodes'.
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        if let Err(error) = node.renew_if_due().await {
            tracing::error!(%error, "cannot renew this node's certificate; will retry");
        }
    }
}

/// Admits new nodes, and members that have missed a recovery.
pub(super) fn serve(node: &Arc<ClusterNode>) -> ([Registration; SERVICES.len()], Registration) {
    let for_new_nodes = SERVICES.map(|(name, version)| {
        node.port.register(name, Access::Anyone, Arc::new(Service(node.clone(), version)), limits())
    });
    (for_new_nodes, rejoin::serve(node))
}

/// With the newest cluster version that its applicants implement.
struct Service(Arc<ClusterNode>, u32);

impl Handler<JoinRequest, JoinReply> for Service {
    async fn handle(&self, peer: &fabric::Peer, request: JoinRequest, _: Bytes) -> (JoinReply, Bytes) {
        let admitted = self.0.admit(peer, request, self.1).await;
        (admitted.map_err(|error| error.to_string()), Bytes::new())
    }
}
