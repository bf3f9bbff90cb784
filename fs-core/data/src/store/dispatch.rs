//! Hands tasks to the nodes that receive their chunks, within each node's budget, and counts their work.

use super::StripeStore;
use super::moves::stored_bytes;
use super::tasks::{Outcome, Task};
use crate::{DataError, RepairReport, StripePlace};
use drive::Purpose;
use parking_lot::Mutex;
use placement::CellState;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};
use types::DriveId;

/// Tasks that one node runs at a time; clients need its drives too. One takes up to 40 MiB of memory.
const TASKS_PER_NODE: usize = 4;
/// A node that has fallen behind its rate may catch up by this much.
const BURST: Duration = Duration::from_millis(100);

/// The result of a task on another node; `None` if it is unknown or an error.
pub type WorkerFuture = Pin<Box<dyn Future<Output = Option<Outcome>> + Send>>;

/// The nodes of a cluster, as runners of tasks.
pub trait Workers: Send + Sync + 'static {
    /// This node.
    fn own(&self) -> u32;
    /// The node that has a drive.
    fn node_of(&self, drive: DriveId) -> u32;
    /// Runs a task on another node, under the cluster map of `epoch` or a later one.
    fn send(&self, node: u32, epoch: u64, task: Task) -> WorkerFuture;
}

/// The share of one node, in bytes of chunks with their headers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NodeWork {
    /// On its drives, when they last reported.
    pub stored: u64,
    /// Computed from other chunks by this node.
    pub rebuilt: u64,
    /// Copied between drives by this node.
    pub moved: u64,
    /// Written with another protection by this node.
    pub reencoded: u64,
}

/// Runs tasks on all nodes. Clones are the same dispatcher.
#[derive(Clone)]
pub struct Dispatcher(Arc<Shared>);

struct Shared {
    store: StripeStore,
    workers: Option<Arc<dyn Workers>>,
    rate: Option<NonZeroU64>,
    lanes: Mutex<BTreeMap<u32, Arc<Lane>>>,
}

/// One node's queue.
struct Lane {
    slots: Semaphore,
    /// When its budget allows the next task.
    next_start: Mutex<Instant>,
    work: Mutex<NodeWork>,
}

impl Dispatcher {
    /// Without `workers`, all tasks run here. `rate` is the bytes per second that each node may write.
    #[must_use]
    pub fn new(
        store: StripeStore,
        workers: Option<Arc<dyn Workers>>,
        rate: Option<NonZeroU64>,
    ) -> Dispatcher {
        Dispatcher(Arc::new(Shared { store, workers, rate, lanes: Mutex::default() }))
    }

    /// The planner's store.
    #[must_use]
    pub fn store(&self) -> &StripeStore {
        &self.0.store
    }

    /// The number of nodes with drives in service.
    #[must_use]
    pub fn nodes(&self) -> usize {
        let view = self.0.store.inner.view();
        view.drives.keys().map(|drive| self.node_of(*drive)).collect::<BTreeSet<_>>().len().max(1)
    }

    /// Each node that has drives or has worked; none on a single node.
    #[must_use]
    pub fn work(&self) -> BTreeMap<u32, NodeWork> {
        let Some(workers) = &self.0.workers else { return BTreeMap::new() };
        let mut all: BTreeMap<u32, NodeWork> =
            self.0.lanes.lock().iter().map(|(node, lane)| (*node, *lane.work.lock())).collect();
        let inner = &self.0.store.inner;
        let (view, space) = (inner.view(), inner.space.lock());
        for drive in view.drives.keys() {
            all.entry(workers.node_of(*drive)).or_default().stored += space.stored_on(*drive);
        }
        all
    }

    /// [`StripeStore::repair`], on the node of a cell that is being filled.
    ///
    /// # Errors
    /// As there.
    #[env::boxed]
    pub async fn repair(&self, place: &StripePlace) -> Result<RepairReport, DataError> {
        let cells = place.cells(&self.0.store.inner.view().map)?;
        let filling: Vec<u8> = (0u8..)
            .zip(&cells)
            .filter(|(_, cell)| cell.state == CellState::Filling)
            .map(|(at, _)| at)
            .collect();
        let chosen = filling.get(place.stripe.0 as usize % filling.len().max(1));
        let drive = chosen.map(|index| cells[usize::from(*index)].drive);
        // This node may reach a drive that the worker does not.
        let is_final = |outcome: &Outcome| match outcome {
            Outcome::Repaired(report) => !filling.iter().any(|index| report.away.contains(index)),
            _ => false,
        };
        match self.run(drive, Task::Repair(*place), is_final).await? {
            Outcome::Repaired(report) => Ok(report),
            other => Err(unexpected(&other)),
        }
    }

    /// [`StripeStore::reencode`], on one of the nodes that receive the new chunks.
    ///
    /// # Errors
    /// As there.
    #[env::boxed]
    pub async fn reencode(&self, purpose: Purpose, old: &StripePlace) -> Result<StripePlace, DataError> {
        let (group, drive) = {
            let map = &self.0.store.inner.view().map;
            let group = old.widening_group(&map.table()).unwrap_or(map.table().group_for(old.stripe));
            let cells = map.row(group, old.stripe).map_or(&[][..], |row| &row.cells);
            (group, cells.get(old.stripe.0 as usize % cells.len().max(1)).map(|cell| cell.drive))
        };
        let is_final = |outcome: &Outcome| matches!(outcome, Outcome::Reencoded(new) if new.group == group);
        match self.run(drive, Task::Reencode(*old, purpose), is_final).await? {
            Outcome::Reencoded(new) => Ok(new),
            other => Err(unexpected(&other)),
        }
    }

    /// Runs a task on the node of `drive`, and here unless that gives an outcome that `is_final`.
    pub(super) async fn run(
        &self,
        drive: Option<DriveId>,
        task: Task,
        is_final: impl Fn(&Outcome) -> bool,
    ) -> Result<Outcome, DataError> {
        let Shared { store, workers, .. } = &*self.0;
        let own = workers.as_ref().map_or(0, |workers| workers.own());
        let node = drive.map_or(own, |drive| self.node_of(drive));
        if let Some(workers) = workers.as_ref().filter(|_| node != own) {
            let send = async { workers.send(node, store.epoch(), task).await.ok_or(()) };
            if let Some(outcome) = self.in_lane(node, task, send).await.ok().filter(is_final) {
                return Ok(outcome);
            }
        }
        // Boxed, since thousands of these futures may wait for their lanes.
        self.in_lane(own, task, async { Box::pin(store.perform(task)).await }).await
    }

    async fn in_lane<E>(
        &self,
        node: u32,
        task: Task,
        running: impl Future<Output = Result<Outcome, E>>,
    ) -> Result<Outcome, E> {
        let new = || {
            // At least two, so that one slow task does not stop the node.
            let slots = Semaphore::new(env::share::budget(TASKS_PER_NODE).max(2));
            Arc::new(Lane { slots, next_start: Mutex::new(Instant::now()), work: Mutex::default() })
        };
        let lane = self.0.lanes.lock().entry(node).or_insert_with(new).clone();
        // The semaphore is never closed.
        let _slot = lane.slots.acquire().await;
        while let Some(next) = lane.debt_until() {
            sleep_until(next).await;
        }
        let outcome = running.await?;
        let written = lane.count(task, &outcome);
        if let Some(rate) = self.0.rate {
            lane.spend(Duration::from_secs_f64(written as f64 / rate.get() as f64));
        }
        Ok(outcome)
    }

    fn node_of(&self, drive: DriveId) -> u32 {
        self.0.workers.as_ref().map_or(0, |workers| workers.node_of(drive))
    }
}

impl Lane {
    /// Returns the bytes that the task has written.
    fn count(&self, task: Task, outcome: &Outcome) -> u64 {
        let work = &mut *self.work.lock();
        let (counter, bytes) = match (task, outcome) {
            (Task::Repair(place), Outcome::Repaired(report)) => {
                let chunk = place.stored_bytes() / place.scheme.width() as u64;
                (&mut work.rebuilt, chunk * report.repaired.len() as u64)
            }
            (Task::Copy { chunk, .. }, Outcome::Copied) => (&mut work.moved, stored_bytes(&chunk)),
            (_, Outcome::Reencoded(new)) => (&mut work.reencoded, new.stored_bytes()),
            _ => return 0,
        };
        *counter += bytes;
        bytes
    }

    fn debt_until(&self) -> Option<Instant> {
        Some(*self.next_start.lock()).filter(|next| *next > Instant::now())
    }

    /// Takes `time` of the budget.
    fn spend(&self, time: Duration) {
        let (mut next, now) = (self.next_start.lock(), Instant::now());
        *next = (*next).max(now.checked_sub(BURST).unwrap_or(now)) + time;
    }
}

fn unexpected(outcome: &Outcome) -> DataError {
    DataError::Invalid(format!("unexpected outcome {outcome:?}"))
}
