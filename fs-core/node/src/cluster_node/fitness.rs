//! Decides when an owner hands its group to another node: because it keeps its lease but cannot serve, or for balance.
//!
//! Each owner decides for itself, from the group table and its own heartbeats.

use super::wire::NodeReport;
use super::{ClusterNode, groups};
use control::owners::GroupTable;
use control::topology::{Topology, node_of_drive, node_of_voter};
use frontend::Room;
use metadata::Tenure;
use parking_lot::Mutex;
use placement::DriveState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::Feature;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A reason must show in so many checks in a row, because a move pauses the group's clients.
const STEADY_CHECKS: u32 = 6;
/// How long a node that has lost a group gets none back. It doubles with each further time, up to the second.
const EXCLUSION: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));
/// A node that has lost no group for so long starts again with the shortest exclusion.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1800);
/// When all nodes start, the first ones win groups although no node has failed.
const STARTING: Duration = Duration::from_secs(15);

type Reports = BTreeMap<u32, Arc<NodeReport>>;

/// The nodes that have lost groups to this one: when they last did, and for how long they are left out from then on.
#[derive(Default)]
pub(super) struct Exclusions(Mutex<BTreeMap<u32, (Instant, Duration)>>);

impl Exclusions {
    /// Returns the length of the exclusion. One that is in force is not extended.
    pub(super) fn add(&self, node: u32) -> Duration {
        let mut all = self.0.lock();
        let length = match all.get(&node) {
            Some((since, length)) if since.elapsed() < *length => return *length,
            Some((since, length)) if since.elapsed() < FORGOTTEN_AFTER => (2 * *length).min(EXCLUSION.1),
            _ => EXCLUSION.0,
        };
        all.insert(node, (Instant::now(), length));
        length
    }

    fn has(&self, node: u32) -> bool {
        self.0.lock().get(&node).is_some_and(|(since, length)| since.elapsed() < *length)
    }
}

/// Call when a tenure begins. Excludes the node that has lost its group, or has failed to take it from this one.
pub(super) fn exclude_predecessor(node: &ClusterNode, tenure: &Tenure, table: &GroupTable) {
    let (tenures, last) = (&node.tenures, &table.groups[tenure.group()]);
    let failed_move = tenures.moves.lock().remove(&tenure.group()).filter(|(epoch, _)| *epoch == last.epoch);
    let is_starting = tenures.started.get().is_none_or(|started| started.elapsed() < STARTING);
    let is_intended = intended_owner(&node.topology(), tenure) == Some(tenure.voter());
    if let Some((_, target)) = failed_move {
        tenures.exclusions.add(target);
    } else if last.voter != tenure.voter()
        && last.epoch > 0
        && table.load_of(tenure.voter()) > 0
        && !is_starting
        && !is_intended
    {
        tenures.exclusions.add(node_of_voter(last.voter));
    }
}

/// Hands the group over at once when this node cannot serve it.
pub(super) async fn watch(node: Arc<ClusterNode>, tenure: Tenure) {
    let (successors, why) = steadily(|| fault(&node, &tenure)).await;
    tracing::warn!(why, group = tenure.group(), "handing the shards to another node");
    tenure.hand_over(successors);
}

/// Waits until another voter should have the group, and returns it.
pub(super) async fn until_misplaced(node: &ClusterNode, tenure: &Tenure) -> u64 {
    steadily(|| better_owner(node, tenure)).await
}

/// Waits until `check` has found something several times in a row, and returns its last finding.
pub(super) async fn steadily<T>(check: impl Fn() -> Option<T>) -> T {
    let mut steady = 0;
    loop {
        env::ticks::tick(CHECK_INTERVAL).await;
        match check() {
            Some(found) if steady >= STEADY_CHECKS => return found,
            Some(_) => steady += 1,
            None => steady = 0,
        }
    }
}

/// An owner makes way only for voters that are better off, so a group never goes back and forth.
fn fault(node: &ClusterNode, tenure: &Tenure) -> Option<(BTreeSet<u64>, &'static str)> {
    let (voters, current) = (groups::voters(&node.topology(), tenure.group()).len(), tenure.current_voters());
    let is_majority = |found: &BTreeSet<u64>| found.len() > voters.max(2) / 2;
    let majority_with = |room: Option<Room>| {
        let mut found = BTreeSet::from_iter(current.clone());
        found.retain(|voter| node.room_of(node_of_voter(*voter)) == room);
        is_majority(&found).then_some(found)
    };
    if let Some(unheard) = majority_with(None) {
        return Some((unheard, "the other voters answer only small messages; check this node's MTU"));
    }
    let reports = node.reports();
    let readers = reaching_all_stripes(node, &reports, current.clone());
    let mut roomy = majority_with(Some(Room::Ample)).unwrap_or_default();
    roomy.retain(|voter| readers.contains(voter));
    if node.room_of(node.id) != Some(Room::Ample) && !roomy.is_empty() {
        return Some((roomy, "the disk under this node's metadata is full"));
    }
    // Of two owners that cannot reach each other, the one with the higher group moves.
    let owners: Vec<u64> =
        watched_owners(node, &groups::table(node)).into_iter().take(tenure.group()).collect();
    let why = match readers.contains(&tenure.voter()) {
        true => "this node and another owner cannot reach each other",
        false => "this node reaches too few drives to read all stripes",
    };
    let connected = connected_to(&reports, &owners, readers);
    if !connected.is_empty() && !connected.contains(&tenure.voter()) {
        return Some((connected, why));
    }
    // The lease needs only the connections that this node has opened, but clients need the others.
    let mut shut_out = BTreeSet::from_iter(current);
    shut_out.retain(|voter| misses(&reports, *voter, tenure.voter()) == Some(true));
    let successors = &shut_out & &connected;
    (is_majority(&shut_out) && !successors.is_empty())
        .then_some((successors, "the other voters cannot call this node; check its firewall and MTU"))
}

/// The owners that exchange heartbeats with all voters, in the order of their groups.
fn watched_owners(node: &ClusterNode, table: &GroupTable) -> Vec<u64> {
    let count = if groups::is_large(&node.topology()) { 1 } else { usize::MAX };
    table.groups.iter().take(count).map(|group| group.voter).collect()
}

/// Whether the voter `from` reports that `to` does not answer it; `None` without a report.
fn misses(reports: &Reports, from: u64, to: u64) -> Option<bool> {
    reports.get(&node_of_voter(from)).map(|report| report.unreached.contains(&node_of_voter(to)))
}

/// Those of `voters` that reach enough nodes to read every stripe, or all of them if none does.
fn reaching_all_stripes(node: &ClusterNode, reports: &Reports, voters: Vec<u64>) -> Vec<u64> {
    let topology = node.topology();
    let has_reports = node.supports(Feature::RelayedHeartbeats);
    let Some(layout) = topology.layout.as_ref().filter(|_| has_reports) else { return voters };
    let reaches = |voter: &u64| {
        reports.get(&node_of_voter(*voter)).is_some_and(|report| {
            report.unreached.is_empty()
                || layout.map.margin(|drive| !report.unreached.contains(&node_of_drive(drive))) >= 0
        })
    };
    let readers: Vec<u64> = voters.iter().copied().filter(reaches).collect();
    if readers.is_empty() { voters } else { readers }
}

/// Those of `voters` that exchange heartbeats with all `owners`, in both directions.
fn connected_to(reports: &Reports, owners: &[u64], voters: Vec<u64>) -> BTreeSet<u64> {
    let is_connected = |voter: &u64| {
        owners.iter().all(|owner| {
            misses(reports, *voter, *owner) == Some(false) && misses(reports, *owner, *voter) != Some(true)
        })
    };
    voters.into_iter().filter(is_connected).collect()
}

/// The first owner's choice, if the group has voters of its own.
fn intended_owner(topology: &Topology, tenure: &Tenure) -> Option<u64> {
    Some(topology.groups.as_ref()?.groups.get(tenure.group())?.voters.first()?.id)
}

fn better_owner(node: &ClusterNode, tenure: &Tenure) -> Option<u64> {
    let (table, topology) = (node.group_table().filter(|it| it.groups.len() > 1)?, node.topology());
    let voters = topology.voters_of_group(tenure.group());
    let intended = intended_owner(&topology, tenure);
    let stays =
        |id: u64| voters.iter().any(|voter| voter.id == id && topology.is(voter.drive, DriveState::Up));
    let is_in_place = intended.map_or(table.load_of(tenure.voter()) < 2, |voter| voter == tenure.voter());
    if stays(tenure.voter()) && is_in_place {
        return None;
    }
    let owners: Vec<u64> = watched_owners(node, &table);
    let reports = node.reports();
    let mut fit =
        connected_to(&reports, &owners, reaching_all_stripes(node, &reports, tenure.current_voters()));
    fit.retain(|voter| {
        let id = node_of_voter(*voter);
        stays(*voter) && node.room_of(id) >= node.room_of(node.id) && !node.tenures.exclusions.has(id)
    });
    match stays(tenure.voter()) {
        _ if intended.is_some_and(|voter| fit.contains(&voter)) => intended,
        true if intended.is_some() => None,
        true => {
            Some(table.balanced(&fit).groups.get(tenure.group())?.voter).filter(|it| *it != tenure.voter())
        }
        false => fit.into_iter().min_by_key(|voter| table.load_of(*voter)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_fails_again_is_left_out_for_longer() {
        let exclusions = Exclusions::default();
        let expire = || {
            let mut all = exclusions.0.lock();
            all.values_mut().for_each(|(since, length)| *since -= *length);
        };
        assert_eq!([exclusions.add(2), exclusions.add(2)], [EXCLUSION.0; 2]);
        assert!(exclusions.has(2) && !exclusions.has(3));
        expire();
        assert!(!exclusions.has(2));
        assert_eq!(exclusions.add(2), 2 * EXCLUSION.0);
    }
}
