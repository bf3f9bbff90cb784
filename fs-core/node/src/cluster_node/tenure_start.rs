//! The start of a group's tenure: its epoch, its links to the other owners, and the recovery of its shards.

use super::claims::{Claim, Registrar};
use super::outdated::history;
use super::owner_links::Links;
use super::{ClusterNode, NodeError, fitness, group_reports, groups, splits};
use crate::lost_records;
use crate::shards::{ShardHandle, Shards};
use control::owners::GroupTable;
use control::topology::node_of_voter;
use env::SpawnIn;
use frontend::Owners;
use metadata::{RemoteShard, Run, ShardSet, ShardSetConfig, Tenure};
use namespace::Namespace;
use placement::SlotTable;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use vfs::OwnerId;

/// How long a new group waits for its intended owner to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_POLL: Duration = Duration::from_millis(20);
/// How long this node may take to end a tenure that is to make way.
const END_TIMEOUT: Duration = Duration::from_secs(20);
/// The first epoch of the groups that a cluster gets in its first tenure.
const FOUNDING_EPOCH: u32 = 2;

/// A tenure that has its epoch and its shards.
pub(super) struct Started {
    /// Only the first owner has it.
    pub(super) registrar: Option<Arc<Registrar>>,
    pub(super) owners: Owners,
    pub(super) links: Links,
    pub(super) shards: Shards,
    pub(super) tasks: JoinSet<()>,
}

/// A tenure that makes way for other groups or another node fails, once it has ended.
pub(super) async fn start(
    node: &Arc<ClusterNode>,
    tenure: &Tenure,
    slots: &SlotTable,
) -> Result<Started, NodeError> {
    let (generation, group, voter) = (tenure.generation(), tenure.group(), tenure.voter());
    let registrar = if group == 0 { Some(Arc::new(Registrar::open(node, tenure).await?)) } else { None };
    let is_recorded = match &registrar {
        Some(registrar) => history::record_tenure(node, &registrar.control).await?,
        None => false,
    };
    let mut table = groups::table(node);
    if table.generation != generation || pass_to_intended_owner(node, tenure, &table).await {
        return Err(make_way(tenure).await);
    }
    fitness::exclude_predecessor(node, tenure, &table);
    table.groups[group].voter = voter;

    let map = groups::owner_map(&table, slots)
        .ok_or_else(|| NodeError::failed("the groups do not fit the shards"))?;
    let (links, mut tasks) = (Links::new(node.clone(), tenure.clone(), map.count()), JoinSet::new());
    let owners = Owners::new(OwnerId(group as u8), map, Arc::new(links.clone()));
    tasks.spawn_boxed(links.clone().follow(owners.clone()));
    if !node.is_standalone() {
        // Already now, since a node that is cut off from the first owner never gets further.
        tasks.spawn_boxed(fitness::watch(node.clone(), tenure.clone()));
    }
    let rank = (tenure.anchor_term(), node.tenures.claims.fetch_add(1, Ordering::Relaxed));
    let epoch = links.claim(registrar.as_deref(), Claim { generation, group, voter, rank }).await?;
    owners.note_epoch(owners.own(), epoch);
    // `keep_saved` pauses after it has saved the history, and an only voter that loses its log needs the epoch.
    if is_recorded && let Err(error) = node.save(|_| {}).await {
        tracing::warn!(%error, "cannot save the cluster's configuration on this node; will retry");
    }

    if node.topology().groups.is_some() {
        let own = &table.groups[group].shards;
        splits::take_slots(node, tenure, own, slots).await?;
        tasks.spawn_boxed(group_reports::Led::enter(node, tenure, epoch, own).measure());
        tasks.spawn_boxed(splits::run_parents(node.clone(), tenure.clone(), own.clone()));
    }
    let shards = open_shards(node, tenure, slots, &table, &links).await?;
    shards.raise_cluster_version(node.cluster_version()).await?;
    super::upgrade::follow_shards(node, &shards);
    if group != 0 {
        tasks.spawn_boxed(super::upgrade::follow_switch(node.clone(), shards.clone()));
    }
    if lost_records::is_accepted(&node.settings.data_dir) {
        if owners.is_alone() {
            super::recovery::skip_ids_and_reconcile(node, &shards, slots).await?;
        }
        lost_records::finish(&node.settings.data_dir).map_err(NodeError::failed)?;
    }
    if let Some(registrar) = registrar.as_ref().filter(|_| owners.is_alone()) {
        super::recovery::finish(node, &shards, slots).await?;
        // A new cluster gets its groups before it has clients.
        if epoch < FOUNDING_EPOCH && registrar.regroup(tenure, true).await? {
            return Err(make_way(tenure).await);
        }
    }
    Ok(Started { registrar, owners, links, shards, tasks })
}

async fn make_way(tenure: &Tenure) -> NodeError {
    match timeout(END_TIMEOUT, tenure.ended()).await {
        Ok(()) => NodeError::failed("the shards have gone to another owner"),
        Err(_) => NodeError::failed("this node has not stored the new shard groups"),
    }
}

/// Hands a group that has had no owner to the voter that the table names. A node tries that once for each group.
async fn pass_to_intended_owner(node: &ClusterNode, tenure: &Tenure, table: &GroupTable) -> bool {
    let intended = &table.groups[tenure.group()];
    let last = node.tenures.passed_on.lock().insert(tenure.group(), table.generation).unwrap_or(0);
    if last == table.generation || intended.epoch > 0 || intended.voter == tenure.voter() {
        return false;
    }
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while !tenure.current_voters().contains(&intended.voter) {
        // The last founder is still formatting its drives.
        let is_expected = table.first_epoch == FOUNDING_EPOCH || node.is_up(node_of_voter(intended.voter));
        if !is_expected || Instant::now() > deadline {
            return false;
        }
        sleep(CATCH_UP_POLL).await;
    }
    tenure.hand_over([intended.voter].into());
    true
}

/// The group's shards, together with those of the others. Each group is an executor of its own.
async fn open_shards(
    node: &Arc<ClusterNode>,
    tenure: &Tenure,
    slots: &SlotTable,
    table: &GroupTable,
    links: &Links,
) -> Result<Shards, NodeError> {
    let (executor, epoch) = (tenure.group() as u32 + 1, links.epoch());
    if node.is_standalone() {
        return Ok(super::local::standalone::manager_for(node.clone(), epoch).await?.shards().clone());
    }
    let mut members = BTreeMap::new();
    for (owner, group) in (0..).map(OwnerId).zip(&table.groups) {
        for &shard in &group.shards {
            let remote = || {
                let (run, dialer) = (Run { executor, epoch }, links.dialer(owner, shard));
                ShardHandle::remote(RemoteShard::of_peer(tenure.clone(), run, dialer))
            };
            members.insert(shard, tenure.member(shard).map_or_else(remote, ShardHandle::replicated));
        }
    }
    let (slots, clock) = (Arc::new(slots.clone()), Arc::new(node.clock()));
    let config = ShardSetConfig { members, slots, machine: Arc::new(Namespace), executor, epoch, clock };
    let own = table.groups[tenure.group()].shards.iter().copied().collect();
    Ok(ShardSet::open_group(config, own, &*node.settings.random).await?)
}
