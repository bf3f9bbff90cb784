//! One heartbeat, at the caller and at the callee. With [`Feature::RelayedHeartbeats`] it carries the documents
//! that have changed, and otherwise all or none.

use super::clock::{ahead_us, micros};
use crate::cluster_node::wire::{self, Heartbeat, HeartbeatReply, HeartbeatReplyV1, HeartbeatV1, NodeReport};
use crate::cluster_node::{ClusterNode, groups, outdated};
use bytes::Bytes;
use control::delta::Delta;
use control::snapshot::Snapshot;
use env::{Clock, SystemClock};
use fabric::{Access, Address, FabricError, Handler, Link, Registration};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use types::Feature;

/// What a heartbeat is for, besides the callee's report and its newer documents.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    Poll,
    /// The callee is to have the caller's documents in force before it replies.
    Push,
    /// The report is to be a detailed one.
    Details,
}

/// The connection for the heartbeats to one node.
pub(super) struct HeartbeatLink {
    pub(super) cluster_version: u32,
    v1: Link<HeartbeatV1, HeartbeatReplyV1>,
    v2: Link<Heartbeat, HeartbeatReply>,
    /// The revision that the node is expected to have.
    revision: AtomicU64,
    /// The caller has compared all documents of the node with its own, as the only voter.
    is_compared: AtomicBool,
}

impl HeartbeatLink {
    pub(super) fn new(node: &ClusterNode, address: Address) -> HeartbeatLink {
        HeartbeatLink {
            cluster_version: node.cluster_version(),
            v1: Link::new(address.clone(), wire::NODE_SERVICE_V1.to_owned(), wire::limits()),
            v2: Link::new(address, wire::NODE_SERVICE.to_owned(), wire::limits()),
            revision: AtomicU64::new(node.revision()),
            is_compared: AtomicBool::new(false),
        }
    }

    /// Installs the callee's documents before it returns, so that a node that knows an owner has its documents.
    pub(super) async fn call(
        &self,
        node: &ClusterNode,
        purpose: Purpose,
        padding: Bytes,
    ) -> Result<HeartbeatReply, FabricError> {
        let (own, detailed) = (documents_of(node), purpose == Purpose::Details);
        // A copy of the only voter may have reached a higher revision than the nodes that know better.
        let compares = !self.is_compared.load(Ordering::Relaxed) && outdated::is_only_owner(node);
        let mut revision = if compares { 0 } else { own.revision };
        if !Feature::RelayedHeartbeats.is_in(self.cluster_version) {
            let push = (purpose == Purpose::Push).then(|| Snapshot::clone(&own));
            let heartbeat = HeartbeatV1 { revision, push, detailed };
            let HeartbeatReplyV1 { report, newer, clock_us } =
                self.v1.call(heartbeat, padding, None).await?.0;
            if let Some(snapshot) = newer {
                outdated::receive(node, snapshot).await;
            }
            self.is_compared.fetch_or(compares, Ordering::Relaxed);
            return Ok(HeartbeatReply { report, clock_us, ..HeartbeatReply::default() });
        }
        let mut base = self.revision.load(Ordering::Relaxed).min(own.revision);
        // In a large cluster, a voter of group 0 may be moved at any time.
        let wants_runs = detailed
            || groups::is_large(&node.topology())
            || !super::is_voter(node)
            || !node.peers.outages.is_empty();
        // Each further round has a lower `revision` or `base`.
        loop {
            let push = (purpose == Purpose::Push).then(|| Delta::since(&own, base));
            let heartbeat = Heartbeat { revision, push, detailed, wants_runs };
            let mut reply = self.v2.call(heartbeat, padding.clone(), None).await?.0;
            self.revision.store(reply.revision, Ordering::Relaxed);
            let fits = match reply.newer.take() {
                Some(delta) => install(node, delta, revision == 0).await,
                None => true,
            };
            if !fits && revision > 0 {
                revision = 0;
            } else if purpose == Purpose::Push && reply.revision < own.revision && base > 0 {
                base = if reply.revision < base { reply.revision } else { 0 };
            } else {
                self.is_compared.fetch_or(compares, Ordering::Relaxed);
                reply.report.serving = std::mem::take(&mut reply.serving);
                reply.report.unreached = std::mem::take(&mut reply.unreached);
                return Ok(reply);
            }
        }
    }
}

fn documents_of(node: &ClusterNode) -> Arc<Snapshot> {
    node.snapshot.read().clone()
}

/// Returns whether `delta` fits this node's documents. One that `has_all` documents may be older than these.
async fn install(node: &ClusterNode, delta: Delta, has_all: bool) -> bool {
    let base = if has_all { Arc::default() } else { documents_of(node) };
    let Some(snapshot) = delta.apply(&base) else { return false };
    outdated::receive(node, snapshot).await;
    true
}

/// Answers heartbeats of both kinds, since a caller may not know of the upgrade yet.
pub(in crate::cluster_node) fn serve(node: &Arc<ClusterNode>) -> [Registration; 2] {
    node.peers.node.get_or_init(|| Arc::downgrade(node));
    let (v1, v2) = (Arc::new(ServiceV1(node.clone())), Arc::new(Service(node.clone())));
    [
        node.port.register(wire::NODE_SERVICE_V1, Access::Nodes, v1, wire::limits()),
        node.port.register(wire::NODE_SERVICE, Access::Nodes, v2, wire::limits()),
    ]
}

async fn report(node: &ClusterNode, detailed: bool) -> NodeReport {
    if detailed { node.detailed_report().await } else { node.report() }
}

struct Service(Arc<ClusterNode>);

impl Handler<Heartbeat, HeartbeatReply> for Service {
    async fn handle(
        &self,
        _: &fabric::Peer,
        heartbeat: Heartbeat,
        padding: Bytes,
    ) -> (HeartbeatReply, Bytes) {
        let node = &self.0;
        if let Some(push) = heartbeat.push {
            let fits = match push {
                Some(delta) => install(node, delta, false).await,
                None => false,
            };
            if !fits {
                node.call_listener();
            }
        }
        let report = report(node, heartbeat.detailed).await;
        let runs = heartbeat.wants_runs.then(|| {
            node.peers.all.read().iter().filter_map(|(id, peer)| Some((*id, peer.report()?.run))).collect()
        });
        let own = documents_of(node);
        let clock_us = micros(SystemClock::new().now());
        let reply = HeartbeatReply {
            serving: report.serving.clone(),
            unreached: report.unreached.clone(),
            report,
            revision: own.revision,
            newer: Delta::since(&own, heartbeat.revision),
            clock_us,
            median_us: node
                .peers
                .median_origin_us
                .lock()
                .map_or(0, |origin_us| ahead_us(origin_us, clock_us)),
            runs,
        };
        (reply, padding)
    }
}

struct ServiceV1(Arc<ClusterNode>);

impl Handler<HeartbeatV1, HeartbeatReplyV1> for ServiceV1 {
    async fn handle(
        &self,
        _: &fabric::Peer,
        heartbeat: HeartbeatV1,
        padding: Bytes,
    ) -> (HeartbeatReplyV1, Bytes) {
        let node = &self.0;
        if let Some(snapshot) = heartbeat.push {
            outdated::receive(node, snapshot).await;
        }
        let report = report(node, heartbeat.detailed).await;
        let own = documents_of(node);
        let newer = (own.revision > heartbeat.revision).then(|| Snapshot::clone(&own));
        (HeartbeatReplyV1 { report, newer, clock_us: micros(SystemClock::new().now()) }, padding)
    }
}
