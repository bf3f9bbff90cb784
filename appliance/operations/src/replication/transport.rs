//! The connection from a source to any node of the receiver, which passes each request on to its first owner.

use super::tables::{ReplicaRow, SourceRow};
use admin::ControlError;
use admin::errors::{conflict, invalid};
use bytes::Bytes;
use control::tokens::ReplicationToken;
use fabric::{Access, Client, Handler, Limits, Peer, Query, Registration, SenderCredentials, Trust};
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use settings::table::Table;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

const SERVICE: &str = "replication/1";
pub(super) const OWNER_SERVICE: &str = "replication-owner/1";
pub(super) const REVOKED: &str = "the token is revoked or replaced, or the replica is promoted or deleted";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const OWNER_TIMEOUT: Duration = Duration::from_secs(120);
/// A request may queue behind others on a slow line. Keep-alives find a dead peer within seconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(3600);
/// The connections of one token to one node. A further one ends the oldest.
const CONNECTIONS_MAX: usize = 3;

/// What a source asks. No request names a filesystem.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Request {
    /// Checks that snapshots would be accepted.
    Hello { is_encrypted: bool },
    /// The payload has the settings that come along.
    Settings,
    /// The payload is a message of the engine.
    Transfer,
}

/// A request, with the key that the sender has proven. A sender's own value for `key` is ignored.
#[derive(Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) key: Option<[u8; 32]>,
    pub(super) request: Request,
}

impl Query for Call {}

pub(super) type Reply = Result<(), String>;

pub(super) fn limits(in_flight: usize) -> Limits {
    Limits {
        meta_bytes: 4096,
        payload_bytes: archive::MESSAGE_BYTES_MAX as u32,
        in_flight,
        ..Limits::default()
    }
}

pub(super) fn reply(outcome: Result<Bytes, String>) -> (Reply, Bytes) {
    match outcome {
        Ok(payload) => (Ok(()), payload),
        Err(why) => (Err(why), Bytes::new()),
    }
}

/// The source's end.
pub(super) struct Uplink {
    client: Client<Call, Reply>,
    credentials: SenderCredentials,
    trust: Trust,
    /// Bytes per second; 0 for no limit.
    bandwidth: u64,
    /// When the limit has allowed all requests so far.
    paced_until: Mutex<Instant>,
    sent_bytes: Arc<AtomicU64>,
}

impl Uplink {
    /// Connects to the first of the receiver's nodes that accepts the token.
    #[env::boxed]
    pub(super) async fn connect(
        row: &SourceRow,
        is_encrypted: bool,
        sent_bytes: Arc<AtomicU64>,
    ) -> Result<Uplink, ControlError> {
        let ReplicationToken(credentials, anchor) =
            row.token.parse::<ReplicationToken>().map_err(|error| invalid(error.to_string()))?;
        let (trust, mut errors) = (Trust::new(anchor), Vec::new());
        for host in &row.to {
            match timeout(CONNECT_TIMEOUT, greet(host, &credentials, &trust, is_encrypted)).await {
                Ok(Ok(client)) => {
                    let paced_until = Mutex::new(Instant::now());
                    return Ok(Uplink {
                        client,
                        credentials,
                        trust,
                        bandwidth: row.bandwidth,
                        paced_until,
                        sent_bytes,
                    });
                }
                Ok(Err(why)) => errors.push(format!("{host}: {why}")),
                Err(_) => errors.push(format!("{host}: no answer")),
            }
        }
        Err(conflict(format!("cannot replicate to {}", errors.join("; "))))
    }

    /// The token, with the newest trust anchor that the receiver has reported.
    pub(super) fn renewed_token(&self) -> String {
        ReplicationToken(self.credentials.clone(), self.trust.anchor()).to_string()
    }

    pub(super) async fn request(&self, request: Request, payload: Bytes) -> Result<Bytes, String> {
        let bytes = payload.len() as u64;
        if let Some(micros) = (bytes * 1_000_000).checked_div(self.bandwidth) {
            sleep_until(self.reserve(Duration::from_micros(micros))).await;
        }
        let answer = exchange(&self.client, Call { key: None, request }, payload, CALL_TIMEOUT).await?;
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(answer)
    }

    fn reserve(&self, time: Duration) -> Instant {
        let mut until = self.paced_until.lock();
        *until = Instant::now().max(*until) + time;
        *until
    }
}

impl archive::Link for Uplink {
    fn call(&self, request: Bytes) -> Pin<Box<dyn Future<Output = Result<Bytes, String>> + Send + '_>> {
        Box::pin(self.request(Request::Transfer, request))
    }
}

async fn exchange(
    client: &Client<Call, Reply>,
    call: Call,
    payload: Bytes,
    limit: Duration,
) -> Result<Bytes, String> {
    let (reply, payload) =
        client.call(call, payload, Some(limit)).await.map_err(|error| error.to_string())?;
    reply.map(|()| payload)
}

async fn greet(
    host: &str,
    credentials: &SenderCredentials,
    trust: &Trust,
    is_encrypted: bool,
) -> Result<Client<Call, Reply>, String> {
    let mut last = "it has no address".to_owned();
    let hosts = [host.to_owned()];
    for address in client::resolve_hosts(&hosts, config::CLUSTER_PORT).await? {
        match credentials.connect::<Call, Reply>(address, trust.clone(), SERVICE, limits(32)).await {
            Ok(client) => {
                let hello = Call { key: None, request: Request::Hello { is_encrypted } };
                exchange(&client, hello, Bytes::new(), CONNECT_TIMEOUT).await?;
                return Ok(client);
            }
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

/// Serves senders on this node's cluster port.
pub(super) fn admit_senders(node: &Arc<ClusterNode>, replicas: Arc<Table<ReplicaRow>>) -> Registration {
    let relay = Relay {
        node: node.clone(),
        replicas,
        senders: Mutex::default(),
        owner: tokio::sync::Mutex::default(),
    };
    node.port().register::<Call, Reply, Relay>(SERVICE, Access::Senders, Arc::new(relay), limits(16))
}

struct Relay {
    node: Arc<ClusterNode>,
    replicas: Arc<Table<ReplicaRow>>,
    /// The connections that had a valid token, oldest first.
    senders: Mutex<Vec<Peer>>,
    owner: tokio::sync::Mutex<Option<(u32, Client<Call, Reply>)>>,
}

impl Relay {
    fn admit(&self, peer: &Peer) -> Result<(), String> {
        let key = peer.sender_key();
        if key.is_none() || self.replicas.rows().iter().all(|row| row.key != key) {
            return Err(REVOKED.to_owned());
        }
        let mut senders = self.senders.lock();
        if !peer.is_disconnected() && senders.iter().all(|other| other.connection != peer.connection) {
            peer.set_authenticated();
            senders.push(peer.clone());
            for older in senders.iter().rev().filter(|other| other.sender_key() == key).skip(CONNECTIONS_MAX)
            {
                older.disconnect();
            }
            senders.retain(|other| !other.is_disconnected());
        }
        Ok(())
    }

    async fn owner(&self) -> Option<Client<Call, Reply>> {
        let (id, mut known) = (self.node.owner()?, self.owner.lock().await);
        if known.as_ref().is_none_or(|(other, client)| *other != id || client.is_closed()) {
            let address = self.node.address_of(id)?;
            *known = Some((id, address.connect::<Call, Reply>(OWNER_SERVICE, limits(64)).await.ok()?));
        }
        known.as_ref().map(|(_, client)| client.clone())
    }

    async fn pass_on(&self, peer: &Peer, request: Request, payload: Bytes) -> Result<Bytes, String> {
        self.admit(peer)?;
        let owner = self.owner().await.ok_or("the receiver is starting or failing over")?;
        exchange(&owner, Call { key: peer.sender_key(), request }, payload, OWNER_TIMEOUT).await
    }
}

impl Handler<Call, Reply> for Relay {
    async fn handle(&self, peer: &Peer, call: Call, payload: Bytes) -> (Reply, Bytes) {
        reply(Box::pin(self.pass_on(peer, call.request, payload)).await)
    }

    fn gone(&self, peer: &Peer) {
        self.senders.lock().retain(|other| other.connection != peer.connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control::authority::Authority;
    use fabric::{Identity, Port};

    struct Accepting;

    impl Handler<Call, Reply> for Accepting {
        async fn handle(&self, _: &Peer, _: Call, _: Bytes) -> (Reply, Bytes) {
            reply(Ok(Bytes::new()))
        }
    }

    #[tokio::test]
    async fn a_renewed_token_refuses_a_receiver_without_the_newest_anchor() {
        let now = admin::unix_now();
        let authority = Authority::create(&[1; 16], now).unwrap();
        let identity = Identity::new(&authority.issue(1, now).unwrap()).unwrap();
        let port = Port::new(identity.clone(), Arc::new(|_| true));
        let _service =
            port.register::<Call, Reply, Accepting>(SERVICE, Access::Senders, Arc::new(Accepting), limits(1));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = vec![listener.local_addr().unwrap().to_string()];
        tokio::spawn(async move { port.serve(listener, std::future::pending()).await });

        let token = ReplicationToken(authority.issue_for_sender(now).unwrap(), None).to_string();
        let first = SourceRow { to, token, ..SourceRow::default() };
        identity.set_anchor_keys([(1, [7; 32])].into());
        let token = Uplink::connect(&first, false, Arc::default()).await.unwrap().renewed_token();
        let renewed = SourceRow { token, ..first.clone() };
        assert!(renewed.token != first.token && renewed.shares_token_with(&first));
        assert!(Uplink::connect(&renewed, false, Arc::default()).await.is_ok());

        identity.set_anchor_keys([].into());
        let refusal = Uplink::connect(&renewed, false, Arc::default()).await.err().unwrap();
        assert!(refusal.message.contains("cannot prove"), "{}", refusal.message);
    }
}
