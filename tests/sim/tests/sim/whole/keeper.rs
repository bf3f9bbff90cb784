//! Runs the daemon's repair task on a simulated site.

use crate::whole::site::Core;
use data::{ChunkPeer, StripeStore, Workers};
use drive::ChunkStore;
use frontend::{Frontend, stripe_place};
use parking_lot::Mutex;
use placement::{CellState, ClusterMap};
use repair::{Failure, LostEdit, LostStripes, MapEdit, MapKeeper, Progress, Settings};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::{DriveId, StripeId};

/// Longer than any run, because the fault plan alone decides which drives are replaced.
const REPLACE_AFTER: Duration = Duration::from_secs(86_400);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

struct Keeper {
    /// The durable map, which outlives a run.
    map: Arc<Mutex<ClusterMap>>,
    store: StripeStore,
    peers: BTreeMap<DriveId, Arc<dyn ChunkPeer>>,
    chunks: BTreeMap<DriveId, Arc<ChunkStore>>,
}

#[env::boxed]
impl MapKeeper for Keeper {
    fn store(&self) -> &StripeStore {
        &self.store
    }

    /// Only the task itself changes the map during a run. Runs are short, so failed steps are repeated soon.
    async fn changed(&self) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    fn serving(&self) -> BTreeSet<DriveId> {
        self.chunks.iter().filter(|(_, chunks)| !chunks.stat().failed).map(|(id, _)| *id).collect()
    }

    fn is_checked(&self) -> bool {
        true
    }

    fn workers(&self) -> Option<Arc<dyn Workers>> {
        None
    }

    fn silent_nodes(&self, _: Duration) -> Vec<u32> {
        Vec::new()
    }

    async fn give_up(&self, drives: &[DriveId]) -> Result<(), Failure> {
        panic!("{drives:?} were given up before cluster.replace_after");
    }

    async fn edit(&self, edit: &MapEdit<'_>) -> Result<(), Failure> {
        let mut map = self.map.lock();
        edit(&mut map);
        if map.epoch != self.store.epoch() {
            self.store.update(map.clone(), self.peers.clone()).unwrap();
        }
        Ok(())
    }

    fn lost_stripes(&self) -> LostStripes {
        LostStripes::new()
    }

    async fn edit_lost(&self, _: &LostEdit<'_>) -> Result<(), Failure> {
        panic!("a live stripe is damaged beyond repair");
    }

    /// The site removes drained drives between runs.
    async fn settle(&self, _: &ClusterMap, _: &Frontend, _: &Progress) -> Result<Option<String>, Failure> {
        Ok(None)
    }
}

impl Core {
    /// Runs the repair task until no cell is filling, the map is balanced and surplus copies are deleted. Adds the
    /// bytes that it moves to `moved`. Returns how many steps failed.
    pub(crate) async fn repair(&self, moved: &AtomicU64) -> u64 {
        let keeper = Keeper {
            map: self.map.clone(),
            store: self.store.clone(),
            peers: self.peers.clone(),
            chunks: self.chunks.clone(),
        };
        let (files, progress) = (Arc::new(self.files.clone()), Arc::<Progress>::default());
        let settings = Settings { rate: None, replace_after: REPLACE_AFTER };
        let is_whole = || {
            self.map
                .lock()
                .groups
                .iter()
                .flat_map(|row| &row.cells)
                .all(|cell| cell.state != CellState::Filling)
        };
        let done = async {
            let before = moved.load(Ordering::Relaxed);
            loop {
                moved.store(before + progress.moved(), Ordering::Relaxed);
                assert!(!progress.has_met_loss(), "a live stripe cannot be rebuilt");
                if !progress.has_copies() && is_whole() {
                    return progress.failed_steps();
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            failed = done => failed,
            () = repair::run(Arc::new(keeper), files, progress.clone(), settings) => unreachable!("it never ends"),
        }
    }

    /// Runs the daemon's scrub, and then checks that every live stripe has all its chunks.
    pub(crate) async fn scrub(&self) {
        self.files.write_back().stripes_landed().await.unwrap();
        self.files.maintenance().scrub().await.unwrap();
        for fs in self.files.snapshots().filesystems_with_stripes().await.unwrap() {
            for stripe in self.files.live_stripes(fs, StripeId(0), usize::MAX).await.unwrap() {
                let place = stripe_place(stripe).unwrap();
                let report = self.store.repair(&place).await;
                if self.files.knows_stripe(fs, stripe.stripe).await.unwrap() {
                    let report = report.unwrap();
                    assert!(report.away.is_empty() && report.repaired.is_empty(), "{stripe:?}: {report:?}");
                } else {
                    // It was freed meanwhile, and the check may have written a chunk again.
                    let _ = self.store.free(&place).await;
                }
            }
        }
    }
}
