//! Carries administration calls from any node to the first owner, through another node if need be.

use admin::{Control, ControlCall, ControlError, ErrorKind};
use bytes::Bytes;
use fabric::{Access, Client, Handler, Limits, Peer, Query, Registration};
use node::cluster_node::{Availability, ClusterNode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout};

const SERVICE: &str = "admin/1";
const RELAY_SERVICE: &str = "admin-relay/1";
/// How long a call waits for an owner: several fail-overs.
pub(super) const OWNER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A fail-over normally ends within this time.
const FAIL_OVER_TIME: Duration = Duration::from_secs(4);
/// A heartbeat shows a failed owner within this time.
const NOTICE_TIME: Duration = Duration::from_millis(600);
/// How long a planned change of the owners waits for a moment without changes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it then refuses new ones, and waits for those in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// For how long the owner then stays, so that its last replies and refusals arrive.
const LINGER_TIME: Duration = Duration::from_millis(300);

/// A [`ControlCall`] as JSON, whose optional fields the fabric's own encoding cannot carry.
#[derive(Serialize, Deserialize)]
struct Call(String);

impl Query for Call {}

/// The reply as JSON.
type Reply = Result<String, Refusal>;

/// Why a forwarded call has no reply. Release 0.12 sends and expects a bare [`ControlError`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "ControlError", into = "ControlError")]
enum Refusal {
    /// The call has changed nothing, and is to be repeated.
    Changing,
    Final(ControlError),
}

/// The message that stands for [`Refusal::Changing`] on the wire.
const CHANGING: &str = "the owners are changing; try again";

impl From<ControlError> for Refusal {
    fn from(error: ControlError) -> Refusal {
        if error.message == CHANGING { Refusal::Changing } else { Refusal::Final(error) }
    }
}

impl From<Refusal> for ControlError {
    fn from(refusal: Refusal) -> ControlError {
        match refusal {
            Refusal::Changing => ControlError::new(ErrorKind::Conflict, CHANGING),
            Refusal::Final(error) => error,
        }
    }
}

fn limits() -> Limits {
    Limits { meta_bytes: 16 << 20, payload_bytes: 0, ..Limits::default() }
}

fn failed(why: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Failed, why.to_string())
}

/// The fabric would drop a larger reply, and the caller would take that for a missing owner.
fn within_limit(reply: String, is_in_process: bool) -> Reply {
    const FRAMING_BYTES: usize = 16;
    let limit = limits().meta_bytes as usize;
    if !is_in_process && reply.len() + FRAMING_BYTES > limit {
        let why = format!("the reply is larger than a cluster's limit of {} MiB", limit >> 20);
        return Err(Refusal::Final(failed(why)));
    }
    Ok(reply)
}

/// Why no node serves.
pub(super) fn no_owner(node: &ClusterNode) -> ControlError {
    let topology = node.topology();
    let why = topology.forming().unwrap_or_else(|| {
        let voters: Vec<u32> =
            topology.members().map(|it| it.id).filter(|id| topology.voter_of(*id).is_some()).collect();
        let silent: Vec<u32> = voters.iter().copied().filter(|id| !node.is_up(*id)).collect();
        why_not_served(node.owner(), voters.len(), &silent)
    });
    ControlError::new(ErrorKind::Conflict, why)
}

/// `silent` has the voters that do not answer this node.
fn why_not_served(owner: Option<u32>, voters: usize, silent: &[u32]) -> String {
    let up = voters - silent.len();
    let silent = silent.iter().map(u32::to_string).collect::<Vec<_>>().join(" or ");
    match owner {
        Some(owner) => format!("node {owner} is the owner, but this node is still starting or connecting to it; try again"),
        None if up <= voters / 2 => format!(
            "the cluster has no owner: {up} of its {voters} voters answer this node, and a majority must work; see `plexus node list`. If they are gone for good, run `plexus cluster recover`"
        ),
        None if up == voters => "the cluster has no owner yet: all voters answer, and are still starting or electing one; if that lasts, see their logs".to_owned(),
        None => format!(
            "this node reaches no owner: one is being elected, or it is node {silent}, which does not answer this node; check that node and the network to it. A voter that has lost log entries waits for the others; if they are gone for good, run `plexus cluster recover`"
        ),
    }
}

fn changes_nothing(call: &ControlCall) -> bool {
    call.operation().is_read() || matches!(call, ControlCall::fsck {} | ControlCall::filesystem_fence { .. })
}

/// Runs `call` on the owner. If the owner fails meanwhile, only a call that changes nothing is repeated.
pub(super) async fn to_owner<T: DeserializeOwned>(
    node: &ClusterNode,
    call: ControlCall,
) -> Result<T, ControlError> {
    serde_json::from_value(reply_of_owner(node, call).await?).map_err(failed)
}

/// Parses to a `Value`, because a parser of text for each type of reply takes long to compile.
#[env::boxed]
async fn reply_of_owner(node: &ClusterNode, call: ControlCall) -> Result<serde_json::Value, ControlError> {
    serde_json::from_str(&send(node, call).await?).map_err(failed)
}

async fn send(node: &ClusterNode, call: ControlCall) -> Result<String, ControlError> {
    let (mut since, mut extensions, mut round) = (Instant::now(), 0..2, 0);
    while node.topology().layout.is_some() && since.elapsed() < OWNER_TIMEOUT {
        let relay = || {
            let others: Vec<u32> = node.reports().into_keys().filter(|id| *id != node.id()).collect();
            let is_cut =
                node.topology().members().any(|it| !node.is_up(it.id)) && since.elapsed() >= FAIL_OVER_TIME;
            others.get(round % others.len().max(1)).filter(|_| is_cut).map(|id| (*id, RELAY_SERVICE))
        };
        let target = node.owner().map(|owner| (owner, SERVICE)).or_else(relay);
        if let Some(client) = connect(node, target).await {
            let sent = Instant::now();
            match attempt(node, &client, &call).await {
                Ok(reply) => return Ok(reply),
                Err(Refusal::Final(error)) => return Err(error),
                Err(Refusal::Changing) => {}
            }
            // The time for which a call has run, such as `fsck`, was not spent waiting for an owner.
            if sent.elapsed() > FAIL_OVER_TIME && extensions.next().is_some() {
                since = Instant::now();
            }
        }
        round += 1;
        sleep(RETRY_PAUSE).await;
    }
    Err(no_owner(node))
}

async fn connect(node: &ClusterNode, target: Option<(u32, &'static str)>) -> Option<Client<Call, Reply>> {
    let (id, service) = target?;
    let address = node.address_of(id)?;
    address.connect(service, limits()).await.ok()
}

async fn attempt(node: &ClusterNode, client: &Client<Call, Reply>, call: &ControlCall) -> Reply {
    // An owner that is leaving may vanish before it can refuse a change. An empty call finds that out without doubt.
    if !changes_nothing(call) && !node.is_standalone() {
        let probe = client.call(Call(String::new()), Bytes::new(), None).await;
        if matches!(probe, Err(_) | Ok((Err(Refusal::Changing), _))) {
            return Err(Refusal::Changing);
        }
    }
    let text = serde_json::to_string(call).map_err(failed)?;
    match client.call(Call(text), Bytes::new(), None).await {
        Ok((reply, _)) => reply,
        Err(_) if changes_nothing(call) => Err(Refusal::Changing),
        Err(error) => {
            let why = format!("the owner did not confirm the change ({error}); check whether it was made");
            Err(Refusal::Final(failed(why)))
        }
    }
}

fn parse(call: &str) -> Result<ControlCall, ControlError> {
    serde_json::from_str(call)
        .and_then(serde_json::from_value)
        .map_err(|error| failed(format!("the owner does not know this call: {error}")))
}

/// Passes on the calls of nodes that do not reach the first owner.
pub(super) fn serve_relay(node: &Arc<ClusterNode>) -> Registration {
    node.port().register(RELAY_SERVICE, Access::Nodes, Arc::new(Relay(node.clone())), limits())
}

struct Relay(Arc<ClusterNode>);

impl Relay {
    async fn pass_on(&self, call: &str) -> Reply {
        let (call, target) = (parse(call)?, self.0.owner().map(|owner| (owner, SERVICE)));
        let Some(client) = connect(&self.0, target).await else { return Err(Refusal::Changing) };
        attempt(&self.0, &client, &call).await
    }
}

impl Handler<Call, Reply> for Relay {
    async fn handle(&self, _: &Peer, Call(call): Call, _: Bytes) -> (Reply, Bytes) {
        (Box::pin(self.pass_on(&call)).await, Bytes::new())
    }
}

/// Serves forwarded calls, and answers only while `has_lease`.
pub(super) fn serve(
    node: &Arc<ClusterNode>,
    control: Box<dyn Control>,
    has_lease: Arc<dyn Fn() -> bool + Send + Sync>,
) -> OwnerService {
    let service = Arc::new(Service {
        node: node.clone(),
        control,
        has_lease,
        is_standalone: node.is_standalone(),
        is_closed: AtomicBool::new(false),
        running: RwLock::new(()),
    });
    let _registration = node.port().register(SERVICE, Access::Nodes, service.clone(), limits());
    OwnerService { service, _registration }
}

/// The service, until it is dropped.
pub struct OwnerService {
    service: Arc<Service>,
    _registration: Registration,
}

impl OwnerService {
    /// Waits for a while for the changes in progress, one of which may be the reason, and refuses further calls.
    pub async fn drain(&self) {
        let (service, begun) = (&self.service, Instant::now());
        while !service.is_standalone && service.running.try_write().is_err() && begun.elapsed() < IDLE_TIMEOUT
        {
            sleep(RETRY_PAUSE).await;
        }
        service.is_closed.store(true, Ordering::SeqCst);
        drop(timeout(DRAIN_TIMEOUT, service.running.write()).await);
        if !service.is_standalone {
            sleep(LINGER_TIME).await;
        }
    }
}

struct Service {
    node: Arc<ClusterNode>,
    control: Box<dyn Control>,
    has_lease: Arc<dyn Fn() -> bool + Send + Sync>,
    is_standalone: bool,
    is_closed: AtomicBool,
    /// Held by every call that no successor would repeat.
    running: RwLock<()>,
}

impl Service {
    async fn answer(&self, call: &str) -> Reply {
        let Some(running) = self.running.try_read().ok().filter(|_| !self.is_closed.load(Ordering::SeqCst))
        else {
            return Err(Refusal::Changing);
        };
        let call = parse(call)?;
        if changes_nothing(&call) && !self.is_standalone {
            drop(running);
            return self.read(call).await;
        }
        // A change cannot be repeated, so it lets another group's move or fail-over end first.
        let begun = Instant::now();
        while !Availability(&self.node).outages().is_empty() && begun.elapsed() < FAIL_OVER_TIME {
            sleep(RETRY_PAUSE).await;
        }
        self.run(call).await
    }

    /// Has the caller repeat a call that has failed while some group changed its owner.
    async fn read(&self, call: ControlCall) -> Reply {
        let owners = self.node.group_owners();
        let reply = self.run(call).await;
        let has_failed = matches!(&reply, Err(Refusal::Final(error)) if error.kind == ErrorKind::Failed);
        if has_failed && owners.len() > 1 {
            sleep(NOTICE_TIME).await;
        }
        let has_changed = self.is_closed.load(Ordering::SeqCst) || self.node.group_owners() != owners;
        if has_failed && has_changed { Err(Refusal::Changing) } else { reply }
    }

    async fn run(&self, call: ControlCall) -> Reply {
        within_limit(self.control.call(call).await?.to_string(), self.is_standalone)
    }
}

impl Handler<Call, Reply> for Service {
    async fn handle(&self, _: &Peer, Call(call): Call, _: Bytes) -> (Reply, Bytes) {
        let reply = Box::pin(self.answer(&call)).await;
        while !matches!(reply, Err(Refusal::Changing)) && !(self.has_lease)() {
            sleep(RETRY_PAUSE).await;
        }
        (reply, Bytes::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_sent_as_release_0_12_sends_it() {
        let sent = r#"{"kind":"conflict","message":"the owners are changing; try again"}"#;
        assert_eq!(serde_json::to_string(&Refusal::Changing).unwrap(), sent);
        assert!(matches!(serde_json::from_str::<Refusal>(sent).unwrap(), Refusal::Changing));
    }

    #[test]
    fn a_missing_majority_is_blamed_only_if_it_is_missing() {
        assert!(why_not_served(None, 3, &[1, 2]).contains("1 of its 3 voters"));
        assert!(why_not_served(None, 3, &[1]).contains("it is node 1, which does not answer this node"));
        assert!(why_not_served(None, 3, &[]).contains("still starting"));
        assert!(why_not_served(Some(2), 3, &[]).starts_with("node 2 is the owner"));
    }
}
