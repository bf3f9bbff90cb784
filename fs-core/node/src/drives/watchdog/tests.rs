//! Hung drives under real shards. The tests make the checks, so nothing depends on the machine's speed.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::*;
use crate::drives::tests::{FaultyPlatform, raise_all, start_on};
use drive::map::sim::SimMaps;
use std::time::Instant;

/// Shorter than the time after which a shard gives up a sync.
const TIMEOUT: Duration = Duration::from_secs(90);

struct Fixture {
    watchdog: Watchdog,
    stores: Vec<SimMaps>,
    hung: Vec<usize>,
    _dir: tempfile::TempDir,
}

impl Drop for Fixture {
    /// The runtime waits for its blocked threads.
    fn drop(&mut self) {
        self.hang(&[]);
    }
}

impl Fixture {
    /// Three drives with logs, of which the first two have stores. They count as being on these file systems.
    async fn start(devices: [u64; 3]) -> Fixture {
        let platform = Arc::new(FaultyPlatform::default());
        let (_dir, manager) = start_on(platform.clone(), 3, 1).await;
        let stores = manager.current().bays.iter().map(|bay| platform.stores(&bay.path)).collect();
        let (manager, headrooms) = (Arc::new(manager), Arc::new(Headrooms::new(BTreeMap::new())));
        let watches = devices.map(|device| Watch { device: Some(device), ..Watch::default() });
        let watches = (0..).map(DriveId).zip(watches).collect();
        let watchdog = Watchdog { manager, headrooms, now: 0, watches };
        Fixture { watchdog, stores, hung: Vec::new(), _dir }
    }

    fn hang(&mut self, drives: &[usize]) {
        self.hung = drives.to_vec();
        for (drive, stores) in self.stores.iter().enumerate() {
            stores.set_hung(drives.contains(&drive));
        }
    }

    /// Reopens the shards, which first sync all their stores.
    fn reopen(&self) -> JoinHandle<Result<(), String>> {
        let manager = self.watchdog.manager.clone();
        let configs = manager.current().shard_configs().unwrap();
        tokio::spawn(async move { shards::reopen(&manager.shards, configs).await })
    }

    fn withdrawn(&self) -> Vec<(DriveId, Withdrawal)> {
        self.watchdog.manager.current().withdrawals.drives.lock().clone().into_iter().collect()
    }

    fn has_probes_that_can_end(&self) -> bool {
        let mut working =
            self.watchdog.watches.values().enumerate().filter(|(at, _)| !self.hung.contains(at));
        working.any(|(_, watch)| watch.probe.as_ref().is_some_and(|(_, probe)| !probe.is_finished()))
    }

    async fn check_until(&mut self, what: &str, holds: impl Fn(&Fixture) -> bool) {
        let begun = Instant::now();
        while !holds(self) {
            assert!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}");
            if !self.has_probes_that_can_end() {
                self.watchdog.check();
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    async fn check_times(&mut self, times: u64) {
        let end = self.watchdog.now + times;
        self.check_until("the checks", |it| it.watchdog.now >= end).await;
    }

    /// Hangs the store of the first drive in a sync. Returns that drive, and the reopening that waits for it.
    async fn hang_first(&mut self) -> (Arc<OpenDrive>, JoinHandle<Result<(), String>>) {
        let open = self.watchdog.manager.current().bays[0].open.clone().unwrap();
        self.hang(&[0]);
        let (reopening, begun) = (self.reopen(), Instant::now());
        while !open.map.is_flushing() {
            assert!(begun.elapsed() < TIMEOUT, "timed out waiting for the sync");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        (open, reopening)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_hung_store_is_withdrawn_in_turn_and_returns() {
    let mut fixture = Fixture::start([0, 1, 2]).await;
    let manager = fixture.watchdog.manager.clone();
    for (drive, minutes) in [(DriveId(0), 1), (DriveId(1), 1), (DriveId(0), 2)] {
        fixture.hang(&[drive.0 as usize]);
        let reopening = fixture.reopen();
        fixture.check_until("the reopening", |_| reopening.is_finished()).await;
        reopening.await.unwrap().unwrap();
        assert_eq!(fixture.withdrawn(), [(drive, Withdrawal::Hung)]);
        raise_all(&manager).await;
        manager.current().mark_dropped_logs(&shards::replica_status(&manager.shards).unwrap());
        assert_eq!(manager.metadata_failures_left(), Some(0));

        fixture.hang(&[]);
        let since = fixture.watchdog.now;
        fixture.check_until("the recovery", |it| it.withdrawn() == [(drive, Withdrawal::Recovered)]).await;
        assert!(fixture.watchdog.now - since >= minutes * RECOVERY_CHECKS, "it has returned early");
        manager.readmit_drives().await.unwrap();
        fixture.check_until("all replicas", |_| manager.metadata_failures_left() == Some(1)).await;
    }
    manager.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reopening_goes_on_without_a_log_that_hangs_in_its_recovery() {
    let mut fixture = Fixture::start([0, 1, 2]).await;
    let manager = fixture.watchdog.manager.clone();
    let log = any_log(&manager.current(), manager.current().bays[2].open.as_ref().unwrap()).unwrap();
    // The log's thread runs this callback, and is blocked until the sender is dropped.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (blocks, is_blocked) = oneshot::channel();
    let block: drive::log::Done = Box::new(move |_| {
        blocks.send(()).unwrap();
        let _ = released.recv();
    });
    log.write(LogWrite::default(), block).await.unwrap();
    is_blocked.await.unwrap();
    fixture.hang(&[2]);
    // Recovery will have to copy these entries to the log.
    raise_all(&manager).await;
    let reopening = fixture.reopen();
    tokio::time::sleep(shards::LOG_BARRIER_TIMEOUT + Duration::from_secs(1)).await;
    fixture.check_until("the reopening", |_| reopening.is_finished()).await;
    reopening.await.unwrap().unwrap();
    assert_eq!(fixture.withdrawn(), [(DriveId(2), Withdrawal::Hung)]);
    raise_all(&manager).await;
    drop((release, log));
    fixture.hang(&[]);
    manager.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_drive_stays_while_it_finishes_writes_of_chunks() {
    let mut fixture = Fixture::start([0, 1, 2]).await;
    let (open, reopening) = fixture.hang_first().await;
    for stripe in 0..OVERDUE_CHECKS {
        let chunk = types::ChunkId { stripe: types::StripeId(stripe), index: 0 };
        let shape = drive::Shape { data: 1, parity: 0, cells: 1, stripe_length: 4096 };
        let (key, writer) =
            (drive::ChunkKey { group: types::GroupId(0), chunk }, drive::Writer { id: 1, epoch: 1 });
        open.chunks.write(drive::WriteChunk::new(key, shape, writer, vec![7u8; 4096].into())).await.unwrap();
        fixture.check_times(OVERDUE_CHECKS / 2).await;
    }
    assert!(fixture.withdrawn().is_empty());
    fixture.check_until("the reopening", |_| reopening.is_finished()).await;
    assert_eq!(fixture.withdrawn(), [(DriveId(0), Withdrawal::Hung)]);
    fixture.hang(&[]);
    fixture.watchdog.manager.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_drive_is_withdrawn_in_favour_of_one_on_the_same_file_system() {
    let mut fixture = Fixture::start([0, 0, 1]).await;
    let (_, reopening) = fixture.hang_first().await;
    fixture.check_times(4 * OVERDUE_CHECKS).await;
    assert!(fixture.withdrawn().is_empty());
    fixture.hang(&[]);
    reopening.await.unwrap().unwrap();
    fixture.watchdog.manager.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_store_is_withdrawn_while_the_other_is_as_slow() {
    let mut fixture = Fixture::start([0, 1, 2]).await;
    fixture.hang(&[0, 1]);
    let reopening = fixture.reopen();
    let delay =
        |it: &Fixture| it.watchdog.watches.get(&DriveId(1)).map_or(0, |watch| watch.delay(it.watchdog.now));
    fixture.check_until("overdue probes", |it| delay(it) > 3 * OVERDUE_CHECKS).await;
    assert!(fixture.withdrawn().is_empty());
    fixture.hang(&[]);
    reopening.await.unwrap().unwrap();
    let manager = fixture.watchdog.manager.clone();
    assert_eq!(manager.metadata_failures_left(), Some(1));

    // The shards themselves keep a write quorum and their last store.
    let (logs, stores) = manager.current().incarnations();
    shards::withdraw(&manager.shards, &logs.into_iter().chain(stores).collect());
    raise_all(&manager).await;
    for status in shards::replica_status(&manager.shards).unwrap() {
        assert_eq!((status.homes_in(), status.maps_whole()), (2, 2));
    }
    manager.close().await.unwrap();
}
