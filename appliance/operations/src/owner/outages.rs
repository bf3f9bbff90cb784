//! `plexus explain failure`, `plexus node maintenance`, and the nodes' conditions in `plexus status`.

use super::OwnerAdmin;
use crate::errors::control_error;
use admin::errors::failed;
use admin::{BeginMaintenance, ControlError, ErrorKind, FailureImpact, MaintenanceReport, NodeCondition};
use control::topology::Topology;
use control::topology::repair::Observed;
use env::Clock;

const MAINTENANCE_SECONDS_MAX: u32 = 365 * 86_400;

impl OwnerAdmin {
    /// The state of the cluster without `nodes`, and without those that are down or in maintenance.
    pub(super) async fn impact(&self, nodes: Vec<u32>) -> Result<FailureImpact, ControlError> {
        let (topology, map) = (self.ownership.node().topology(), self.ownership.store().map());
        let planned: Vec<u32> = self.ownership.maintenance().0.into_keys().collect();
        let observed = self.ownership.observe(&self.ownership.node().reports());
        let lost = self.core.checker.lost(&self.core.files, observed.worst_damage(&map) > 0).await;
        let observed = observed.without(&planned).without(&nodes);
        let impact = topology.impact(&observed);
        let census = repair::census(&self.core.files, &map, &observed.serving, &lost).await;
        let census = census.map_err(|error| failed("stripes", error))?;
        let is_checking = !observed.unchecked.is_disjoint(&observed.up);
        let reasons = [
            (impact.metadata_failures_left.is_none(), "no majority of the voters would be left"),
            (
                impact.data_failures_left.is_none(),
                "some stripes would lack more chunks than their parity covers",
            ),
            (impact.data_failures_left.is_none() && is_checking, "a restarted node is still being checked"),
            (!impact.can_write, "too few drives would be left for writes"),
        ];
        let others = topology.members().map(|node| node.id).filter(|id| !nodes.contains(id));
        Ok(FailureImpact {
            also_absent: others.filter(|id| !observed.up.contains(id)).collect(),
            can_be_spared: impact.is_tolerable(),
            reasons: reasons.into_iter().filter(|(holds, _)| *holds).map(|(_, why)| why.to_owned()).collect(),
            data_failures_left: impact.data_failures_left.map(|left| left as u32),
            metadata_failures_left: impact.metadata_failures_left.map(|left| left as u32),
            lost_stripes: lost.len() as u64,
            unreadable_bytes: census.unreadable,
            bytes_by_failures_left: census.by_failures_left,
            rebuild_obstacle: topology.without_nodes(&nodes, &observed).err().map(|why| why.to_string()),
            nodes,
        })
    }

    pub(super) async fn begin_maintenance(
        &self,
        id: u32,
        request: BeginMaintenance,
    ) -> Result<MaintenanceReport, ControlError> {
        let Ok(seconds @ 1..=MAINTENANCE_SECONDS_MAX) = u32::try_from(request.seconds) else {
            return Err(ControlError::new(
                ErrorKind::Invalid,
                "a maintenance lasts from 1 second to 365 days",
            ));
        };
        let impact = self.impact(vec![id]).await?;
        let until =
            self.ownership.set_maintenance(id, seconds, request.force).await.map_err(control_error)?;
        let Some(until) = until else {
            let absent =
                impact.also_absent.iter().map(|other| format!("node {other} is down or in maintenance"));
            let advice = "--force begins the maintenance anyway".to_owned();
            let reasons: Vec<String> = absent.chain(impact.reasons).chain([advice]).collect();
            let why = format!("node {id} cannot be spared: {}", reasons.join("; "));
            return Err(ControlError::new(ErrorKind::Conflict, why));
        };
        Ok(MaintenanceReport { until: crate::cluster_node::on_wall_clock(until), impact })
    }

    pub(super) fn node_conditions(&self) -> Vec<NodeCondition> {
        let own = self.ownership.node();
        let (topology, reports, maintenance) = (own.topology(), own.reports(), self.ownership.maintenance());
        let (observed, owner, mut conditions) = (self.ownership.observe(&reports), own.id(), Vec::new());
        let lagging = topology.lagging_voters(&observed);
        for node in topology.members().map(|member| member.id) {
            let mut add =
                |kind: &str, message| conditions.push(NodeCondition { node, kind: kind.to_owned(), message });
            if let Some(until) = maintenance.0.get(&node) {
                let minutes = until.abs_diff(env::steady::time(own.clock().now().seconds)).div_ceil(60);
                add(
                    "maintenance",
                    format!("is in maintenance, and is not replaced for another {minutes} min"),
                );
            }
            if topology.entering.contains(&node)
                && let Some(label) = topology.node(node).and_then(|it| it.label.as_deref())
            {
                add(
                    "entering_rack",
                    format!("enters rack {label} once it shares no stripe with it; chunks are moving"),
                );
            }
            let Some(report) = reports.get(&node) else {
                add(
                    "down",
                    format!("does not answer node {owner}{}", replacement(&topology, node, &observed)),
                );
                continue;
            };
            let is_behind = lagging.iter().any(|voter| {
                report.drives.iter().any(|drive| drive.id == voter.drive && drive.can_vote)
                    && report.failed_voter != Some(voter.id)
            });
            if observed.unchecked.contains(&node) {
                add("starting", "has started, and is being checked".to_owned());
            } else if is_behind {
                let message = "has a voter that is behind, as is usual while metadata move; if that lasts, check \
                               its disk, its links to the owners and the MTU";
                add("voter_behind", message.to_owned());
            }
            if report.metadata_left == 0 {
                add("metadata_full", "has no space left for metadata on its drives' file systems".to_owned());
            }
        }
        conditions.extend(zone_conditions(&topology));
        conditions
    }
}

/// A condition of the first node in each zone that the data could not do without.
fn zone_conditions(topology: &Topology) -> Vec<NodeCondition> {
    let Some(map) = topology.layout.as_ref().map(|layout| &layout.map) else { return Vec::new() };
    let advice = match map.can_spread_over_zones(map.scheme) {
        true => "chunks move to the other zones if those have the space".to_owned(),
        false => format!("some nodes have no zone, or there are too few zones or racks for {}", map.scheme),
    };
    let conditions = map.crowded_zones().into_iter().filter_map(|first| {
        let zone = topology.node(first.0)?.zone()?;
        let node = topology.members().find(|node| node.zone() == Some(zone))?.id;
        let message = format!("is in zone {zone}, without which some data could not be read; {advice}");
        Some(NodeCondition { node, kind: "zone_needed".to_owned(), message })
    });
    conditions.collect()
}

/// What has become of the data of a node that is down, as the end of a sentence.
fn replacement(topology: &Topology, node: u32, observed: &Observed) -> String {
    let drives = topology.drives_of(node).unwrap_or_default();
    let has_cells = topology.layout.iter().any(|layout| drives.iter().any(|id| layout.map.has_cells(*id)));
    if !has_cells && !drives.is_empty() && !topology.awaits_spreading() {
        return "; other nodes have taken its place, and it may return at any time".to_owned();
    }
    let obstacle = observed.overdue.contains(&node).then(|| topology.without_nodes(&[node], observed).err());
    obstacle.flatten().map(|why| format!(", and is not replaced: {why}")).unwrap_or_default()
}
