//! Planned changes of the topology, all of cluster version 2: growing, draining, and changing the protection.

use super::drive_replicas::{DriveReplicas, FIRST_VOTER};
use super::repair::Observed;
use super::{
    Adopted, Applicant, BAYS_MAX, Layout, NodeRecord, Topology, TopologyError, Voter, node_of_drive,
    node_of_voter,
};
use crate::cluster_map::{ClusterLayout, weight};
use placement::{DomainId, DriveState, Scheme};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use types::DriveId;

impl Topology {
    /// A standalone node as a cluster of one. It lists no drives and is never changed or stored: such a node keeps
    /// its current drives and cluster map in the file `cluster-map`.
    pub fn standalone(single: &ClusterLayout, address: SocketAddr, drive_bytes: u64) -> Topology {
        let node =
            NodeRecord { id: 1, address, label: None, removed: false, drive_bytes, drives: Vec::new() };
        let layout = Layout {
            map: single.map.clone(),
            slots: single.slots.clone(),
            founders: vec![FIRST_VOTER],
            voters: vec![Voter { id: FIRST_VOTER, drive: DriveId(0) }],
            retiring: Vec::new(),
            replacements: 0,
        };
        let (cluster, scheme) = (single.map.cluster, single.map.scheme);
        Topology {
            cluster,
            scheme,
            founding_nodes: 1,
            nodes: vec![node],
            layout: Some(layout),
            adopted: None,
            groups: None,
            entering: Default::default(),
        }
    }

    /// The cluster that a single node with data becomes. It serves at once, with the node's drives and stripes as they
    /// are and with one voter on `voter_drive`. The data are spread when `nodes` nodes have joined.
    pub fn adopt(
        single: &ClusterLayout,
        (voter_drive, adopted): (DriveId, Adopted),
        applicant: &Applicant,
        (nodes, scheme): (u16, Option<Scheme>),
    ) -> Result<Topology, TopologyError> {
        let mut map = single.map.clone();
        let mut topology = Topology::new(map.cluster, nodes, scheme)?;
        if scheme.is_none() && map.check_successor(topology.scheme).is_err() {
            // At most 16.
            let scheme = |parity| Scheme::new(map.scheme.data() as u8, parity);
            let fits = scheme(2)?.check_domains(usize::from(nodes)).is_ok();
            topology.scheme = scheme(if fits { 2 } else { 1 })?;
            if topology.scheme.check_domains(usize::from(nodes)).is_err() {
                let (old, needed) = (map.scheme, topology.scheme.domains_needed());
                return Err(TopologyError::Invalid(format!(
                    "this node's stripes are {old} and keep their data chunks, so its cluster needs --nodes {needed} or more"
                )));
            }
        }
        map.check_successor(topology.scheme)?;
        let node = topology.admit(&Applicant { bays: single.bays(), ..applicant.clone() })?;
        let drives = (0..single.bays()).filter_map(|bay| single.drive_in(bay)).map(|drive| drive.id);
        topology.nodes[0].drives = drives.collect();
        map.list_tables();
        map.epoch += 1;
        map.drives.iter_mut().for_each(|drive| drive.domain = DomainId(node));
        let stays = map.scheme == Scheme::NONE && topology.scheme == Scheme::NONE;
        map.tables.iter_mut().for_each(|table| table.per_drive = !stays || table.scheme != Scheme::NONE);
        map.validate()?;
        let voter = Voter { id: node.into(), drive: voter_drive };
        let (slots, founders, voters) = (single.slots.clone(), vec![voter.id], vec![voter]);
        let layout = Layout { map, slots, founders, voters, retiring: Vec::new(), replacements: 0 };
        Ok(Topology { layout: Some(layout), adopted: Some(adopted), ..topology })
    }

    /// The bay and the id of the next drive that is added to a node.
    pub fn next_drive(&self, node: u32) -> Result<(u16, DriveId), TopologyError> {
        let record = self.members().find(|record| record.id == node);
        let bay = record.ok_or_else(|| TopologyError::NotFound(format!("node {node}")))?.drives.len() as u16;
        if bay >= BAYS_MAX {
            return Err(TopologyError::Conflict(format!(
                "node {node} has had {BAYS_MAX} drives, which is the limit"
            )));
        }
        Ok((bay, DriveId(node * u32::from(BAYS_MAX) + u32::from(bay))))
    }

    /// Adds the drive that [`Topology::next_drive`] has named. Repeating it changes nothing.
    pub fn add_drive(&mut self, drive: DriveId) {
        let node = self.nodes.iter_mut().find(|node| node.id == node_of_drive(drive));
        if let Some(node) = node.filter(|node| !node.drives.contains(&drive)) {
            node.drives.push(drive);
        }
    }

    /// The drives of a node that have not been removed.
    pub fn drives_of(&self, node: u32) -> Result<Vec<DriveId>, TopologyError> {
        let record = self.members().find(|record| record.id == node);
        let drives = &record.ok_or_else(|| TopologyError::NotFound(format!("node {node}")))?.drives;
        Ok(drives.iter().copied().filter(|drive| !self.is(*drive, DriveState::Removed)).collect())
    }

    /// Begins to empty drives, if the others can hold `stored` bytes and the metadata.
    pub fn drain(
        &mut self,
        drives: &[DriveId],
        stored: u64,
        observed: &Observed,
    ) -> Result<(), TopologyError> {
        let infos: Vec<_> = drives.iter().map(|drive| self.drive_info(*drive)).collect();
        let Layout { map, voters, .. } = self.layout.as_mut().ok_or_else(forming)?;
        for info in infos {
            if map.drive(info.id).is_none() {
                map.add_drive(info)?;
            } else if !map.is(info.id, DriveState::Failed) && !observed.serving.contains(&info.id) {
                let number = super::drive_number(info.id);
                return Err(TopologyError::Conflict(format!(
                    "drive {number} does not answer; bring it back, or run `plexus drive fail {number}` first"
                )));
            }
        }
        map.drain(drives, stored)?;
        self.scheme.check_domains(map.domains_up())?;
        let is_alone = |voter: &Voter| {
            let mut up = map.drives.iter().filter(|drive| drive.state == DriveState::Up);
            up.all(|drive| node_of_drive(drive.id) == node_of_voter(voter.id))
        };
        match voters.as_slice() {
            [only] if drives.contains(&only.drive) && is_alone(only) => Err(TopologyError::Conflict(
                "this drive has the only metadata replica, which can move only to another node".to_owned(),
            )),
            _ => Ok(()),
        }
    }

    /// Gives new stripes `scheme`, and has the others re-encoded. They take `stored` bytes then.
    pub fn set_protection(&mut self, scheme: Scheme, stored: u64) -> Result<(), TopologyError> {
        let map = &mut self.layout.as_mut().ok_or_else(forming)?.map;
        if scheme != map.scheme || map.table().per_drive {
            map.check_successor(scheme)?;
            scheme.check_domains(map.domains_up())?;
            map.change_scheme(scheme, stored)?;
        }
        self.scheme = scheme;
        Ok(())
    }

    /// Whether new stripes still go to the drives of the single node that this cluster has grown out of.
    pub fn awaits_spreading(&self) -> bool {
        self.layout.as_ref().is_some_and(|layout| layout.map.table().per_drive)
    }

    /// Removes the draining drives that have neither cells nor a voter.
    pub fn finish_drains(&mut self) {
        let mut needed = self.needed_drive_replicas().map(DriveReplicas::drives).unwrap_or_default();
        needed.extend(self.all_voters().map(|voter| voter.drive));
        if let Some(Layout { map, .. }) = &mut self.layout {
            map.finish_drains(|drive| needed.contains(&drive));
        }
    }

    /// Puts working spares into the cluster map, weighs drives by their size, and has 2P + 1 voters on drives that stay.
    pub fn resize(&mut self, observed: &Observed) {
        self.resize_for(observed, 1);
    }

    /// [`Topology::resize`], with further voters as far as `owners` owners need them and failure domains are free.
    pub fn resize_for(&mut self, observed: &Observed, owners: usize) {
        self.retire_lost_voter(observed);
        let drives =
            self.members().flat_map(|node| &node.drives).filter(|drive| observed.serving.contains(drive));
        let sized = |id: &DriveId| Some((self.drive_info(*id), weight(*observed.sizes.get(id)?)));
        let sized: Vec<_> = drives.filter_map(sized).collect();
        let Some(Layout { map, .. }) = &mut self.layout else { return };
        if self.nodes.iter().flat_map(|node| &node.drives).any(|drive| map.drive(*drive).is_none()) {
            // A spare may have strays, which are deleted only under a map with tables.
            map.list_tables();
        }
        for (info, weight) in sized {
            if map.drive(info.id).is_some() || map.add_drive(info).is_ok() {
                map.set_weight(info.id, weight);
            }
        }
        if let Some((voters, retiring, replacements)) = self.next_voters(observed, owners)
            && let Some(layout) = &mut self.layout
        {
            (layout.voters, layout.retiring, layout.replacements) = (voters, retiring, replacements);
        }
    }

    /// Drops a voter beyond the 2P + 1 that is lost and could not be replaced. It would only raise the quorum.
    fn retire_lost_voter(&mut self, observed: &Observed) {
        let is_lost = |voter: &Voter| {
            let node = node_of_voter(voter.id);
            observed.overdue.contains(&node)
                || observed.failed_voters.contains(&voter.id)
                || self.has_failed(voter.drive)
                || !self.members().any(|member| member.drives.contains(&voter.drive))
        };
        let lost = self.layout.as_ref().and_then(|layout| layout.voters.iter().position(is_lost));
        let needed = 2 * self.scheme.parity() + 1;
        if let (Some(lost), Some(Layout { voters, retiring, .. })) = (lost, &mut self.layout)
            && self.groups.is_none()
            && voters.len() > needed
            && retiring.is_empty()
            && observed.voters_to_spare(voters).is_some()
        {
            retiring.push(voters.remove(lost));
        }
    }

    /// One planned change of the voters, made only while all of them are current.
    fn next_voters(&self, observed: &Observed, owners: usize) -> Option<(Vec<Voter>, Vec<Voter>, u32)> {
        let layout = self.layout.as_ref()?;
        let is_current = |voter: &Voter| observed.current_voters.contains(&voter.id);
        if self.groups.is_some() || !layout.retiring.is_empty() || !layout.voters.iter().all(is_current) {
            return None;
        }
        let (mut voters, mut replacements) = (layout.voters.clone(), layout.replacements);
        // `also`: the node of a voter that is to be replaced, which comes last.
        let mut place = |others: &[Voter], also: Option<u32>, may_stay: bool| {
            let taken: BTreeSet<_> =
                others.iter().map(|voter| self.domain(node_of_voter(voter.id))).collect();
            let drives = self.members().flat_map(|node| node.drives.iter().copied()).filter(|drive| {
                let node = node_of_drive(*drive);
                observed.voter_drives.contains(drive)
                    && self.is(*drive, DriveState::Up)
                    && !taken.contains(&self.domain(node))
                    && (may_stay || also != Some(node))
            });
            let drive = drives.min_by_key(|drive| {
                let node = node_of_drive(*drive);
                (also == Some(node), self.voters_near(node, others))
            })?;
            replacements += 1;
            Some(Voter { id: (u64::from(replacements) << 32) | u64::from(node_of_drive(drive)), drive })
        };
        let is_leaving = |voter: &Voter| self.is(voter.drive, DriveState::Draining);
        let needed = 2 * self.scheme.parity() + 1;
        let wanted = needed.max(owners);
        let mut retiring = Vec::new();
        if voters.len() > wanted {
            voters.sort_by_key(is_leaving);
            retiring = voters.split_off(wanted);
        } else if voters.len() < needed {
            // In pairs: an even number survives no more failures than one fewer.
            let mut goal = voters.len() + 2;
            if let Some(replicas) = self.needed_drive_replicas().filter(|_| self.awaits_spreading()) {
                // Fewer voters would survive fewer failed drives than the replicas that they replace.
                goal = goal.max(needed.min(replicas.logs.len()));
            }
            while voters.len() < goal {
                let new = place(&voters, None, false)?;
                voters.push(new);
            }
        } else if let Some(leaving) = voters.iter().position(is_leaving) {
            let old = voters.remove(leaving);
            // A node runs one voter, so a move within it stops the old one first. The others must be a majority.
            let new = place(&voters, Some(node_of_voter(old.id)), !voters.is_empty());
            if new.is_none() && voters.len() < needed {
                return None;
            }
            voters.extend(new);
            retiring.push(old);
        } else {
            while voters.len() < wanted
                && let Some(new) = place(&voters, None, false)
            {
                voters.push(new);
            }
            // With more voters, each group gets its own, and those are spread.
            if voters.len() == needed {
                let near = |voter: Voter, all: &[Voter]| self.voters_near(node_of_voter(voter.id), all);
                let most = (0..needed).max_by_key(|at| near(voters[*at], &voters))?;
                let old = voters.remove(most);
                let before = Some(near(old, &voters)).filter(|counts| *counts != (0, 0))?;
                let new = place(&voters, Some(node_of_voter(old.id)), false)?;
                if near(new, &voters) >= before {
                    return None;
                }
                voters.push(new);
                retiring.push(old);
            }
        }
        Some((voters, retiring, replacements))
    }

    /// How many of the `voters` on other nodes are in the rack of `node`, and how many in its zone.
    fn voters_near(&self, node: u32, voters: &[Voter]) -> (usize, usize) {
        let (own, mut counts) = (self.location(node), (0, 0));
        for other in voters.iter().map(|voter| node_of_voter(voter.id)).filter(|other| *other != node) {
            let other = self.location(other);
            counts.0 += usize::from(other.rack == own.rack);
            counts.1 += usize::from(own.zone.is_some() && other.zone == own.zone);
        }
        counts
    }
}

fn forming() -> TopologyError {
    TopologyError::Conflict("the cluster is still forming".to_owned())
}
