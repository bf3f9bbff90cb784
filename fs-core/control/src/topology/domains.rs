//! The labels that put nodes into failure domains: `RACK`, `ZONE/RACK` or `ZONE/`.
//!
//! Zones and changes of labels need cluster version 12. No row ever has two cells in one rack. So a node with a new
//! label leaves its rack at once, and is *entering* the new one until it shares no row with it. Meanwhile it is a
//! domain of its own, and cells are placed as if it had entered.

#[cfg(test)]
mod tests;

use super::{NodeRecord, Topology, TopologyError, node_of_drive};
use placement::{DomainId, DriveInfo, Location};
use std::collections::{BTreeMap, BTreeSet};
use types::DriveId;

const LABEL_BYTES_MAX: usize = 63;

/// The zone that a label names.
pub fn zone_of(label: Option<&str>) -> Option<&str> {
    Some(label?.split_once('/')?.0)
}

pub(super) fn check_label(label: Option<&str>) -> Result<(), TopologyError> {
    let Some(label) = label else { return Ok(()) };
    let is_plain =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let (first, second) = label.split_once('/').unwrap_or((label, ""));
    if !first.is_empty() && is_plain(first) && is_plain(second) && label.len() <= LABEL_BYTES_MAX {
        return Ok(());
    }
    Err(TopologyError::Invalid(format!(
        "a domain label has 1 to {LABEL_BYTES_MAX} letters, digits, '-', '_' or '.', as RACK, ZONE/RACK or ZONE/"
    )))
}

impl NodeRecord {
    /// The name of its zone.
    pub fn zone(&self) -> Option<&str> {
        zone_of(self.label.as_deref())
    }

    /// The full name of its rack. Racks of different zones may have the same short name.
    fn rack(&self) -> Option<&str> {
        self.label.as_deref().filter(|label| !label.ends_with('/'))
    }
}

impl Topology {
    /// The failure domains that a node's label names. Each has the id of the first node in it.
    pub fn location(&self, node: u32) -> Location {
        let first = |name: fn(&NodeRecord) -> Option<&str>| {
            let own = name(self.node(node)?)?;
            let mut all = self.nodes.iter().filter(|other| name(other) == Some(own)).map(|other| other.id);
            all.clone().find(|id| !self.entering.contains(id)).or_else(|| all.next()).map(DomainId)
        };
        Location { zone: first(NodeRecord::zone), rack: first(NodeRecord::rack).unwrap_or(DomainId(node)) }
    }

    /// The failure domain that a node is in now.
    pub(super) fn present_domain(&self, node: u32) -> DomainId {
        if self.entering.contains(&node) { DomainId(node) } else { self.location(node).rack }
    }

    /// A node's label, without a rack that it has yet to enter.
    pub fn present_label(&self, node: &NodeRecord) -> Option<String> {
        match self.entering.contains(&node.id) {
            true => node.zone().map(|zone| format!("{zone}/")),
            false => node.label.clone(),
        }
    }

    /// Changes a node's label, if the drives can hold `stored` bytes once the rows have followed.
    pub fn set_label(&mut self, id: u32, label: Option<&str>, stored: u64) -> Result<(), TopologyError> {
        check_label(label)?;
        self.drives_of(id)?;
        let mut next = self.clone();
        for node in next.nodes.iter_mut().filter(|node| node.id == id) {
            node.label = label.map(str::to_owned);
        }
        if next.nodes == self.nodes {
            return Ok(());
        }
        let racks = self.layout.as_ref().map_or(0, |layout| layout.map.domains_up());
        next.entering.insert(id);
        next.assign_domains();
        next.follow_labels();
        if let Some(layout) = &next.layout {
            if layout.map.domains_up() < racks {
                next.scheme.check_domains(layout.map.domains_up())?;
            }
            if layout.map.awaits_racks() {
                layout.map.check_room(stored)?;
            }
        }
        *self = next;
        Ok(())
    }

    /// Refuses a new node without a zone if the others have one, since it would end the spreading over zones.
    pub(super) fn check_zone(&self, label: Option<&str>) -> Result<(), TopologyError> {
        let mut with_drives = self.members().filter(|node| !node.drives.is_empty()).peekable();
        if zone_of(label).is_none()
            && with_drives.peek().is_some()
            && with_drives.all(|node| node.zone().is_some())
        {
            let why = "this cluster's nodes are in zones; join with --domain ZONE/RACK or --domain ZONE/";
            return Err(TopologyError::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// The `locations` of a cluster map with these drives.
    pub(super) fn locations(&self, drives: &[DriveInfo]) -> BTreeMap<DriveId, Location> {
        let labelled = self.nodes.iter().filter(|node| node.label.is_some());
        let of_nodes: BTreeMap<u32, Location> =
            labelled.map(|node| (node.id, self.location(node.id))).collect();
        let in_bays = self.members().flat_map(|node| &node.drives).map(|id| (*id, None));
        let all = in_bays.chain(drives.iter().map(|drive| (drive.id, Some(drive.domain))));
        let differing = all.filter_map(|(id, domain)| {
            let location = *of_nodes.get(&node_of_drive(id))?;
            let is_entering = self.entering.contains(&node_of_drive(id));
            (is_entering || location.zone.is_some() || domain.unwrap_or(location.rack) != location.rack)
                .then_some((id, location))
        });
        differing.collect()
    }

    /// Derives the cluster map's `locations`, which are not stored.
    pub(super) fn locate_drives(&mut self) {
        let locations = self.layout.as_ref().map(|layout| self.locations(&layout.map.drives));
        if let Some((layout, locations)) = self.layout.as_mut().zip(locations) {
            layout.map.locations = locations;
        }
    }

    /// Lets the nodes enter their racks that share no row with them any more.
    pub(super) fn follow_labels(&mut self) {
        self.locate_drives();
        if self.entering.is_empty() {
            return;
        }
        let drives = self.layout.iter().flat_map(|layout| layout.map.crowded_drives());
        let crowded: BTreeSet<u32> = drives.map(node_of_drive).collect();
        if !self.entering.is_subset(&crowded) {
            self.entering.retain(|node| crowded.contains(node));
            self.assign_domains();
        }
    }

    /// Stores each node's present domain with its drives.
    fn assign_domains(&mut self) {
        let Some(mut layout) = self.layout.take() else { return };
        for drive in &mut layout.map.drives {
            drive.domain = self.present_domain(node_of_drive(drive.id));
        }
        layout.map.epoch += 1;
        self.layout = Some(layout);
        self.locate_drives();
    }
}
