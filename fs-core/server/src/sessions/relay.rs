//! Passes the calls of a session on to an owner that the session cannot reach; see [`rpc::relay`].
//!
//! Each connection of a session has one of its own to the owner, and the two end together. The relay keeps no other
//! state, so losing it is like losing a connection. The owner checks a mount token itself.

use super::admission::{Admission, Charge, Slot, deferral};
use bytes::Bytes;
use env::SpawnIn;
use fabric::{Access, Address, Client, FabricError, Handler, Peer, Port, Registration, Who};
use parking_lot::Mutex;
use rpc::relay::{self, Target};
use rpc::wire::{self, Answer, Call};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use types::FsError;

/// How long the nodes have to answer as the owner.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const BUSY_PAUSE: Duration = Duration::from_millis(100);

type Nodes = Arc<dyn Fn() -> Vec<Address> + Send + Sync>;
type Upstream = Client<Call, Answer>;

/// Relays sessions to the owners among `nodes` until the result is dropped. Every node calls this.
pub fn serve_relay(port: &Port, nodes: Nodes) -> [Registration; 2] {
    let handler = Arc::new(Relay { nodes, admission: Admission::new(), upstreams: Mutex::default() });
    let token_limits = handler.admission.limits();
    [
        port.register(relay::SERVICE, Access::Mounts, handler.clone(), wire::cluster_limits()),
        port.register(relay::TOKEN_SERVICE, Access::Anyone, handler, token_limits),
    ]
}

struct Relay {
    nodes: Nodes,
    admission: Admission,
    /// By the session's connection, which gets one search. `None` unless that has succeeded.
    upstreams: Mutex<HashMap<u64, Option<Route>>>,
}

/// The connection to the owner for one session.
#[derive(Clone)]
struct Route {
    upstream: Upstream,
    /// Set if the session has a token.
    slot: Option<Arc<Slot>>,
}

/// Whether a call may be passed on. The owner sees this node as the caller, which must give `who` no further rights.
fn is_allowed(who: &Who, call: &Call) -> bool {
    match call {
        Call::Relay(target) => target.token.is_some() || matches!(who, Who::Node(_) | Who::Mount(_)),
        Call::HeadHello { .. } => matches!(who, Who::Node(_)),
        Call::RelayedFor(_) => false,
        _ => true,
    }
}

impl Relay {
    async fn find(&self, target: &Target) -> Option<(Upstream, (Answer, Bytes))> {
        let mut attempts = JoinSet::new();
        for address in (self.nodes)() {
            if target.reached.iter().any(|node| node.is_at(&address)) {
                continue;
            }
            let target = target.clone();
            attempts.spawn_boxed(async move {
                let upstream: Upstream = target.connect(&address).await.ok()?;
                let reply = upstream.call(target.first_call(), Bytes::new(), None).await.ok()?;
                Some((upstream, reply))
            });
        }
        loop {
            if let Ok(Some(found)) = attempts.join_next().await? {
                return Some(found);
            }
        }
    }

    async fn connect(&self, peer: &Peer, target: &Target) -> Option<(Answer, Bytes)> {
        {
            let mut upstreams = self.upstreams.lock();
            if peer.is_disconnected() || upstreams.contains_key(&peer.connection) {
                return None;
            }
            upstreams.insert(peer.connection, None);
        }
        let (upstream, reply) = tokio::time::timeout(SEARCH_TIMEOUT, self.find(target)).await.ok()??;
        // The owner refuses the token, or is at a limit.
        if matches!(reply.0, Answer::Authenticated(None) | Answer::Done(..)) {
            return Some(reply);
        }
        // A relayed session takes two sockets.
        let slot = target.token.map(|(secret, _)| self.admission.admit(fabric::fingerprint(&secret), 2));
        let slot = match slot.transpose() {
            Ok(slot) => slot.map(Arc::new),
            Err(limit) => return Some(limit.reply()),
        };
        if let Who::Guest(address) = peer.who {
            upstream.call(Call::RelayedFor(address), Bytes::new(), None).await.ok()?;
            peer.set_authenticated();
        }
        *self.upstreams.lock().get_mut(&peer.connection)? = Some(Route { upstream: upstream.clone(), slot });
        let peer = peer.clone();
        env::spawn(async move {
            upstream.closed().await;
            peer.disconnect();
        });
        Some(reply)
    }

    /// Returns `None` if the connection is to be closed without a reply.
    async fn serve(&self, peer: &Peer, call: Call, mut payload: Bytes) -> Option<(Answer, Bytes)> {
        is_allowed(&peer.who, &call).then_some(())?;
        if let Call::Relay(target) = &call {
            return self.connect(peer, target).await;
        }
        let Route { upstream, slot } = self.upstreams.lock().get(&peer.connection)?.clone()?;
        let charge = match &slot {
            Some(slot) => slot.charge(peer, &call, &mut payload).await,
            None => Some(Charge::NONE),
        };
        let Some(charge) = charge else { return Some(deferral()) };
        loop {
            match upstream.call(call.clone(), payload.clone(), None).await {
                Ok((Answer::Revision(revision), data)) => {
                    return Some((Answer::Revision(revision.min(wire::REVISION)), data));
                }
                Ok(reply) => return Some(charge.attach(reply)),
                Err(FabricError::Busy) => {}
                Err(FabricError::Closed | FabricError::TimedOut) => return None,
                Err(error) => {
                    tracing::debug!(%error, "a relayed call has failed");
                    return Some((Answer::Done(Err(FsError::Io), None), Bytes::new()));
                }
            }
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }
}

impl Handler<Call, Answer> for Relay {
    async fn handle(&self, peer: &Peer, call: Call, payload: Bytes) -> (Answer, Bytes) {
        self.serve(peer, call, payload).await.unwrap_or_else(|| {
            peer.disconnect();
            (Answer::Noted, Bytes::new())
        })
    }

    fn gone(&self, peer: &Peer) {
        // A search that has yet to begin must not add an entry.
        peer.disconnect();
        let route = self.upstreams.lock().remove(&peer.connection).flatten();
        if let Some(route) = route {
            route.upstream.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vfs::{ClientId, OwnerId};

    #[test]
    fn a_relay_lends_no_caller_the_rights_of_its_node() {
        let address = ([127, 0, 0, 1], 7).into();
        let allowed = |call: Call| {
            [Who::Node(1), Who::Mount(1), Who::Guest(address)].map(|who| is_allowed(&who, &call))
        };
        let relay = |token| Call::Relay(Target { owner: OwnerId::FIRST, token, reached: Vec::new() });
        assert_eq!(allowed(relay(None)), [true, true, false]);
        assert_eq!(allowed(relay(Some(([0; 32], ClientId(7))))), [true; 3]);
        assert_eq!(
            allowed(Call::HeadHello { session: ClientId(7), is_new: true, holding: None }),
            [true, false, false]
        );
        assert_eq!(allowed(Call::RelayedFor(address)), [false; 3]);
    }
}
