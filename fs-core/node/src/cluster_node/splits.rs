//! Takes the [steps of a split](metadata::split) that the topology asks for. Each follows from the topology and from the
//! shard's stored phase, so a new leader needs nothing of its predecessor.

use super::shard_service::{self, Answer, Connection, Question};
use super::{ClusterNode, NodeError};
use control::snapshot::CONTROL_SHARD;
use control::topology::groups::{Purpose, Split};
use env::SpawnIn;
use metadata::split::{Cursor, Phase, Pull, Rest, State, Step};
use metadata::{LeaderShard, Locking, Member, MetadataError, ReplicaSet, Tenure};
use placement::SlotTable;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use types::{ShardId, Slot};

const PULL_PAUSE: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn state_of(shard: &LeaderShard) -> Result<Option<State>, MetadataError> {
    State::read(shard.view(Locking::Nobody)?.stored())
}

/// Whether the shard has a part in a split that is not over.
pub(super) fn is_splitting(shard: &LeaderShard) -> bool {
    !state_of(shard).is_ok_and(|state| state.is_none_or(|state| state.phase == Phase::Whole))
}

/// Gives each of a new tenure's `shards` exactly its slots: a parent is cut, and a child pulls what it lacks.
pub(super) async fn take_slots(
    node: &ClusterNode,
    tenure: &Tenure,
    shards: &[ShardId],
    slots: &SlotTable,
) -> Result<(), NodeError> {
    for &id in shards {
        let (shard, (first, last)) = tenure
            .member(id)
            .zip(slots.run_of(id))
            .ok_or_else(|| NodeError::failed("the groups do not fit the shards"))?;
        if id > CONTROL_SHARD {
            let parent = slots.shard(Slot(first.0.saturating_sub(1)));
            Child { node, shard: &shard, parent, first, last, attempt: None }.pull(|| ()).await?;
        }
        let original = slots.before_splits(CONTROL_SHARD).run_of(id).map(|run| run.1);
        if state_of(&shard)?.map(|state| state.last).or(original) > Some(last) {
            raise(node, &shard).await?;
            shard.split(Step::Cut(last)).await?;
        }
    }
    Ok(())
}

async fn raise(node: &ClusterNode, shard: &LeaderShard) -> Result<(), MetadataError> {
    let version = node.cluster_version();
    if shard.cluster_version() < version { shard.raise_cluster_version(version).await } else { Ok(()) }
}

struct Child<'a> {
    node: &'a ClusterNode,
    shard: &'a LeaderShard,
    parent: ShardId,
    first: Slot,
    last: Slot,
    attempt: Option<u64>,
}

impl Child<'_> {
    /// Pulls until the child is complete, or its tenure has ended. Calls `caught_up` whenever it has all for now.
    async fn pull(&self, caught_up: impl Fn()) -> Result<(), MetadataError> {
        raise(self.node, self.shard).await?;
        let mut connection = None;
        loop {
            let cursor = match state_of(self.shard)?.map(|state| state.phase) {
                None => Cursor::default(),
                Some(Phase::Receiving(cursor)) => cursor,
                Some(_) => return Ok(()),
            };
            let pull = Pull { at: self.first, attempt: self.attempt, cursor: cursor.clone() };
            match self.ask(&mut connection, pull).await {
                Ok(Answer::Page(Some(page))) => {
                    let rest = page.rest;
                    if page.next != cursor || rest == Rest::Complete {
                        self.shard.split(Step::Import(self.first, self.last, page)).await?;
                    }
                    if rest != Rest::CaughtUp {
                        continue;
                    }
                    caught_up();
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot read a shard that is being split; will retry"),
            }
            sleep(PULL_PAUSE).await;
        }
    }

    async fn ask(&self, kept: &mut Option<Connection>, pull: Pull) -> Result<Answer, NodeError> {
        let connection = match kept.take() {
            Some(connection) => connection,
            None => Connection::open(self.node, self.parent).await?,
        };
        let answer = connection.ask(Question::Pull(pull)).await?;
        *kept = Some(connection);
        Ok(answer)
    }
}

/// Fills the children that this node leads before they are groups, until the task is aborted.
pub(super) async fn fill_children(node: Arc<ClusterNode>) {
    let (mut sets, mut filling, mut tasks) =
        (node.replicas.subscribe(), BTreeMap::<u64, AbortHandle>::new(), JoinSet::<()>::new());
    loop {
        let (current, mut before) = (sets.borrow_and_update().clone(), std::mem::take(&mut filling));
        for set in current {
            if let Purpose::Child(split) = set.assignment.purpose {
                let task = before
                    .remove(&set.serial)
                    .unwrap_or_else(|| tasks.spawn_boxed(fill(node.clone(), set.replicas, split)));
                filling.insert(set.serial, task);
            }
        }
        before.values().for_each(AbortHandle::abort);
        while tasks.try_join_next().is_some() {}
        // The sender is a part of the node.
        let _ = sets.changed().await;
    }
}

async fn fill(node: Arc<ClusterNode>, replicas: ReplicaSet, split: Split) {
    while let Ok(tenure) = replicas.tenure(0).await {
        // The run is the parent's before the cut and the child's after it, and ends at the same slot.
        let run = node.topology().layout.as_ref().and_then(|it| it.slots.run_of(it.slots.shard(split.at)));
        let Some((shard, (_, last))) = tenure.member(split.child).zip(run) else { return };
        let caught_up = || {
            if tenure.current_voters().len() == split.voters.len() {
                node.group_reports.copied.lock().insert(split.attempt(), Instant::now());
            }
        };
        let child = Child {
            node: &node,
            shard: &shard,
            parent: split.parent,
            first: split.at,
            last,
            attempt: Some(split.attempt()),
        };
        if let Err(error) = child.pull(caught_up).await {
            tracing::info!(shard = split.child.0, %error, "the copy for a split is interrupted; the next leader goes on");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Starts the journals of a tenure's `shards`, and deletes what their splits have left. Never returns.
pub(super) async fn run_parents(node: Arc<ClusterNode>, tenure: Tenure, shards: Vec<ShardId>) {
    loop {
        env::ticks::tick(POLL_INTERVAL).await;
        for &id in &shards {
            let Some(shard) = tenure.member(id) else { continue };
            while let Some(step) = parent_step(&node, id, &shard).await {
                if let Err(error) = shard.split(step).await {
                    tracing::info!(shard = id.0, %error, "a step of a split has failed; will retry");
                    break;
                }
            }
        }
    }
}

async fn parent_step(node: &ClusterNode, id: ShardId, shard: &LeaderShard) -> Option<Step> {
    let (topology, state) = (node.topology(), state_of(shard).ok()?);
    let slots = &topology.layout.as_ref()?.slots;
    let wanted = topology.groups.as_ref()?.splits.iter().find(|split| split.parent == id);
    match state.map(|state| (state.phase, state.last)) {
        None | Some((Phase::Whole, _)) => {
            wanted.map(|split| Step::Begin { attempt: split.attempt(), at: split.at })
        }
        // If the child has its slots, the next tenure cuts. Otherwise a split that is not listed was given up.
        Some((Phase::Sending { attempt, at }, _)) => {
            (slots.shard(at) == id && wanted.map(Split::attempt) != Some(attempt)).then_some(Step::Purge)
        }
        Some((Phase::Cut, last)) => {
            let child = shard_service::ask(node, slots.shard(Slot(last.0.checked_add(1)?)), Question::State)
                .await
                .ok()?;
            let Answer::State(Some(child)) = child else { return None };
            (child.first > last && !matches!(child.phase, Phase::Receiving(_))).then_some(Step::Purge)
        }
        Some((Phase::Purging(_), _)) => Some(Step::Purge),
        Some((Phase::Receiving(_), _)) => None,
    }
}
