//! Makes the stored chunks match the cluster map.
//!
//! The task [`run`] does one thing at a time, in this order: `refill` rebuilds lost chunks, `rebalance` moves
//! cells to new drives and off draining ones, and `reencode` rewrites stripes after a change of the
//! protection. They never overlap, so it is safe to delete stray copies. The only stored state is the cluster
//! map and the record of `losses`, so a crash only costs repeated work.
//!
//! Each owner finds the stripes of its slots that need work (`shares`). This task orders and records it.
//! The nodes that receive the chunks read and write them ([`Dispatcher`]). In a
//! cluster, [`inventory`] also checks the chunks of each restarted node.

#![forbid(unsafe_code)]

mod census;
pub mod integrity;
pub mod inventory;
mod keeper;
mod losses;
mod progress;
mod rebalance;
mod reencode;
mod refill;
mod returns;
mod shares;
mod siblings;
mod stripes;
mod targets;
mod watchdog;
mod widen;

pub use census::{Census, census, is_readable_beyond_parity};
pub use keeper::{MapEdit, MapKeeper, bytes_needed};
pub use losses::LOST_MAX;
pub use node::lost_stripes::{LostEdit, LostStripes};
pub use progress::{Progress, Status, Work, WorkKind};
pub use shares::answer;
pub use siblings::join_stores;

use control::topology::drive_number;
use data::{Dispatcher, Strays};
use frontend::Frontend;
use parking_lot::Mutex;
use placement::{ClusterMap, DriveState, Rebalance};
use returns::Returns;
use std::error::Error;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use stripes::{StripeWalk, cells_of};
use telemetry::alerts::{Held, Severity};
use tokio::sync::Notify;
use types::{DriveId, Feature};

/// The pause after a step that failed; it doubles up to the second.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How often a condition is checked that no change of the map announces.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a step failed. It is logged and shown in the status, and the step is repeated.
pub type Failure = Box<dyn Error + Send + Sync>;

/// The options that the task obeys.
#[derive(Clone, Copy)]
pub struct Settings {
    /// The limit on bytes per second; `None` for no limit.
    pub rate: Option<NonZeroU64>,
    /// How long a drive or node may be out before it is taken out of service.
    pub replace_after: Duration,
}

/// The outcome of a step.
enum Next {
    Again,
    /// Nothing can be done until the reason goes away.
    Wait(WorkKind, String),
    Idle,
}

struct Worker {
    keeper: Arc<dyn MapKeeper>,
    files: Arc<Frontend>,
    progress: Arc<Progress>,
    dispatcher: Dispatcher,
    /// An earlier run or owner was re-encoding.
    has_resumed: bool,
    /// Notified when stripes leave the record of lost ones.
    losses_resolved: Notify,
    /// The epoch of a map whose former tables had no stripes but these lost ones.
    reencoded: Mutex<Option<(u64, LostStripes)>>,
    /// Raised while the rebuild waits for space.
    space_alert: Mutex<Held>,
}

/// Works whenever there is something to do. It never ends, and may be dropped at any moment.
#[env::boxed]
pub async fn run(
    keeper: Arc<dyn MapKeeper>,
    files: Arc<Frontend>,
    progress: Arc<Progress>,
    settings: Settings,
) {
    let has_resumed = !keeper.store().map().former_tables().is_empty();
    let dispatcher = Dispatcher::new(keeper.store().clone(), keeper.workers(), settings.rate);
    progress.dispatcher.get_or_init(|| dispatcher.clone());
    let worker = Worker {
        keeper,
        files,
        progress,
        dispatcher,
        has_resumed,
        losses_resolved: Notify::new(),
        reencoded: Mutex::default(),
        space_alert: Mutex::default(),
    };
    tokio::join!(
        worker.work(),
        worker.take_censuses(),
        worker.review_losses(),
        worker.audit_after_returns(),
        worker.watch(settings.replace_after)
    );
}

impl Worker {
    async fn work(&self) {
        let (store, mut backoff, mut planned) = (self.keeper.store(), PAUSE, None);
        let mut returns = Returns::new(&store.map());
        let mut widening = widen::Schedule::default();
        loop {
            let map = store.map();
            let pause = match self.step(&map, &mut planned, &mut returns).await {
                Err(error) if store.epoch() == map.epoch => {
                    tracing::warn!(%error, "cannot move or rebuild all data now; will retry");
                    self.progress.failed.fetch_add(1, Ordering::Relaxed);
                    self.progress.stall(None, error.to_string());
                    let doubled = (backoff * 2).min(PAUSE_MAX);
                    std::mem::replace(&mut backoff, doubled)
                }
                Ok(Next::Again) | Err(_) => {
                    backoff = PAUSE;
                    continue;
                }
                Ok(Next::Wait(kind, why)) => {
                    self.progress.stall(Some(kind), why);
                    POLL_INTERVAL
                }
                Ok(Next::Idle) => {
                    self.progress.finish(map.epoch);
                    backoff = PAUSE;
                    let pause = self.widen_if_due(&map, &mut widening).await;
                    if self.progress.has_copies.load(Ordering::Relaxed) { PAUSE_MAX } else { pause }
                }
            };
            tokio::select! {
                biased;
                _ = tokio::time::timeout(pause, self.keeper.changed()) => {}
                // Their strays were kept.
                () = self.losses_resolved.notified() => self.progress.has_copies.store(true, Ordering::Relaxed),
            }
        }
    }

    /// `planned` is the last plan, with the epoch of its map.
    async fn step(
        &self,
        map: &ClusterMap,
        planned: &mut Option<(u64, Option<Rebalance>)>,
        returns: &mut Returns,
    ) -> Result<Next, Failure> {
        self.note_returns(map, returns).await;
        let refilled = self.refill(map, returns.is_unplanned).await?;
        returns.is_unplanned &= matches!(refilled, Some(Next::Again));
        if let Some(next) = refilled {
            return Ok(next);
        }
        if !self.files.supports(Feature::LayoutChanges) {
            self.progress.has_copies.store(false, Ordering::Relaxed);
            return Ok(Next::Idle);
        }
        let store = self.keeper.store();
        store.outlive_former_maps().await;
        store.await_siblings().await?;
        let pending = self.keeper.settle(map, &self.files, &self.progress).await?;
        if store.epoch() == map.epoch
            && self.obstacle(map).is_none()
            && map.is_complete(|_| true)
            && let Err(error) = self.sweep_returns(returns).await
        {
            tracing::warn!(%error, "a returned drive keeps some of its former chunks for now");
        }
        if store.epoch() != map.epoch {
            return Ok(Next::Again);
        }
        // Whether the other zones can take more depends on the stored bytes, and not only on the map.
        let awaits_zones = map.can_spread_over_zones(map.scheme) && !map.crowded_zones().is_empty();
        if planned
            .as_ref()
            .is_none_or(|(epoch, plan)| *epoch != map.epoch || (awaits_zones && plan.is_none()))
        {
            let stored = if awaits_zones { bytes_needed(&self.files, map, map.scheme).await? } else { 0 };
            let (copy, has_pages) = (map.clone(), self.files.supports(Feature::TopologyPages));
            let planning = self.files.workers().blocking(move || copy.plan_rebalance_for(stored, has_pages));
            *planned = Some((map.epoch, planning.await?));
        }
        let plan = planned.as_ref().and_then(|(_, plan)| plan.as_ref());
        if plan.is_some() || self.awaits_reencoding(map) {
            if let Some(why) = self.obstacle(map) {
                return Ok(Next::Wait(
                    if plan.is_some() { WorkKind::Rebalance } else { WorkKind::Reencode },
                    why,
                ));
            }
            self.progress.begin_copying().await;
            if let Some(plan) = plan {
                match self.rebalance(map, plan).await {
                    // Re-encoding may free the space that it lacks.
                    Err(_) if self.awaits_reencoding(map) && store.epoch() == map.epoch => {}
                    Err(error) if error.to_string().ends_with(data::MOVE_ENDED) => {
                        let why = "a shard group has a new owner, so the move starts again";
                        return Ok(Next::Wait(WorkKind::Rebalance, why.to_owned()));
                    }
                    Err(error) => {
                        // Copies for an earlier plan may be in the way.
                        if matches!(error.downcast_ref(), Some(data::DataError::NoSpace)) {
                            self.delete_strays(map).await;
                        }
                        return Err(error);
                    }
                    Ok(()) => return Ok(Next::Again),
                }
            }
            return self.reencode(map).await;
        }
        if self.progress.has_copies.load(Ordering::Relaxed)
            && returns.is_swept()
            && (map.tables.is_empty() || self.delete_strays(map).await)
        {
            self.progress.has_copies.store(false, Ordering::Relaxed);
        }
        let draining = map.drives.iter().find(|drive| drive.state == DriveState::Draining);
        Ok(match (pending, draining) {
            (Some(why), _) => Next::Wait(WorkKind::Reencode, why),
            (_, Some(drive)) => {
                let number = drive_number(drive.id);
                Next::Wait(
                    WorkKind::Remove,
                    format!("other drives have yet to take over from drive {number}"),
                )
            }
            _ => Next::Idle,
        })
    }

    /// Raises the alert for a rebuild that waits for space, or clears it if there is no `reason`.
    fn set_space_alert(&self, reason: Option<&str>) {
        let mut next = Held::default();
        if let Some(reason) = reason {
            let message = format!("the rebuild waits: {reason}");
            next.raise("rebuild_waiting", "storage".to_owned(), Severity::Warning, message);
        }
        self.space_alert.lock().replace(next);
    }

    /// Why no data may move now. Planned moves wait until all drives are there and known to be complete.
    fn obstacle(&self, map: &ClusterMap) -> Option<String> {
        let serving = self.keeper.serving();
        match in_service(map).find(|drive| !serving.contains(drive)) {
            Some(drive) => Some(does_not_answer(drive)),
            None => {
                (!self.keeper.is_checked()).then(|| "a restarted node's chunks are being checked".to_owned())
            }
        }
    }

    async fn delete_strays_of(&self, drive: DriveId, which: Strays) -> Result<(), data::DataError> {
        let files = self.files.clone();
        let is_dead = move |key: drive::ChunkKey| {
            let files = files.clone();
            async move { files.live_group(key.chunk.stripe).await.is_ok_and(|live| live != Some(key.group)) }
        };
        self.keeper.store().delete_strays(drive, which, is_dead).await
    }

    /// Deletes what interrupted moves have left on any drive. Returns whether all drives answered.
    async fn delete_strays(&self, map: &ClusterMap) -> bool {
        let mut is_complete = true;
        for drive in in_service(map).collect::<Vec<_>>() {
            is_complete &= self.delete_strays_of(drive, Strays::Surplus).await.is_ok();
        }
        is_complete
    }
}

fn in_service(map: &ClusterMap) -> impl Iterator<Item = DriveId> {
    map.drives.iter().filter(|drive| drive.state.is_in_service()).map(|drive| drive.id)
}

fn does_not_answer(drive: DriveId) -> String {
    format!("drive {} does not answer", drive_number(drive))
}
