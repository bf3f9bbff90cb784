//! Finds the owners among the nodes of a cluster, and notices when others have taken their place.

mod gathering;

pub(crate) use gathering::Joined;

use crate::connection::{self, ConnectError, Connection, Greeted, Nodes};
use crate::token_access::TokenAccess;
use bytes::Bytes;
use env::SpawnIn;
use gathering::Gathering;
use rpc::wire::{self, Call};
use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// A node's port, and its ID if that is known.
type NodeKey = Option<(SocketAddr, u32)>;

/// Interval between attempts to connect to a node that has refused.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long one search lasts: several elections.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between probes of the current owner.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a probe may be unanswered before the other nodes are asked.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// Greets all nodes at once, again and again, and returns the first connection that is answered by an
/// instance other than `except`. A node that does not respond delays no other. If there are several owners,
/// the connection is complete once all have answered.
pub(crate) async fn find(
    nodes: &Nodes,
    token: Option<&Arc<TokenAccess>>,
    hello: impl Fn() -> Call + Sync,
    except: Option<u64>,
) -> Result<Connection, ConnectError> {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let (mut attempts, mut pending, mut errors) = (JoinSet::new(), HashSet::new(), BTreeMap::new());
    let (mut gathering, mut greetings) = (Gathering::default(), JoinSet::new());
    while Instant::now() < deadline {
        for address in nodes() {
            let key = key_of(&address);
            if !gathering.has(key) && pending.insert(key) {
                let (token, hello) = (token.cloned(), hello());
                attempts.spawn_boxed(async move {
                    match token {
                        Some(token) => (key, token.greet(address, hello).await),
                        None => (key, connection::greet(address, wire::cluster_limits(), hello).await),
                    }
                });
            }
        }
        let next_round = Instant::now() + POLL_INTERVAL;
        loop {
            let (key, outcome) = tokio::select! {
                biased;
                Some(Ok((instance, greeted))) = greetings.join_next() => match greeted {
                    Ok(found) => return Ok(Connection { nodes: Some(nodes.clone()), ..found }),
                    Err(error) => {
                        tracing::debug!(%error, "an owner was lost during the greeting");
                        gathering.give_up(instance);
                        continue;
                    }
                },
                Some(Ok(attempt)) = attempts.join_next() => attempt,
                () = sleep_until(next_round) => break,
            };
            pending.remove(&key);
            match outcome {
                Ok(Greeted::Only(found)) if Some(found.instance) != except => {
                    return Ok(Connection { nodes: Some(nodes.clone()), ..found });
                }
                Ok(Greeted::Only(_)) => {}
                Ok(Greeted::OneOfSeveral(joined)) => {
                    errors.insert(
                        key,
                        format!("is one of {} owners, which must all answer", joined.map.count()),
                    );
                    if let Some(all) = gathering.add(key, joined) {
                        let (token, hello) = (token.cloned(), hello());
                        greetings.spawn_boxed(async move { (all.instance, all.greet(hello, token).await) });
                    }
                }
                Err(error @ ConnectError::TokenRefused) => return Err(error),
                Err(ConnectError::Unreachable(error)) => drop(errors.insert(key, error.to_string())),
                Err(error) => drop(errors.insert(key, error.to_string())),
            }
        }
    }
    let reasons = errors.into_values().collect::<Vec<_>>().join("; ");
    Err(ConnectError::NoOwner(if reasons.is_empty() { "no node answers".to_owned() } else { reasons }))
}

/// Tells the nodes apart, also if their list changes during a search.
fn key_of(address: &fabric::Address) -> NodeKey {
    match *address {
        fabric::Address::Node { address, node, .. } => Some((address, node)),
        fabric::Address::Pinned { address, .. } => Some((address, 0)),
        fabric::Address::Simulated { node, .. } => Some((([0; 4], 0).into(), node)),
        fabric::Address::Unix(_) => None,
    }
}

/// Returns once there is a newer owner than that of `current`. An owner that is stopped or cut off keeps its
/// connections for longer than its successor waits for them.
pub(crate) async fn replaced(current: &Connection) {
    let Some(nodes) = &current.nodes else { return std::future::pending().await };
    loop {
        sleep(PROBE_INTERVAL).await;
        let successor = async {
            sleep(PROBE_TIMEOUT).await;
            let search = || find(nodes, current.token.as_ref(), || Call::Probe, Some(current.instance));
            while matches!(search().await, Err(ConnectError::NoOwner(_))) {}
        };
        tokio::select! {
            _ = current.client.call(Call::Probe, Bytes::new(), None) => {}
            () = successor => return,
        }
    }
}
