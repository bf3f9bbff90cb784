//! The shard groups in `plexus status`: whose clients wait, and for which group.

use crate::waits::{self, Wait};
use admin::NodeCondition;
use frontend::Frontend;
use node::cluster_node::{Availability, ClusterNode};
use std::sync::Arc;
use vfs::OwnerId;

/// The reasons for which clients wait or soon will, as the first owner `own` sees them. Call it after the detailed reports.
pub(super) async fn waiting_clients(own: &ClusterNode, files: &Arc<Frontend>) -> Vec<NodeCondition> {
    if own.is_standalone() {
        return Vec::new();
    }
    let (outages, owners, reports) = (Availability(own).outages(), own.group_owners(), own.reports());
    let mut served: Vec<OwnerId> = files.owners().map().owners().map(|(group, _)| group).collect();
    served.retain(|group| outages.iter().all(|outage| outage.group != usize::from(group.0)));
    let waits = waits::find(files, served).await;
    let mut conditions = Vec::new();
    let mut add = |node: u32, message: String| {
        conditions.push(NodeCondition { node, kind: NodeCondition::CLIENTS_WAIT.to_owned(), message });
    };
    for outage in &outages {
        let verb = if outage.node.is_some() { "does not serve" } else { "knows no owner of" };
        add(
            outage.node.unwrap_or(own.id()),
            format!("{verb} shard group {}, whose clients wait", outage.group),
        );
    }
    for (OwnerId(group), wait) in waits {
        let message = match wait {
            Wait::Owner => format!("does not answer for shard group {group}, whose clients wait"),
            Wait::Sessions => {
                format!("holds up shard group {group} until all nodes and mounts have reconnected")
            }
            Wait::Grace => {
                format!("holds up opens or locks in shard group {group} until its grace period ends")
            }
        };
        add(owners.get(usize::from(group)).map_or(own.id(), |(node, _)| *node), message);
    }
    for node in own.topology().members().map(|member| member.id) {
        let is_cut = |group: usize, owner: u32| match reports.get(&node) {
            Some(report) => report.unreached.contains(&owner),
            None => {
                group == 0 && reports.keys().any(|other| Availability(own).is_reached_only_by(node, *other))
            }
        };
        for (group, &(owner, serves)) in owners.iter().enumerate() {
            if serves && is_cut(group, owner) {
                add(
                    node,
                    format!("does not reach node {owner}, the owner of shard group {group}; check that link"),
                );
            }
        }
    }
    if outages.is_empty() && !own.owners_are_settled() {
        let message = "is about to divide the shards again, which pauses all clients".to_owned();
        conditions.push(NodeCondition { node: own.id(), kind: "regrouping".to_owned(), message });
    }
    conditions
}
