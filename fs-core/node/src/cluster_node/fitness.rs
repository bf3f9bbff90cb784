//! Takes the shards from an owner that keeps its lease but cannot serve: its disk is full, or only small messages
//! reach it.

use super::ClusterNode;
use control::owners::Assignment;
use control::topology::node_of_voter;
use frontend::Room;
use metadata::Tenure;
use std::collections::BTreeSet;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A fault must show in so many checks in a row, because a change of owners pauses all clients.
const STEADY_CHECKS: u32 = 6;

#[derive(PartialEq)]
enum Remedy {
    /// One of these voters is to become the first owner.
    HandOver(BTreeSet<u64>, &'static str),
    /// This voter is to be no owner.
    Exclude(u64),
}

/// Whether `voter` answers, and has no less space for metadata than this node.
pub(super) fn is_fit(node: &ClusterNode, voter: u64) -> bool {
    node.room_of(node_of_voter(voter)) >= node.room_of(node.id)
}

/// Runs on the first owner, and ends its tenure when an owner is unfit.
pub(super) async fn watch(node: &ClusterNode, tenure: &Tenure, assignment: &Assignment) {
    let (mut previous, mut steady) = (None, 0);
    while steady < STEADY_CHECKS {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let found = remedy(node, tenure, assignment);
        steady = if found.is_some() && found == previous { steady + 1 } else { 0 };
        previous = found;
    }
    match previous {
        Some(Remedy::HandOver(successors, why)) => {
            tracing::warn!(why, "handing the shards to another node");
            tenure.hand_over(successors);
        }
        Some(Remedy::Exclude(voter)) => tenure.end_blaming(voter, "an owner is down, or its disk is full"),
        None => {}
    }
}

/// The first owner makes way only for a majority that is better off, so the role never goes back and forth.
fn remedy(node: &ClusterNode, tenure: &Tenure, assignment: &Assignment) -> Option<Remedy> {
    let voters = node.topology().layout.as_ref()?.voters.len();
    let majority_with = |room: Option<Room>| {
        let mut found = BTreeSet::from_iter(tenure.current_voters());
        found.retain(|voter| node.room_of(node_of_voter(*voter)) == room);
        (found.len() > voters.max(2) / 2).then_some(found)
    };
    if let Some(unheard) = majority_with(None) {
        let why = "the other voters answer only small messages; check this node's MTU";
        return Some(Remedy::HandOver(unheard, why));
    }
    if node.room_of(node.id) != Some(Room::Ample)
        && let Some(roomy) = majority_with(Some(Room::Ample))
    {
        return Some(Remedy::HandOver(roomy, "the disk under this node's metadata is full"));
    }
    assignment
        .owners
        .iter()
        .skip(1)
        .map(|(voter, _)| *voter)
        .find(|voter| !is_fit(node, *voter))
        .map(Remedy::Exclude)
}
