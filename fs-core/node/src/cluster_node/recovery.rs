//! Goes on with this node's voter when the majority of the voters is lost for good.
//!
//! The decision is durable in the file `recovering`. Each later step can be repeated after a crash:
//!
//! 1. The node makes its voter the only one of all shards. They form one group, so it gets one tenure.
//! 2. [`restore_documents`] removes the lost nodes and skips the revision and the epochs.
//! 3. [`finish`] skips the ids of the metadata shards, reconciles them, and deletes the file. Only then does the tenure serve.
//!
//! A cluster with voters for each group has no voter of all shards, and recovers as in [`separate`].

pub(super) mod separate;

use super::claims::EPOCH_DOCUMENT;
use super::{ClusterNode, NodeError, topology_of, witness};
use crate::shards::{ShardHandle, Shards};
use control::owners::{GROUPS_DOCUMENT, GroupTable, SHARED_OWNERS_MAX};
use control::record_file;
use control::recovery::{DOCUMENT, EPOCH_GAP, REVISION_GAP, Recovery};
use control::snapshot::{self, Snapshot, VERSION_DOCUMENT};
use control::topology::{self, Layout, Topology, Voter, node_of_drive};
use env::Clock;
use metadata::{Course, LeaderShard, Locking, Member, ShardProgress};
use namespace::quotas::QuotaAction;
use namespace::snapshots::SnapshotAction;
use namespace::snapshots::reconcile::{self, Findings};
use namespace::{Action, Command, Reply};
use parking_lot::Mutex;
use placement::SlotTable;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{Cred, Feature, FsId, ShardId, Slot};

pub(super) const FILE: &str = "recovering";
/// A voter counts as lost only after this silence. It is longer than any lease, and than connecting takes.
const SILENCE_MIN: Duration = Duration::from_secs(6);
const START_TIMEOUT: Duration = Duration::from_secs(100);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The recovery that this node has decided on and not finished.
pub(super) struct Pending {
    decided: Mutex<Option<Recovery>>,
    deciding: tokio::sync::Mutex<()>,
    /// Set from the salvage of a metadata store until its confirmation.
    is_salvaged: AtomicBool,
}

impl Pending {
    pub(super) fn load(data_dir: &Path) -> Result<Pending, NodeError> {
        let decided = record_file::read(&data_dir.join(FILE)).map_err(NodeError::failed)?;
        let is_salvaged = AtomicBool::new(crate::lost_records::is_salvaged(data_dir));
        if is_salvaged.load(Ordering::Relaxed) {
            tracing::warn!(
                "a metadata store was salvaged; no space is freed until `plexus cluster recover --confirm`"
            );
        }
        Ok(Pending { decided: Mutex::new(decided), deciding: tokio::sync::Mutex::default(), is_salvaged })
    }

    fn get(&self) -> Option<Recovery> {
        self.decided.lock().clone()
    }
}

/// What a recovery on this node would do.
pub struct RecoveryPlan {
    /// The decision.
    pub recovery: Recovery,
    /// The number of stripe groups.
    pub groups: usize,
    /// Those with more drives down or incomplete than their parity covers.
    pub lost_groups: usize,
    /// With voters for each group: the shard groups that have lost their majority, and the voter that each goes on with.
    pub survivors: BTreeMap<usize, Voter>,
    /// The groups that this was planned for.
    planned_for: Option<topology::groups::GroupLayout>,
}

fn refuse<T>(why: impl Into<String>) -> Result<T, NodeError> {
    Err(NodeError::Refused(why.into()))
}

impl ClusterNode {
    /// Checks that the majority is out of reach, and that this node has the best voter left.
    #[env::boxed]
    pub async fn plan_recovery(&self) -> Result<RecoveryPlan, NodeError> {
        let replicas = survey(self).await?;
        if self.topology().groups.is_some() {
            return separate::plan(self, replicas).await;
        }
        let survivors = complete_voters(self, replicas).await?;
        let topology = self.topology();
        let Some(layout) = &topology.layout else { return refuse("the cluster is still forming") };
        let voting = |voter: &&Voter| {
            let progress = survivors.get(&topology::node_of_voter(voter.id));
            progress.is_some_and(|shards| shards.iter().all(|shard| !shard.is_reverted))
        };
        // While voters are replaced, the shards may also need those that retire.
        let all: Vec<_> = layout.voters.iter().chain(&layout.retiring).collect();
        let has_majority =
            2 * all.iter().copied().filter(voting).count() > all.len() || survivors.len() >= all.len();
        // The only voter cannot get lost entries back, although all voters answer.
        let answers = |voter: &Voter| survivors.contains_key(&topology::node_of_voter(voter.id));
        let is_stranded = matches!(&layout.voters[..], [only] if answers(only) && !voting(&only));
        if has_majority && !is_stranded {
            return refuse(
                "a majority of the voters works, so the cluster needs no recovery; an election can take a minute",
            );
        }
        // The term of shard 0 says nothing about other groups.
        let is_undivided = self.group_table().is_none_or(|table| table.groups.len() == 1);
        let length = |id: &u32| {
            let shards = &survivors[id];
            (
                shards.first().filter(|_| is_undivided).map(|anchor| anchor.last_term),
                shards.iter().map(|shard| shard.last).sum::<u64>(),
            )
        };
        let best = survivors.keys().copied().max_by_key(|id| (length(id), *id == self.id));
        let voter = match (best, topology.voter_of(self.id)) {
            (Some(best), Some(voter)) if best == self.id => voter,
            (Some(best), _) => return refuse(format!("node {best} has the newest metadata; run this there")),
            (None, _) => {
                return refuse("no node that answers has a complete voter; start one, or restore a backup");
            }
        };
        let ids = topology.members().map(|node| node.id);
        let lost_nodes: BTreeSet<u32> =
            ids.filter(|id| topology.voter_of(*id).is_some() && !self.is_up(*id)).collect();
        let (groups, lost_groups) = (layout.map.groups.len(), lost_stripe_groups(self, layout));
        let term =
            survivors.values().flatten().map(|shard| shard.term).max().unwrap_or(0) + u64::from(EPOCH_GAP);
        let replacements = layout.replacements.saturating_add(EPOCH_GAP);
        let recovery = Recovery { voter, term, replacements, lost_nodes, is_confirmed: false };
        debug_assert!(
            all.iter().all(|old| old.id == voter.id || !recovery.admits(old.id)),
            "a lost voter could form a second quorum"
        );
        recovery.apply(&mut Topology::clone(&topology))?;
        Ok(RecoveryPlan { recovery, groups, lost_groups, survivors: BTreeMap::new(), planned_for: None })
    }

    /// Recovers the cluster if the plan removes exactly `lost_nodes`, and waits for its owner. Not cancel-safe.
    #[env::boxed]
    pub async fn recover(self: Arc<Self>, lost_nodes: BTreeSet<u32>) -> Result<RecoveryPlan, NodeError> {
        let _only_one = self.recovery.deciding.lock().await;
        let plan = self.plan_recovery().await?;
        if plan.recovery.lost_nodes != lost_nodes {
            return refuse("other nodes are down than those that were named; nothing was changed");
        }
        if plan.planned_for.is_some() {
            separate::decide(&self, &plan).await?;
        } else {
            // With the newest documents of all survivors.
            self.save(|_| {}).await?;
            record_file::replace(&self.directory.path.join(FILE), &plan.recovery)
                .map_err(NodeError::failed)?;
            *self.recovery.decided.lock() = Some(plan.recovery.clone());
            tracing::warn!(?lost_nodes, "recovering the cluster from this node's voter alone");
            self.reopen_voter().await?;
        }
        let deadline = Instant::now() + START_TIMEOUT;
        while self.recovery.get().is_some()
            || separate::is_pending(&self.topology())
            || self.owner().is_none()
        {
            if Instant::now() > deadline {
                return Err(NodeError::failed(
                    "the recovery goes on, but has no owner yet; see this node's log",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.exchange_documents().await;
        Ok(plan)
    }

    /// Whether nothing may be freed yet, because the cluster was recovered or a metadata store was salvaged.
    pub fn has_unconfirmed_recovery(&self) -> bool {
        let last = self.snapshot.read().record::<Recovery>(DOCUMENT);
        self.recovery.is_salvaged.load(Ordering::Relaxed)
            || !last.is_ok_and(|last| last.is_none_or(|last| last.is_confirmed))
    }

    /// Lets the recovered cluster free space again.
    #[env::boxed]
    pub async fn confirm_recovery(&self) -> Result<(), NodeError> {
        if self.recovery.is_salvaged.load(Ordering::Relaxed) {
            crate::lost_records::confirm_salvage(&self.settings.data_dir).map_err(NodeError::failed)?;
            self.recovery.is_salvaged.store(false, Ordering::Relaxed);
            if !self.has_unconfirmed_recovery() {
                return Ok(());
            }
        }
        let confirm = |recovery: &mut Recovery| {
            recovery.is_confirmed = true;
            Ok(())
        };
        self.update(DOCUMENT, confirm).await
    }
}

fn lost_stripe_groups(node: &ClusterNode, layout: &Layout) -> usize {
    let is_gone = |cell: &&placement::Cell| {
        cell.state != placement::CellState::Serving || !node.is_up(node_of_drive(cell.drive))
    };
    layout
        .map
        .groups
        .iter()
        .filter(|group| group.cells.iter().filter(is_gone).count() > layout.map.scheme.parity())
        .count()
}

/// The replicas of each node that answers. Refuses while any node reaches one that this node does not.
async fn survey(node: &ClusterNode) -> Result<BTreeMap<u32, witness::Replicas>, NodeError> {
    if node.recovery.get().is_some() {
        return refuse("a recovery is in progress on this node; see its log");
    }
    let members: Vec<u32> = node.topology().members().map(|member| member.id).collect();
    let silences = members.iter().filter(|id| !node.is_up(**id)).map(|id| node.silence_of(*id));
    let shortest = silences.min().unwrap_or(SILENCE_MIN);
    sleep(SILENCE_MIN.saturating_sub(shortest)).await;
    node.exchange_documents().await;
    let (up, mut survivors) = (node.reports(), BTreeMap::new());
    for &id in up.keys() {
        let testimony = witness::ask(node, id).await.or_else(|error| {
            refuse(format!("cannot ask node {id} ({error}); it must answer, or be stopped"))
        })?;
        if let Some(other) = testimony.up.iter().find(|other| !up.contains_key(other)) {
            return refuse(format!("node {other} still answers node {id}; repair the network instead"));
        }
        survivors.insert(id, testimony.replicas);
    }
    Ok(survivors)
}

/// The voters of all shards that are complete, by node. Refuses if the cluster keeps its owner.
async fn complete_voters(
    node: &ClusterNode,
    replicas: BTreeMap<u32, witness::Replicas>,
) -> Result<BTreeMap<u32, Vec<ShardProgress>>, NodeError> {
    let mut survivors = BTreeMap::new();
    for (id, replicas) in replicas {
        let shards: Vec<ShardProgress> = replicas.into_values().map(|(_, progress)| progress).collect();
        if !shards.is_empty() && shards.iter().all(|shard| shard.is_voter) {
            survivors.insert(id, shards);
        }
    }
    // An owner without a majority resigns within this time.
    let deadline = Instant::now() + SILENCE_MIN;
    while let Some(owner) = node.owner() {
        if Instant::now() > deadline || survivors.len() >= node.voter_addresses().len() {
            return refuse(format!("node {owner} is the owner, so the cluster needs no recovery"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(survivors)
}

/// Whether `voter` has not been shut out of `shard` by a recovery, or dropped from its group.
pub(super) fn admits(node: &ClusterNode, shard: ShardId, voter: u64) -> bool {
    if let Some(layout) = node.topology().groups.as_ref().filter(|_| node.recovery.get().is_none()) {
        return layout.voters_of(shard).iter().any(|listed| listed.id == voter);
    }
    let last = node.recovery.get().or_else(|| node.snapshot.read().record(DOCUMENT).ok().flatten());
    last.is_none_or(|last| last.admits(voter))
}

/// During a recovery: the generation of its single group, which is above all that the lost entries may have had.
pub(super) fn pending_generation(node: &ClusterNode) -> Option<u64> {
    node.recovery.get().filter(|_| node.supports(Feature::ShardGroups)).map(|recovery| recovery.term)
}

/// During a recovery with this voter: the term in which it is the only one.
pub(super) fn pending_term(node: &ClusterNode, voter: Voter) -> Option<u64> {
    node.recovery.get().filter(|it| it.voter.id == voter.id).map(|recovery| recovery.term)
}

/// Call before a tenure reads the control shard. The documents that heartbeats have spread may be newer than
/// the shard's, or older.
pub(super) async fn restore_documents(node: &ClusterNode, shard: &LeaderShard) -> Result<(), NodeError> {
    let Some(recovery) = node.recovery.get() else { return restore_lost_documents(node, shard).await };
    let stored = Snapshot::read(&shard.view(Locking::Nobody)?).map_err(NodeError::failed)?;
    let own = Snapshot::clone(&node.snapshot.read());
    let mut newest = stored.filter(|stored| stored.revision > own.revision).unwrap_or(own);
    if newest.record(DOCUMENT).map_err(NodeError::Failed)?.as_ref() != Some(&recovery) {
        let mut topology = topology_of(&newest).map_err(NodeError::Failed)?;
        // The survivor's log may end with a first division, which no node that answers has seen.
        topology.groups = None;
        recovery.apply(&mut topology)?;
        let epoch: u32 = newest.record(EPOCH_DOCUMENT).map_err(NodeError::Failed)?.unwrap_or(0);
        newest.revision += REVISION_GAP;
        for (name, content) in topology::pages::documents(&newest, topology.encode())? {
            newest.set(&name, content)?;
        }
        newest.set(EPOCH_DOCUMENT, snapshot::encode(&epoch.saturating_add(EPOCH_GAP)))?;
        newest.set(
            VERSION_DOCUMENT,
            snapshot::encode(&newest.cluster_version().max(Feature::Recovery.version())),
        )?;
        if let Some(layout) =
            topology.layout.as_ref().filter(|_| Feature::ShardGroups.is_in(newest.cluster_version()))
        {
            let undivided = GroupTable::undivided(layout.slots.shards());
            let table = undivided.regrouped(epoch.saturating_add(EPOCH_GAP), &[recovery.voter.id]);
            let table = GroupTable { generation: recovery.term, former_writers: SHARED_OWNERS_MAX, ..table };
            newest.set(GROUPS_DOCUMENT, snapshot::encode(&table))?;
        }
        super::key_rotation::add_anchor(&mut newest, &*node.settings.random)?;
        newest.set(DOCUMENT, snapshot::encode(&recovery))?;
    }
    node.save(|state| state.snapshot = newest.clone()).await?;
    let commands = newest.restore_commands();
    node.install(newest);
    for command in commands {
        shard.submit(command.encode(), false).await?;
    }
    Ok(())
}

/// After an accepted loss of log records, the control shard may be behind this node's documents. It would then refuse
/// every change of them, such as the next owner's epoch.
async fn restore_lost_documents(node: &ClusterNode, shard: &LeaderShard) -> Result<(), NodeError> {
    if !crate::lost_records::is_accepted(&node.settings.data_dir) || !node.supports(Feature::Recovery) {
        return Ok(());
    }
    let own = node.snapshot.read().clone();
    restore_if_behind(shard, &own).await
}

/// Writes the documents of `own` into the control shard, if they are newer than the shard's.
async fn restore_if_behind(shard: &LeaderShard, own: &Snapshot) -> Result<(), NodeError> {
    let stored = Snapshot::read(&shard.view(Locking::Nobody)?).map_err(NodeError::failed)?;
    if stored.is_none_or(|stored| stored.revision < own.revision) {
        for command in own.restore_commands() {
            shard.submit(command.encode(), false).await?;
        }
    }
    Ok(())
}

fn failed(why: &dyn std::fmt::Debug) -> NodeError {
    NodeError::Failed(format!("cannot recover a shard: {why:?}"))
}

/// The commands that skip the ids of the block that begins at `slot`.
fn skip_commands(node: &ClusterNode, slot: Slot, floor: u64) -> Result<Vec<bytes::Bytes>, NodeError> {
    let mut actions = vec![Action::SkipIds { slot, floor }];
    if slot.0 == 0 && node.supports(Feature::SkippedProjects) {
        actions.push(Action::Quota(QuotaAction::SkipProjects));
    }
    let encode = |action| {
        Command::new(node.clock().now(), Cred::root(), FsId(0), action).encode().map_err(|why| failed(&why))
    };
    actions.into_iter().map(encode).collect()
}

fn check_skipped(reply: &[u8]) -> Result<(), NodeError> {
    namespace::reply_of(reply).map_err(|why| failed(&why))?.map(drop).map_err(|why| failed(&why))
}

/// Makes the shards agree on each filesystem. `ask` runs [`reconcile::survey`] in one shard.
async fn reconcile_shards<F: Future<Output = Result<BTreeMap<FsId, Findings>, NodeError>>>(
    node: &ClusterNode,
    shards: &Shards,
    slots: &SlotTable,
    ask: impl Fn(ShardId, Slot, Vec<FsId>) -> F,
) -> Result<(), NodeError> {
    if !node.supports(Feature::SnapshotReconciliation) {
        return Ok(());
    }
    if !shards.settled().await {
        tracing::warn!("transactions are still pending; an intact snapshot may be marked as damaged");
    }
    let (runs, mut all) = (Vec::from_iter(slots.runs()), BTreeMap::<FsId, Findings>::new());
    for (first, _, shard) in runs {
        let filesystems: Vec<FsId> = all.keys().copied().collect();
        for (fs, findings) in ask(shard, first, filesystems).await? {
            all.entry(fs).or_insert_with(|| findings.clone()).merge(findings);
        }
    }
    for (fs, findings) in all {
        let action = Action::Snapshot(SnapshotAction::Reconcile { findings });
        let command = Command::new(node.clock().now(), Cred::root(), fs, action)
            .encode()
            .map_err(|why| failed(&why))?;
        loop {
            let reply = shards.submit(Slot(0), command.clone(), Course::Across).await?;
            match namespace::reply_of(&reply).map_err(|why| failed(&why))? {
                Ok(Reply::Drained { more: true }) => {}
                Ok(_) => break,
                // One damaged filesystem must not keep the others from being served.
                Err(failure) => {
                    tracing::error!(fs = fs.0, ?failure, "cannot reconcile a filesystem; run `plexus fsck`");
                    break;
                }
            }
        }
    }
    shards.settled().await;
    Ok(())
}

fn handle_of(set: &Shards, id: ShardId) -> Result<&ShardHandle, NodeError> {
    let found = set.members().find(|(member, _)| *member == id);
    found.map(|(_, shard)| shard).ok_or_else(|| failed(&"this node does not lead it"))
}

/// Skips the ids that lost log entries may have given out, and reconciles the shards. This node must own all of them.
pub(super) async fn skip_ids_and_reconcile(
    node: &ClusterNode,
    set: &Shards,
    slots: &SlotTable,
) -> Result<(), NodeError> {
    let (mut shards, mut floor) = (Vec::new(), 0_u64);
    for (first, _, id) in slots.runs() {
        let shard = handle_of(set, id)?.clone();
        let least = namespace::id_floor::plan(&shard.local_view()?, first).map_err(|why| failed(&why))?;
        floor = floor.max(least);
        shards.push((first, shard));
    }
    // With a lost counter, a new filesystem could get the number of an existing one, and replace its root.
    if node.recovery.is_salvaged.load(Ordering::Relaxed)
        && let Some((slot, first)) = shards.first().cloned()
    {
        let mut highest = 0_u32;
        for (slot, shard) in &shards {
            let found = namespace::id_floor::highest_filesystem(&shard.local_view()?, *slot);
            highest = highest.max(found.map_err(|why| failed(&why))?);
        }
        let skips = namespace::id_floor::skips_to_reach(&first.local_view()?, highest);
        shards.extend((0..skips.map_err(|why| failed(&why))?).map(|_| (slot, first.clone())));
    }
    if node.supports(Feature::Recovery) {
        for (slot, shard) in shards {
            for command in skip_commands(node, slot, floor)? {
                check_skipped(&shard.submit(command, false).await?)?;
            }
        }
    }
    let ask = |id: ShardId, first: Slot, filesystems: Vec<FsId>| async move {
        let view = handle_of(set, id)?.local_view()?;
        let found = node.blocking(move || reconcile::survey(&view, first, filesystems)).await;
        found.map_err(NodeError::failed)?.map_err(|why| failed(&why))
    };
    reconcile_shards(node, set, slots, ask).await
}

/// Call when a tenure has resolved all transactions, before it gives out any id.
pub(super) async fn finish(node: &ClusterNode, set: &Shards, slots: &SlotTable) -> Result<(), NodeError> {
    if node.recovery.get().is_none() {
        return Ok(());
    }
    skip_ids_and_reconcile(node, set, slots).await?;
    let path = node.directory.path.join(FILE);
    if path.exists() {
        std::fs::remove_file(&path).map_err(NodeError::failed)?;
    }
    env::durable::sync_parent(&path).map_err(NodeError::failed)?;
    *node.recovery.decided.lock() = None;
    tracing::warn!("the cluster is recovered; it frees nothing until `plexus cluster recover --confirm`");
    Ok(())
}
