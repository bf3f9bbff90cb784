//! The first owner's part: compares the nodes' reports, for `status`, the alerts and the floating addresses.

use super::echo::{PEERS_MAX, Reach};
use super::{INTERVAL, Report, Request, SERVICE, limits};
use crate::AddressStore;
use crate::table::AddressTable;
use admin::NodeCondition;
use bytes::Bytes;
use env::SpawnIn;
use fabric::Link;
use node::cluster_node::ClusterNode;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use telemetry::alerts::{Held, Severity};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use types::Feature;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A condition lasts so long after it was last found, because a node that loses packets misses some calls.
const CONDITION_LIFETIME: Duration = Duration::from_secs(15);
const PORT_DOWN: &str = "port_down";
const PACKET_LOSS: &str = "packet_loss";

/// By node.
type Reports = BTreeMap<u32, Report>;

/// The findings about all nodes' networks, during one tenure of the first owner.
#[derive(Default)]
pub struct Survey {
    conditions: Mutex<Vec<NodeCondition>>,
    isolated: Mutex<BTreeSet<(u32, u32)>>,
}

impl Survey {
    /// The nodes that have a dead port, or lose many packets.
    pub fn conditions(&self) -> Vec<NodeCondition> {
        self.conditions.lock().clone()
    }

    /// See [`crate::table::NodeView::isolated`].
    pub(crate) fn isolated(&self) -> BTreeSet<(u32, u32)> {
        self.isolated.lock().clone()
    }

    /// Keeps the findings and their alerts current. Never returns.
    pub(crate) async fn run(&self, own: &ClusterNode, store: &AddressStore) {
        let (mut links, mut reports, mut alerts) = (BTreeMap::new(), Reports::new(), Held::default());
        let mut found = BTreeMap::<(u32, &'static str), (Instant, String)>::new();
        loop {
            reports = collect(own, &mut links, &reports).await;
            let isolated = isolated(&store.table(), &reports);
            for (node, kind, message) in faults(&reports, &isolated) {
                found.insert((node, kind), (Instant::now(), message));
            }
            *self.isolated.lock() = isolated;
            found.retain(|_, (at, _)| at.elapsed() < CONDITION_LIFETIME);
            let (mut conditions, mut raised) = (Vec::new(), Held::default());
            for (&(node, kind), (_, message)) in &found {
                raised.raise(
                    kind,
                    format!("node {node}"),
                    Severity::Warning,
                    format!("node {node} {message}"),
                );
                conditions.push(NodeCondition { node, kind: kind.to_owned(), message: message.clone() });
            }
            alerts.replace(raised);
            *self.conditions.lock() = conditions;
            env::ticks::tick(INTERVAL).await;
        }
    }
}

/// Asks the nodes that are up. `former` has the addresses that they are to probe.
async fn collect(
    own: &ClusterNode,
    links: &mut BTreeMap<u32, Arc<Link<Request, Report>>>,
    former: &Reports,
) -> Reports {
    let asks_others = own.supports(Feature::PortSurvey);
    let mut nodes: BTreeSet<u32> = own.topology().members().map(|member| member.id).collect();
    nodes.retain(|id| *id == own.id() || (asks_others && own.is_up(*id)));
    links.retain(|id, _| nodes.contains(id));
    let mut calls: JoinSet<Option<(u32, Report)>> = JoinSet::new();
    for id in nodes {
        let Some(address) = own.address_of(id) else { continue };
        let link =
            links.entry(id).or_insert_with(|| Arc::new(Link::new(address, SERVICE.to_owned(), limits())));
        let (link, request) = (link.clone(), Request { peers: peers_of(id, former) });
        calls.spawn_boxed(async move {
            let (report, _) =
                timeout(CALL_TIMEOUT, link.call(request, Bytes::new(), None)).await.ok()?.ok()?;
            Some((id, report))
        });
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// The addresses of the nodes that follow `node`, in a ring of those that are on a floating address's network.
fn peers_of(node: u32, reports: &Reports) -> Vec<IpAddr> {
    let ring = reports.range(node..).chain(reports.range(..node));
    let others = ring.filter(|(id, report)| **id != node && !report.networks.is_empty()).take(PEERS_MAX);
    let addresses: BTreeSet<IpAddr> =
        others.flat_map(|(_, report)| report.networks.values().map(|reach| reach.own)).collect();
    addresses.into_iter().collect()
}

/// The pairs of a server id and a node, where another node that can hold the address reaches more of its network.
fn isolated(table: &AddressTable, reports: &Reports) -> BTreeSet<(u32, u32)> {
    let mut isolated = BTreeSet::new();
    for entry in &table.entries {
        let all: Vec<(u32, &Reach)> = reports
            .iter()
            .filter_map(|(node, it)| Some((*node, it.networks.get(&entry.server_id)?)))
            .collect();
        for (node, reach) in &all {
            if all.iter().any(|(other, better)| reach.is_worse_than(better) && entry.fits(*other)) {
                isolated.insert((entry.server_id, *node));
            }
        }
    }
    isolated
}

/// The nodes with heavy loss on most of their links, and on two at least: one link does not show which end is at fault.
fn lossy_nodes(reports: &Reports) -> Vec<u32> {
    let mut links = BTreeMap::<u32, BTreeMap<u32, bool>>::new();
    for (&from, report) in reports {
        for (&to, &is_lossy) in &report.lossy {
            *links.entry(from).or_default().entry(to).or_default() |= is_lossy;
            *links.entry(to).or_default().entry(from).or_default() |= is_lossy;
        }
    }
    links.retain(|_, of_node| {
        let lossy = of_node.values().filter(|is_lossy| **is_lossy).count();
        lossy >= 2 && 2 * lossy > of_node.len()
    });
    links.into_keys().collect()
}

/// The node, the kind and the message of each condition.
fn faults(reports: &Reports, isolated: &BTreeSet<(u32, u32)>) -> Vec<(u32, &'static str, String)> {
    let mut faults = Vec::new();
    for (&node, report) in reports {
        let silent = report.networks.iter().filter(|(server_id, _)| isolated.contains(&(**server_id, node)));
        let silent: BTreeSet<&String> = silent.map(|(_, reach)| &reach.interface).collect();
        let mut parts: Vec<String> =
            report.dead_ports.iter().map(|name| format!("has no link on {name}")).collect();
        parts.extend(silent.iter().map(|name| format!("gets no replies on {name}, unlike other nodes")));
        if !parts.is_empty() {
            faults.push((
                node,
                PORT_DOWN,
                format!("{}; check the cable and the switch", parts.join(", and ")),
            ));
        }
    }
    let message = "loses many packets on the cluster's network; check its adapter, its cable and the switch";
    faults.extend(lossy_nodes(reports).into_iter().map(|node| (node, PACKET_LOSS, message.to_owned())));
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::echo::Answers::{self, Never, Steady, Stopped, Unsteady};

    /// The isolated nodes, from how the gateway and the peers answer nodes 1 to 3, and from whom these have heard.
    fn isolated_nodes(answers: [(Answers, Answers); 3], heard: &[u8]) -> Vec<u32> {
        let mut table = AddressTable::default();
        let id = table.add("192.0.2.21/24".parse().unwrap(), None).unwrap();
        table.entries[0].checks = (1..=3).map(|node| (node, None)).collect();
        let ip = |node: u8| IpAddr::from([192, 0, 2, node]);
        let mut reports = Reports::new();
        for (node, (gateway, peers)) in (1_u8..).zip(answers) {
            let heard = heard.iter().copied().map(ip).collect();
            let reach = Reach { interface: "eth1".to_owned(), own: ip(node), gateway, peers, heard };
            reports.insert(node.into(), Report { networks: [(id, reach)].into(), ..Report::default() });
        }
        assert_eq!(peers_of(2, &reports), [ip(1), ip(3)]);
        faults(&reports, &isolated(&table, &reports)).into_iter().map(|(node, ..)| node).collect()
    }

    #[test]
    fn a_node_is_isolated_only_if_another_is_better_off() {
        for (answers, expected) in [
            ([(Stopped, Stopped), (Steady, Steady), (Steady, Steady)], vec![1]),
            ([(Never, Stopped), (Never, Steady), (Never, Steady)], vec![1]),
            ([(Never, Never), (Never, Steady), (Never, Steady)], vec![1]),
            // Nodes 1 and 2 are on a switch that has lost its uplink.
            ([(Stopped, Steady), (Stopped, Steady), (Steady, Stopped)], vec![1, 2]),
            // The gateway is down for all; node 2 is late to notice, and node 3 has restarted since.
            ([(Stopped, Steady), (Unsteady, Steady), (Never, Steady)], vec![]),
            ([(Never, Steady), (Never, Steady), (Steady, Steady)], vec![]),
            ([(Stopped, Stopped); 3], vec![]),
            ([(Never, Never); 3], vec![]),
        ] {
            assert_eq!(isolated_nodes(answers, &[2, 3]), expected, "{answers:?}");
        }
        let only_node_1_answers = [(Never, Never), (Never, Steady), (Never, Steady)];
        assert!(isolated_nodes(only_node_1_answers, &[1]).is_empty());
    }

    #[test]
    fn loss_is_blamed_on_the_node_that_the_lossy_links_share() {
        let blamed = |nodes: u32, lossy: &[(u32, u32)]| {
            let report = |from: u32| {
                let others = (1..=nodes).filter(|to| *to != from);
                Report {
                    lossy: others.map(|to| (to, lossy.contains(&(from, to)))).collect(),
                    ..Report::default()
                }
            };
            lossy_nodes(&(1..=nodes).map(|node| (node, report(node))).collect())
        };
        assert_eq!(blamed(3, &[(2, 1), (2, 3)]), [2]);
        assert_eq!(blamed(3, &[(1, 2), (3, 2)]), [2]);
        assert_eq!(blamed(5, &[(1, 2), (1, 3), (1, 4), (2, 3), (2, 4)]), [1, 2]);
        assert!(blamed(3, &[(1, 2), (2, 1)]).is_empty());
        assert!(blamed(2, &[(1, 2), (2, 1)]).is_empty());
    }
}
