//! Chooses the owners of a tenure, and notices when the choice should change.

use super::{ClusterNode, NodeError};
use cluster::DriveState;
use control::documents::{DocumentError, Documents};
use control::owners::{ASSIGNMENT_DOCUMENT, Assignment, COUNT_DOCUMENT, OwnerCount};
use control::snapshot;
use control::topology::node_of_voter;
use metadata::Tenure;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a node that has ended a tenure gets no shards. It doubles with each further time, up to the second.
const EXCLUSION: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));
/// A node that has ended no tenure for so long starts again with the shortest exclusion.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1800);
/// How long a new tenure waits for voters that are up to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1500);
const CATCH_UP_POLL: Duration = Duration::from_millis(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Further owners must be available in so many checks in a row, because taking them in pauses all clients.
const STEADY_CHECKS: u32 = 6;

/// The nodes that have ended tenures: when they last did, and for how long they are left out from then on.
#[derive(Default)]
pub(super) struct Exclusions(Mutex<BTreeMap<u32, (Instant, Duration)>>);

impl Exclusions {
    /// Returns the length of the exclusion. One that is in force is not extended.
    fn add(&self, node: u32) -> Duration {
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

impl ClusterNode {
    /// How many owners the administrator wants.
    pub fn owner_count(&self) -> OwnerCount {
        let stored =
            self.read(COUNT_DOCUMENT).ok().filter(|_| self.cluster_version() >= namespace::VERSION_4);
        stored.map_or(OwnerCount::ONE, |(_, count)| count)
    }

    /// Sets that. The owners follow in the background.
    #[env::boxed]
    pub async fn set_owner_count(&self, count: OwnerCount) -> Result<(), NodeError> {
        if count != OwnerCount::ONE && self.cluster_version() < namespace::VERSION_4 {
            let why = "several owners need the new format; run `plexus upgrade finish` first";
            return Err(NodeError::Refused(why.to_owned()));
        }
        while self.owner_count() != count {
            let version = self.get(COUNT_DOCUMENT).map_or(0, |document| document.version);
            match self.put(COUNT_DOCUMENT, version, snapshot::encode(&count)).await {
                Err(DocumentError::Conflict) => {}
                done => return Ok(done?),
            }
        }
        Ok(())
    }

    /// The number of shards of each owner's node; empty while this node knows of no owner.
    pub fn shards_by_node(&self) -> BTreeMap<u32, u32> {
        let claims = self.reports().into_iter().map(|(id, report)| (report.owner_epoch, id));
        let Some((epoch @ 1.., first)) = claims.max() else { return BTreeMap::new() };
        match self.read::<Assignment>(ASSIGNMENT_DOCUMENT) {
            Ok((_, assignment)) if u64::from(assignment.epoch) == epoch => (assignment.owners.iter())
                .map(|(voter, shards)| (node_of_voter(*voter), shards.len() as u32))
                .collect(),
            _ => BTreeMap::from([(first, control::cluster_map::SHARDS.into())]),
        }
    }

    /// Gives `node` no shards for a while, in tenures that this node begins.
    pub fn exclude_from_owners(&self, node: u32) {
        if node != self.id {
            let seconds = self.exclusions.add(node).as_secs();
            tracing::info!(node, seconds, "leaving this node out of the owners for a while");
        }
    }
}

/// The other voters that may be owners and are up, and how many owners there may be. That is one while the voters
/// change, since one voter must lead all shards for that.
fn candidates(node: &ClusterNode, tenure: &Tenure) -> (Vec<u64>, usize) {
    let (topology, limit) = (node.topology(), node.owner_count().limit());
    let voters = topology.layout.as_ref().map_or(&[][..], |layout| &layout.voters);
    let ids: Vec<u64> = voters.iter().map(|voter| voter.id).collect();
    if limit == 1 || !tenure.has_voters(&ids) {
        return (Vec::new(), 1);
    }
    let stays =
        voters.iter().filter(|voter| voter.id != tenure.voter() && topology.is(voter.drive, DriveState::Up));
    (stays.map(|voter| voter.id).collect(), limit)
}

fn is_available(node: &ClusterNode, voter: u64) -> bool {
    super::fitness::is_fit(node, voter) && !node.exclusions.has(node_of_voter(voter))
}

/// The voters that are to be the owners of a tenure that begins, this one first.
pub(super) async fn choose(node: &ClusterNode, tenure: &Tenure) -> Vec<u64> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let (mut others, limit) = candidates(node, tenure);
        others.retain(|voter| is_available(node, *voter));
        let (possible, current) = (others.len().min(limit - 1), tenure.current_voters());
        others.retain(|voter| current.contains(voter));
        if others.len() >= possible || Instant::now() >= deadline {
            return [tenure.voter()].into_iter().chain(others).take(limit).collect();
        }
        sleep(CATCH_UP_POLL).await;
    }
}

/// Returns the reason once the tenure, whose owners are `assignment`, should make way for another.
pub(super) async fn until_outdated(
    node: &ClusterNode,
    tenure: &Tenure,
    assignment: &Assignment,
) -> &'static str {
    let members: Vec<u64> = assignment.owners.iter().skip(1).map(|(voter, _)| *voter).collect();
    let (version, mut steady) = (node.cluster_version(), 0);
    loop {
        sleep(CHECK_INTERVAL).await;
        let (others, limit) = candidates(node, tenure);
        if members.len() >= limit {
            return "fewer owners are wanted, or the voters are changing";
        } else if !members.iter().all(|member| others.contains(member)) {
            return "an owner is being drained";
        } else if !members.is_empty() && node.cluster_version() != version {
            // The next tenure raises all shards before it shares them.
            return "the cluster version has changed";
        }
        let is_new = |voter: &u64| {
            !members.contains(voter) && is_available(node, *voter) && tenure.current_voters().contains(voter)
        };
        steady = if members.len() + 1 < limit && others.iter().any(is_new) { steady + 1 } else { 0 };
        if steady >= STEADY_CHECKS {
            return "another node can be an owner";
        }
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
