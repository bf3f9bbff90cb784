//! The first owner as the keeper of the group table: it gives each new tenure its epoch, and regroups the shards.

use super::documents::{ControlStore, put_topology};
use super::groups::Regrouping;
use super::{ClusterNode, NodeError, groups};
use control::documents::{DocumentError, Documents};
use control::owners::{GROUPS_DOCUMENT, GroupTable};
use control::snapshot;
use control::topology::{Topology, node_of_voter};
use env::SpawnOn;
use metadata::Tenure;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::Mutex;

/// Counts the tenures of all groups. The number fences earlier owners on the drives and in transactions.
pub(super) const EPOCH_DOCUMENT: &str = "owner-epoch";

/// A new tenure's request for an epoch.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) generation: u64,
    pub(super) group: usize,
    pub(super) voter: u64,
    /// See [`control::owners::ShardGroup::rank`].
    pub(super) rank: (u64, u64),
}

pub(super) struct Registrar {
    node: Arc<ClusterNode>,
    pub(super) control: Arc<ControlStore>,
    /// Held from reading the table to the write that relies on it.
    deciding: Mutex<()>,
    /// The claims that wait for that. After a regrouping all groups claim at once, and one write grants many.
    waiting: parking_lot::Mutex<Vec<Claim>>,
}

impl Registrar {
    pub(super) async fn open(node: &Arc<ClusterNode>, tenure: &Tenure) -> Result<Registrar, NodeError> {
        let control = Arc::new(ControlStore::open(node.clone(), tenure).await?);
        Ok(Registrar {
            node: node.clone(),
            control,
            deciding: Mutex::default(),
            waiting: parking_lot::Mutex::default(),
        })
    }

    /// Returns the claim's epoch, the same for a repeated one. Refuses a claim that a later tenure has overtaken.
    pub(super) async fn grant(&self, claim: Claim) -> Result<u32, NodeError> {
        self.waiting.lock().push(claim);
        let _one = self.deciding.lock().await;
        let mut claims = std::mem::take(&mut *self.waiting.lock());
        if claim.generation == 0 {
            return self.next_epochs(1).await;
        }
        // An earlier caller may have taken it, and failed.
        claims.push(claim);
        let (version, mut table) =
            (groups::version_of(&self.node, GROUPS_DOCUMENT), groups::table(&self.node));
        let mut granted = Vec::new();
        for Claim { generation, group: index, voter, rank } in claims {
            if generation == table.generation
                && let Some(group) = table.groups.get_mut(index)
                && group.rank < rank
            {
                (group.voter, group.rank) = (voter, rank);
                granted.push(index);
            }
        }
        if !granted.is_empty() {
            let first = self.next_epochs(granted.len() as u32).await?;
            for (index, epoch) in granted.into_iter().zip(first..=u32::MAX) {
                debug_assert!(epoch > table.groups[index].epoch, "a group's epoch must rise");
                debug_assert!(epoch > table.first_epoch, "the drives would refuse a new owner");
                table.groups[index].epoch = epoch;
            }
            self.publish(version, &table).await?;
        }
        let own = table
            .groups
            .get(claim.group)
            .filter(|it| table.generation == claim.generation && it.rank == claim.rank);
        own.map(|group| group.epoch)
            .ok_or_else(|| NodeError::Refused("the shard group has a later owner".to_owned()))
    }

    /// Commits the next generation if one is due, which soon ends all tenures. The voters must not change meanwhile.
    pub(super) async fn regroup(&self, tenure: &Tenure, is_founding: bool) -> Result<bool, NodeError> {
        let (_one, node) = (self.deciding.lock().await, &*self.node);
        loop {
            let (version, topology) = node.versioned_topology();
            let Some(due) = groups::possible_regrouping(node, &topology, tenure, is_founding) else {
                return Ok(false);
            };
            let (old, first_epoch) = (groups::table(node), self.next_epochs(1).await?);
            debug_assert!(
                old.fences().iter().all(|(_, epoch)| *epoch < u64::from(first_epoch)),
                "a new generation must fence all earlier owners"
            );
            match due {
                Regrouping::Shared(count) => {
                    let mut voters = groups::voters(&topology, 0);
                    voters
                        .sort_by_key(|voter| (*voter != tenure.voter(), !node.is_up(node_of_voter(*voter))));
                    let voters: Vec<u64> = voters.into_iter().cycle().take(count).collect();
                    self.publish(
                        groups::version_of(node, GROUPS_DOCUMENT),
                        &old.regrouped(first_epoch, &voters),
                    )
                    .await?;
                }
                Regrouping::Separate(division) => {
                    let mut new = Topology::clone(&topology);
                    new.divide(division, &old, first_epoch);
                    match put_topology(node, Some(&*self.control), version, &new).await {
                        Err(DocumentError::Conflict) => continue,
                        done => done?,
                    }
                    self.announce();
                }
            }
            tracing::info!(groups = groups::table(node).groups.len(), "dividing the shards again");
            return Ok(true);
        }
    }

    /// Returns the first of `count` new epochs.
    async fn next_epochs(&self, count: u32) -> Result<u32, NodeError> {
        let (version, last): (u64, u32) = match self.node.get(EPOCH_DOCUMENT) {
            Some(_) => self.node.read(EPOCH_DOCUMENT)?,
            None => (0, 0),
        };
        let epoch =
            last.checked_add(count).ok_or_else(|| NodeError::failed("the owner epochs are used up"))?;
        self.control.put(EPOCH_DOCUMENT, version, snapshot::encode(&epoch)).await?;
        Ok(last + 1)
    }

    async fn publish(&self, version: u64, table: &GroupTable) -> Result<(), DocumentError> {
        self.control.put(GROUPS_DOCUMENT, version, snapshot::encode(table)).await?;
        self.announce();
        Ok(())
    }

    /// Does not wait: the node that has just failed may still count as up.
    fn announce(&self) {
        let node = self.node.clone();
        self.node.runtime.spawn_boxed(async move { node.exchange_documents().await });
    }
}
