//! Finds the owner of a shard group among the nodes of a cluster, directly or through a relay, and notices when
//! another has taken its place.

use crate::connection::{ConnectError, Nodes};
use crate::links::Member;
use crate::token_access::TokenAccess;
use bytes::Bytes;
use env::SpawnIn;
use fabric::FabricError;
use rpc::relay::{self, NodeKey, Target};
use rpc::wire::{Answer, Call};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use types::FsError;
use vfs::{ClientId, OwnerId};

/// Interval between attempts to connect to a node that has refused.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node is dialled again only after so many times the duration of the last attempt. Each is a TLS handshake, and those
/// of all sessions for all groups must not keep a loaded cluster from starting its owners.
const REDIAL_FACTOR: u32 = 10;
/// The limit of that for the first group, and for the others. A new owner waits at least 10 s for a mount.
const REDIAL_MAX: (Duration, Duration) = (Duration::from_millis(1500), Duration::from_secs(4));
/// How long one search lasts: several elections.
pub(crate) const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a search goes on after an owner has named a limit. That owner may be deposed, or a client may leave.
const LIMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Part of the reason with which a full port refuses a connection. An owner of release 0.12 gives no other.
const PORT_LIMIT: &str = "is at its limit of";
/// The time before the first attempt through a relay, and between such attempts, unless nodes are slow.
const RELAY_INTERVAL: Duration = Duration::from_millis(400);
/// Attempts through relays that one search has in flight.
const RELAYS_MAX: usize = 3;
/// How often a relayed session tries to reach its owner directly, and for how long.
const DIRECT_RETRY: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(1));
/// How long the node that is expected to be the owner is dialled alone.
const EXPECTED_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between probes of the current owner.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a probe may be unanswered before the other nodes are asked: normally, and after slow answers.
const PROBE_TIMEOUT: (Duration, Duration) = (Duration::from_millis(700), Duration::from_millis(2500));
/// The searches for so many groups share one turn at each node.
const GROUPS_PER_TURN: u8 = 16;

/// Has the searches of one session dial each node in turn. If all dialled at once, their handshakes could delay those
/// between the nodes until they time out, and no owner would ever be elected.
#[derive(Clone, Default)]
pub(crate) struct DialTurns(Arc<parking_lot::Mutex<BTreeMap<(NodeKey, u8), Turn>>>);

type Turn = Arc<tokio::sync::Mutex<()>>;

impl DialTurns {
    async fn take(&self, node: NodeKey, owner: OwnerId) -> tokio::sync::OwnedMutexGuard<()> {
        let turn = self.0.lock().entry((node, owner.0 / GROUPS_PER_TURN)).or_default().clone();
        turn.lock_owned().await
    }
}

/// Looks for the owner of one shard group.
#[derive(Clone)]
pub(crate) struct Finder {
    pub(crate) nodes: Nodes,
    pub(crate) token: Option<Arc<TokenAccess>>,
    pub(crate) client: ClientId,
    pub(crate) owner: OwnerId,
    /// Whether `nodes` offer nothing but their relay, so that there is no better way to look for.
    pub(crate) only_relays: bool,
    pub(crate) turns: DialTurns,
}

/// A connection to an owner that has answered under its lease.
pub(crate) struct Found {
    pub(crate) member: Member,
    /// The node at the other end.
    pub(crate) node: NodeKey,
    instance: u64,
    pub(crate) is_relayed: bool,
}

impl Finder {
    /// Probes all nodes at once, again and again until `deadline`, and returns the first connection that is answered by
    /// an instance other than `except`. A node that does not respond delays no other. With `may_relay`, the nodes that
    /// respond take turns to try those that do not.
    pub(crate) async fn find(
        &self,
        except: Option<u64>,
        may_relay: bool,
        mut deadline: Instant,
    ) -> Result<Found, ConnectError> {
        let mut limit = None;
        let (mut attempts, mut errors) = (JoinSet::new(), BTreeMap::<NodeKey, String>::new());
        let (mut pending, mut reached) = (BTreeMap::<NodeKey, Instant>::new(), BTreeSet::<NodeKey>::new());
        let (mut last_relay, mut relays_tried) = (Instant::now(), 0);
        // When the last attempt at each node began, and the time from then to the next.
        let mut dialled = BTreeMap::<NodeKey, (Instant, Duration)>::new();
        let redial_max = if self.owner == OwnerId::FIRST { REDIAL_MAX.0 } else { REDIAL_MAX.1 };
        while Instant::now() < deadline {
            let (nodes, mut relays) = ((self.nodes)(), Vec::<&fabric::Address>::new());
            for address in &nodes {
                let key = NodeKey::of(address);
                relays.extend(reached.contains(&key).then_some(address));
                let is_due = dialled.get(&key).is_none_or(|(begun, interval)| begun.elapsed() >= *interval);
                if is_due && let Entry::Vacant(idle) = pending.entry(key) {
                    idle.insert(Instant::now());
                    let attempt = self.clone().attempt(address.clone(), None);
                    attempts.spawn_boxed(async move { (Some(key), attempt.await) });
                }
            }
            let relay_interval = reached
                .iter()
                .filter_map(|key| dialled.get(key))
                .fold(RELAY_INTERVAL, |longest, (_, interval)| longest.max(*interval));
            // A node's own port answers at once under any load, so the attempts in flight are limited too.
            let may_relay = may_relay && attempts.len() < pending.len() + RELAYS_MAX;
            if may_relay && last_relay.elapsed() >= relay_interval && (1..nodes.len()).contains(&relays.len())
            {
                let relay = relays[relays_tried % relays.len()].clone();
                let attempt = self.clone().attempt(relay, Some(reached.iter().copied().collect()));
                attempts.spawn_boxed(async move { (None, attempt.await) });
                (last_relay, relays_tried) = (Instant::now(), relays_tried + 1);
            }
            let next_round = Instant::now() + POLL_INTERVAL;
            loop {
                let (key, outcome) = tokio::select! {
                    biased;
                    Some(Ok(attempt)) = attempts.join_next() => attempt,
                    () = sleep_until(next_round) => break,
                };
                let (has_responded, error) = match outcome {
                    Ok(found) if Some(found.instance) != except => return Ok(found),
                    Ok(_) => (true, None),
                    Err(error @ ConnectError::TokenRefused) => return Err(error),
                    // A search for a successor goes on: its session has a place at the current owner.
                    Err(error @ ConnectError::Limit(_)) if except.is_none() => {
                        if key.is_some() {
                            deadline = deadline.min(Instant::now() + LIMIT_TIMEOUT);
                        }
                        limit = Some(error);
                        (true, None)
                    }
                    Err(ConnectError::Limit(reason)) => (true, Some(reason)),
                    Err(ConnectError::Unreachable(error)) => {
                        if let (FabricError::Refused(reason), Some(fabric::Address::Node { identity, .. })) =
                            (&error, nodes.first())
                            && *reason == fabric::not_a_member(identity.node())
                        {
                            return Err(ConnectError::NodeRemoved(identity.node()));
                        }
                        (matches!(error, FabricError::Refused(_)), Some(error.to_string()))
                    }
                    Err(error) => (false, Some(error.to_string())),
                };
                let Some(key) = key else { continue };
                if let Some(begun) = pending.remove(&key) {
                    dialled.insert(key, (begun, redial_max.min(begun.elapsed() * REDIAL_FACTOR)));
                }
                reached.remove(&key);
                reached.extend(has_responded.then_some(key));
                errors.extend(error.map(|error| (key, error)));
            }
        }
        if let Some(limit) = limit {
            return Err(limit);
        }
        let reasons = errors.into_values().collect::<Vec<String>>().join("; ");
        Err(ConnectError::NoOwner(if reasons.is_empty() { "no node answers".to_owned() } else { reasons }))
    }

    /// Probes only the node that is `expected` to be the owner, once.
    pub(crate) async fn find_at(&self, expected: Option<NodeKey>) -> Option<Found> {
        let expected = expected?;
        let address = (self.nodes)().into_iter().find(|address| expected.is_at(address))?;
        tokio::time::timeout(EXPECTED_TIMEOUT, self.clone().attempt(address, None)).await.ok()?.ok()
    }

    /// Connects to a node as the owner or, given the nodes that it need not try, as a relay.
    async fn attempt(
        self,
        address: fabric::Address,
        reached: Option<Vec<NodeKey>>,
    ) -> Result<Found, ConnectError> {
        // Only clients with a token come in thousands. A relay also closes a connection if it finds no owner.
        let Some(token) = self.token.clone().filter(|_| reached.is_none()) else {
            return self.dial(address, reached).await;
        };
        let node = NodeKey::of(&address);
        token.pauses.wait(node).await;
        let outcome = self.dial(address, None).await;
        let error = if let Err(ConnectError::Unreachable(error)) = &outcome { Some(error) } else { None };
        token.pauses.note(node, error);
        outcome
    }

    #[env::boxed]
    async fn dial(
        self,
        address: fabric::Address,
        reached: Option<Vec<NodeKey>>,
    ) -> Result<Found, ConnectError> {
        let (is_relayed, token) =
            (reached.is_some(), self.token.as_ref().map(|token| (token.secret(), self.client)));
        let target = Target { owner: self.owner, token, reached: reached.unwrap_or_default() };
        let turn = self.turns.take(NodeKey::of(&address), self.owner).await;
        let (member, first): (Member, Call) = if is_relayed || self.only_relays {
            let service = if token.is_some() { relay::TOKEN_SERVICE } else { relay::SERVICE };
            let relay: Member = address.connect(service, target.limits()).await?;
            (relay, Call::Relay(target))
        } else {
            match target.connect(&address).await {
                Err(FabricError::Refused(reason)) if token.is_some() && reason.contains(PORT_LIMIT) => {
                    return Err(ConnectError::limit(reason.as_bytes()));
                }
                connected => (connected?, target.first_call()),
            }
        };
        drop(turn);
        let (mut answer, payload) = member.call(first, Bytes::new(), None).await?;
        if matches!(answer, Answer::Done(Err(FsError::Busy), _)) {
            return Err(ConnectError::limit(&payload));
        }
        if let Some(token) = &self.token {
            // A refusal is final, and only the first owner is certain to know the newest tokens.
            if self.owner != OwnerId::FIRST && matches!(answer, Answer::Authenticated(None)) {
                return Err(FabricError::Refused("it does not know the mount token".to_owned()).into());
            }
            token.note_admission(answer)?;
            answer = member.call(Call::Probe, Bytes::new(), None).await?.0;
        }
        match answer {
            Answer::Hello { instance, .. } => {
                Ok(Found { member, node: NodeKey::of(&address), instance, is_relayed })
            }
            _ => Err(ConnectError::Confused),
        }
    }

    /// Returns once there is a newer owner than `current`, or a direct way to a relayed one. An owner that is stopped
    /// or cut off keeps its connections for longer than its successor waits for them.
    #[env::boxed]
    pub(crate) async fn replaced(&self, current: &Found) {
        let direct = async {
            loop {
                sleep(DIRECT_RETRY.0).await;
                if self.find(None, false, Instant::now() + DIRECT_RETRY.1).await.is_ok() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.has_successor(current) => {}
            () = direct, if current.is_relayed => {}
        }
    }

    async fn has_successor(&self, current: &Found) {
        let mut timeout = PROBE_TIMEOUT.0;
        loop {
            env::ticks::tick(PROBE_INTERVAL).await;
            let sent = Instant::now();
            let successor = async move {
                sleep(timeout).await;
                let search = || self.find(Some(current.instance), true, Instant::now() + SEARCH_TIMEOUT);
                while matches!(search().await, Err(ConnectError::NoOwner(_))) {}
            };
            tokio::select! {
                biased;
                _ = current.member.call(Call::Probe, Bytes::new(), None) => {}
                () = successor => return,
            }
            timeout = (sent.elapsed() * 4).max(timeout * 3 / 4).clamp(PROBE_TIMEOUT.0, PROBE_TIMEOUT.1);
        }
    }
}
