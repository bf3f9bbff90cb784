//! One tenure of this node as a group's owner: the shards, the drives of all nodes, and the repair of the topology.

mod outages;
mod storage;

use super::claims::Registrar;
use super::documents::{ControlStore, put_topology};
use super::outdated::history;
use super::owner_links::{Links, Phase, Service};
use super::tenure_start::{self, Started};
use super::wire::{DriveReport, NodeReport};
use super::{ClusterNode, NodeError, fitness, group_reports, groups, owner_count, recovery, witness};
use crate::drives::DriveManager;
use crate::shards::Shards;
use bytes::Bytes;
use control::documents::{DocumentError, Documents};
use control::snapshot;
use control::topology::outage::Absence;
use control::topology::repair::Observed;
use control::topology::{self, Layout, Topology, TopologyError};
use data::{ChunkPeer, StripeStore};
use drive::Writer;
use env::SpawnIn;
use fabric::Registration;
use frontend::Owners;
use futures_util::future::{BoxFuture, join, join_all};
use metadata::Tenure;
use placement::{ClusterMap, SlotTable};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::Storage;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::task::JoinSet;
use types::{DriveId, Feature};
use vfs::OwnerId;

/// For each node, the last run whose drives were found to have all their chunks.
const CHECKED_DOCUMENT: &str = "checked-runs";
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the pause of a planned move. Clients replay their unstable writes in any case.
const MOVE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// What follows a tenure that winds down of its own accord.
#[derive(Clone, Copy)]
enum Sequel {
    /// This voter gets the group.
    Move(u64),
    Regroup,
}

/// The storage under an owner's frontend. It belongs to the runtime that began it. Only the first owner can
/// observe and change the topology, or write documents.
pub struct Ownership {
    node: Arc<ClusterNode>,
    tenure: Tenure,
    /// `None` on all but the first owner.
    registrar: Option<Arc<Registrar>>,
    instance: u64,
    owners: Owners,
    links: Links,
    phase: watch::Sender<Phase>,
    _services: Vec<Registration>,
    _tasks: JoinSet<()>,
    sequel: OnceLock<Sequel>,
    replace_after: Duration,
    /// On the clock that stops while the process is paused.
    begun: tokio::time::Instant,
    shards: Shards,
    slots: SlotTable,
    storage: Arc<Storage>,
    drives: Option<Arc<DriveManager>>,
    /// Held through every change of the topology.
    changing: AsyncMutex<()>,
}

impl Ownership {
    /// Starts a tenure, or fails after it has made way for another. A node that is silent for
    /// `replace_after` is replaced.
    #[env::boxed]
    pub async fn begin(
        node: Arc<ClusterNode>,
        tenure: Tenure,
        replace_after: Duration,
    ) -> Result<Self, NodeError> {
        let slots = layout_of(&node.topology())?.slots.clone();
        let Started { registrar, owners, links, shards, mut tasks } =
            tenure_start::start(&node, &tenure, &slots).await?;
        let writer = Writer { id: tenure.group() as u64 + 1, epoch: links.epoch().into() };
        let storage = Arc::new(Storage::open(node.clone(), tenure.clone(), writer)?);
        if !owners.is_first() {
            tasks.spawn_boxed(storage.clone().follow_map());
        }
        let phase = watch::Sender::new(Phase::Serving);
        let service = Service {
            links: links.clone(),
            owners: owners.clone(),
            registrar: registrar.clone(),
            phase: phase.clone(),
        };
        let ownership = Ownership {
            _services: if owners.is_alone() { Vec::new() } else { service.register(&shards) },
            _tasks: tasks,
            sequel: OnceLock::new(),
            changing: AsyncMutex::default(),
            begun: env::awake::now(),
            instance: node.settings.random.next(),
            drives: node.drive_manager().ok(),
            node,
            tenure,
            registrar,
            owners,
            links,
            phase,
            replace_after,
            shards,
            slots,
            storage,
        };
        if ownership.owners.is_alone() && super::local::drive_replicas::lacks_mirror_half(&ownership.node) {
            // The other half must be recorded as stale before anything is acknowledged without it.
            ownership.change(|_, _| Ok(())).await?;
            ownership.node.save(|_| {}).await?;
        }
        recovery::separate::finish(&ownership).await?;
        Ok(ownership)
    }

    /// This owner among those of all groups.
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// The tenure of this group's shards.
    pub fn tenure(&self) -> &Tenure {
        &self.tenure
    }

    /// The number of this tenure among those of all groups.
    pub fn epoch(&self) -> u32 {
        self.links.epoch()
    }

    /// The generation of the group table that this group belongs to.
    pub fn generation(&self) -> u64 {
        self.tenure.generation()
    }

    /// A random number that tells this tenure from all others, for clients.
    pub fn instance(&self) -> u64 {
        self.instance
    }

    /// The identity of everything that writes to drives in this tenure.
    pub fn writer(&self) -> Writer {
        self.storage.writer
    }

    /// The number of shards that this owner has.
    pub fn shard_count(&self) -> usize {
        self.shards.members().filter(|(shard, _)| self.tenure.member(*shard).is_some()).count()
    }

    /// Returns a check whether the daemon with a given run may be alive. A node that has answered in this tenure may be
    /// silent for longer than the one whose silence has caused it.
    pub fn liveness(&self) -> impl Fn(u64) -> bool + Send + Sync + use<> {
        let (node, begun) = (self.node.clone(), self.begun);
        move |run| super::peers::may_run(&node, run, begun)
    }

    fn control(&self) -> Result<&Arc<ControlStore>, DocumentError> {
        let not_first = || DocumentError::Unavailable("this node is not the first owner".to_owned());
        self.registrar.as_ref().map(|registrar| &registrar.control).ok_or_else(not_first)
    }

    /// The node.
    pub fn node(&self) -> &Arc<ClusterNode> {
        &self.node
    }

    /// On a standalone node: the keeper of the cluster map and the drives, in the place of the topology.
    pub fn standalone_drives(&self) -> Option<&Arc<DriveManager>> {
        self.drives.as_ref()
    }

    /// The metadata shards.
    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    /// The assignment of slots to shards.
    pub fn slots(&self) -> &SlotTable {
        &self.slots
    }

    /// The stripe store over the drives of all nodes.
    pub fn store(&self) -> &StripeStore {
        &self.storage.store
    }

    /// A peer for every drive, also those that are not in service.
    pub fn peers(&self) -> BTreeMap<DriveId, Arc<dyn ChunkPeer>> {
        self.storage.peers.lock().clone()
    }

    /// Waits for the next change of the cluster map.
    pub async fn map_changed(&self) {
        self.storage.map_changed.notified().await;
    }

    /// Replaces a document that only owners write. It fails once the tenure has ended.
    #[env::boxed]
    pub async fn write_document(&self, name: &str, content: Bytes) -> Result<(), DocumentError> {
        loop {
            match self.control()?.put(name, groups::version_of(&self.node, name), content.clone()).await {
                Err(DocumentError::Conflict) => {}
                done => return done,
            }
        }
    }

    /// The nodes whose drives have not been checked since they started, each with its run.
    pub fn unchecked_runs(&self, reports: &BTreeMap<u32, Arc<NodeReport>>) -> BTreeMap<u32, u64> {
        let checked = self.checked_runs();
        let runs = reports.iter().map(|(node, report)| (*node, report.run));
        runs.filter(|(node, run)| checked.get(node) != Some(run)).collect()
    }

    /// Records that the drives of these nodes had all their chunks in these runs. One task calls this.
    #[env::boxed]
    pub async fn record_checked_runs(&self, runs: &BTreeMap<u32, u64>) -> Result<(), DocumentError> {
        let mut checked = self.checked_runs();
        checked.extend(runs);
        self.write_document(CHECKED_DOCUMENT, snapshot::encode(&checked)).await
    }

    fn checked_runs(&self) -> BTreeMap<u32, u64> {
        let document = self.node.get(CHECKED_DOCUMENT);
        document.and_then(|document| snapshot::decode(&document.content).ok()).unwrap_or_default()
    }

    /// The state of nodes, drives and voters according to `reports`.
    pub fn observe(&self, reports: &BTreeMap<u32, Arc<NodeReport>>) -> Observed {
        let drives = || reports.values().flat_map(|report| &report.drives);
        let (maintenance, tenure) =
            (self.maintenance(), env::awake::now().saturating_duration_since(self.begun));
        let is_overdue = |id: &u32| {
            let (silence, is_in_maintenance) = (self.node.silence_of(*id), maintenance.0.contains_key(id));
            !reports.contains_key(id)
                && Absence { silence, tenure, is_in_maintenance }.is_overdue(self.replace_after)
        };
        let used = |drive: &DriveReport| {
            drive.stat.as_ref().ok().map(|it| (drive.id, it.total.saturating_sub(it.free)))
        };
        let is_up = |voter: &u64| reports.contains_key(&topology::node_of_voter(*voter));
        // Otherwise a voter may have failed in only one of its groups.
        let has_shared_voters = self.node.topology().groups.is_none();
        Observed {
            up: reports.keys().copied().collect(),
            unchecked: self.unchecked_runs(reports).into_keys().collect(),
            overdue: self.node.topology().members().map(|node| node.id).filter(is_overdue).collect(),
            serving: drives().filter(|drive| drive.serves()).map(|drive| drive.id).collect(),
            sizes: drives().filter(|drive| drive.serves()).map(|drive| (drive.id, drive.size)).collect(),
            is_all_readable: false,
            groups: group_reports::observe(&self.node, reports),
            intact_replicas: super::local::drive_replicas::survey(&self.node),
            used: drives().filter_map(used).collect(),
            voter_drives: drives().filter(|drive| drive.can_vote).map(|drive| drive.id).collect(),
            failed_voters: reports
                .values()
                .filter_map(|report| report.failed_voter.filter(|_| has_shared_voters))
                .collect(),
            current_voters: self.tenure.current_voters().into_iter().filter(is_up).collect(),
        }
    }

    /// Changes the topology and repairs it. The change is durable before any stripe store adopts it. The other owners
    /// may not have adopted it yet when this returns.
    pub async fn change(
        &self,
        change: impl Fn(&mut Topology, &Observed) -> Result<(), TopologyError>,
    ) -> Result<(), NodeError> {
        let _one = self.changing.lock().await;
        loop {
            let (version, old) = self.node.versioned_topology();
            let (mut new, observed) = (Topology::clone(&old), self.observe(&self.node.reports()));
            change(&mut new, &observed)?;
            new.repair(&observed);
            if Feature::LayoutChanges.is_in(self.shards.cluster_version()) {
                new.resize_for(&observed, owner_count::voters_for_owners(&self.node));
            }
            if new == *old {
                // An earlier change may have been cancelled after it was committed.
                return self.storage.adopt(&layout_of(&new)?.map);
            }
            let counters =
                |it: &Topology| it.layout.as_ref().map_or((0, 0), |it| (it.map.epoch, it.replacements));
            debug_assert!(counters(&new).0 >= counters(&old).0, "the map's epoch must not fall");
            debug_assert!(counters(&new).1 >= counters(&old).1, "voter ids would be used again");
            layout_of(&new)?.map.validate().map_err(TopologyError::from)?;
            match put_topology(&self.node, Some(self.control()?.as_ref()), version, &new).await {
                Err(DocumentError::Conflict) => continue,
                done => done?,
            }
            log_changes(&old, &new);
            self.storage.adopt(&layout_of(&new)?.map)?;
            self.node.exchange_documents().await;
            return Ok(());
        }
    }

    /// Changes the cluster map. If it stays in doubt whether the change is durable, this ends the tenure and never
    /// returns, so that the caller does not go on under a map that may be outdated.
    pub async fn edit_map(&self, edit: impl Fn(&mut ClusterMap)) -> Result<(), NodeError> {
        let edited = self.change(|topology, _| {
            topology.layout.iter_mut().for_each(|layout| edit(&mut layout.map));
            Ok(())
        });
        match edited.await {
            Err(NodeError::Document(DocumentError::Unavailable(_))) => {
                self.tenure.end();
                std::future::pending().await
            }
            decided => decided,
        }
    }

    /// Does this owner's work beside the frontend. Returns when the tenure is to [wind down](Self::wind_down). If that
    /// is its own decision, it awaits `prepare` before.
    #[env::boxed]
    pub async fn run(&self, prepare: BoxFuture<'_, ()>) {
        let _announced = Announcement::new(self);
        if self.drives.is_some() {
            return std::future::pending().await;
        }
        let (node, tenure, mut phase) = (&*self.node, &self.tenure, self.phase.subscribe());
        let asked = async { drop(phase.wait_for(|phase| *phase != Phase::Serving).await) };
        let publishing = async {
            if let Some(registrar) = &self.registrar {
                history::publish_progress(node, &registrar.control).await;
            }
        };
        let upkeep = async { tokio::join!(self.repair(), self.follow_voters(), publishing) };
        let regrouping = || {
            self.registrar
                .as_ref()
                .and_then(|_| groups::possible_regrouping(node, &node.topology(), tenure, false))
        };
        let sequel = tokio::select! {
            biased;
            () = asked => return,
            _ = upkeep => return,
            _ = fitness::steadily(regrouping) => Sequel::Regroup,
            voter = fitness::until_misplaced(node, tenure) => Sequel::Move(voter),
        };
        self.sequel.get_or_init(|| sequel);
        prepare.await;
    }

    /// Call when the owner has stopped serving. Writes its dirty data by `flush`, and then makes the change for which
    /// [`Ownership::run`] has returned, if any. The caller limits the time, and ends the tenure afterwards.
    #[env::boxed]
    pub async fn wind_down(&self, flush: BoxFuture<'_, ()>) {
        let was_asked = self.phase.send_replace(Phase::WindingDown) != Phase::Serving;
        match (self.sequel.get().copied(), &self.registrar) {
            (Some(Sequel::Move(voter)), _) => {
                let _ = tokio::time::timeout(MOVE_FLUSH_TIMEOUT, flush).await;
                let (group, node) = (self.tenure.group(), topology::node_of_voter(voter));
                tracing::info!(group, node, "moving a shard group to a node that has fewer");
                self.node.tenures.moves.lock().insert(group, (self.epoch(), node));
                self.tenure.hand_over([voter].into());
                self.tenure.ended().await;
            }
            (Some(Sequel::Regroup), Some(registrar)) => {
                let others: Vec<_> =
                    self.owners.others().map(|other| self.links.clone().wind_down(other)).collect();
                join(flush, join_all(others)).await;
                let _same_voters = self.changing.lock().await;
                match registrar.regroup(&self.tenure, false).await {
                    Ok(true) => self.tenure.ended().await,
                    Ok(false) => {}
                    Err(error) => tracing::warn!(%error, "cannot regroup the shards; will retry"),
                }
            }
            _ => {
                flush.await;
                self.phase.send_replace(Phase::Flushed);
                // The other owners may still need these shards to write their own data.
                if was_asked {
                    tokio::select! {
                        biased;
                        () = self.tenure.ended() => {}
                        () = self.links.until_replaced(OwnerId::FIRST) => {}
                    }
                }
            }
        }
    }

    /// On the first owner: repairs the topology for ever.
    async fn repair(&self) {
        // The first repair waits for a whole period.
        let mut pause = tokio::time::sleep(REPAIR_INTERVAL);
        while self.owners.is_first() {
            pause.await;
            if let Err(error) = self.change(|_, _| Ok(())).await {
                tracing::warn!(%error, "cannot repair the cluster's topology; will retry");
            }
            pause = env::ticks::tick(REPAIR_INTERVAL);
        }
    }

    /// Moves the group to the topology's voters whenever those change. Never returns.
    async fn follow_voters(&self) {
        let mut topology = self.node.watch_topology();
        loop {
            let goal = |now: &Topology| {
                let own = now.groups.as_ref().and_then(|layout| layout.groups.get(self.tenure.group()));
                (groups::voters(now, self.tenure.group()), own.map(|group| group.change))
            };
            let wanted = goal(&topology.borrow_and_update());
            // Read second: voters that were chosen after a regrouping are not for a group from before it.
            if groups::generation(&self.node) != self.generation() {
                return std::future::pending().await;
            }
            let mut newer = topology.clone();
            let superseded = async { drop(newer.wait_for(|now| goal(now) != wanted).await) };
            let moved = tokio::select! {
                biased;
                () = superseded => continue,
                moved = self.move_to_voters(&wanted.0, wanted.1) => moved,
            };
            if let Err(error) = moved {
                tracing::warn!(%error, "the new metadata replicas are not complete; will retry");
                tokio::time::sleep(REPAIR_INTERVAL).await;
            } else {
                // The sender is a part of the node.
                let _ = topology.changed().await;
            }
        }
    }

    /// The first owner also lets the old voters go, once all groups have moved. A group with voters of its own
    /// reports their `change` instead.
    async fn move_to_voters(&self, wanted: &[u64], change: Option<u64>) -> Result<(), NodeError> {
        self.tenure.set_voters(wanted).await?;
        if let Some(change) = change {
            group_reports::note_voters(&self.node, self.epoch(), change, wanted);
            return Ok(());
        }
        if !self.owners.is_first() || layout_of(&self.node.topology())?.retiring.is_empty() {
            return Ok(());
        }
        loop {
            // If another group had dropped this voter, its replica of that group may still show earlier voters.
            let is_current = self.owners.is_alone() || witness::catches_up_with(&self.node, wanted).await;
            if is_current && self.tenure.has_voters(wanted) {
                break;
            }
            tokio::time::sleep(REPAIR_INTERVAL / 10).await;
        }
        let retire = |now: &mut Topology, _: &Observed| {
            if now.groups.is_none() && groups::voters(now, 0) == wanted {
                now.layout.iter_mut().for_each(|layout| layout.retiring.clear());
            }
            Ok(())
        };
        self.change(retire).await
    }
}

/// Shows an owner in its node's heartbeats, until it is dropped. The first owner then serves changes of documents.
struct Announcement {
    node: Arc<ClusterNode>,
    epoch: u32,
    _service: Option<Registration>,
}

impl Announcement {
    fn new(ownership: &Ownership) -> Announcement {
        let (node, epoch) = (ownership.node.clone(), ownership.epoch());
        let _service = ownership.control().ok().map(|control| control.serve());
        node.tenures.serving.lock().insert(epoch);
        if ownership.owners.is_first() {
            node.owner_epoch.store(epoch.into(), Ordering::Release);
        }
        Announcement { node, epoch, _service }
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        self.node.tenures.serving.lock().remove(&self.epoch);
        // The next tenure may have begun.
        let _ =
            self.node.owner_epoch.compare_exchange(self.epoch.into(), 0, Ordering::AcqRel, Ordering::Acquire);
    }
}

fn layout_of(topology: &Topology) -> Result<&Layout, NodeError> {
    topology.layout.as_ref().ok_or_else(|| NodeError::failed("the cluster has no layout"))
}

fn log_changes(old: &Topology, new: &Topology) {
    let (Some(before), Some(after)) = (&old.layout, &new.layout) else { return };
    let is_out = |id| after.map.drive(id).is_none_or(|drive| drive.state == placement::DriveState::Failed);
    for drive in before.map.drives.iter().filter(|drive| drive.state.is_in_service() && is_out(drive.id)) {
        tracing::warn!(
            drive = topology::drive_number(drive.id),
            "drive out of service; rebuilding its chunks"
        );
    }
    let mut known: BTreeSet<u64> = old.all_voters().map(|voter| voter.id).collect();
    for voter in new.all_voters().filter(|voter| known.insert(voter.id)) {
        tracing::warn!(
            drive = topology::drive_number(voter.drive),
            "moving a metadata replica to this drive"
        );
    }
}
