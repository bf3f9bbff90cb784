//! When each log replica receives a write.

use super::*;
use drive::log::LogOptions;
use drive::log::sim::SimLog;
use env::SeededRandom;
use tokio::time::sleep;
use types::ShardId;

/// What a sync of a simulated log takes at most, by the runtime's clock.
const SYNC: Duration = Duration::from_millis(2);

/// Five, of which the first three are waited for.
fn five() -> (LogReplicas, Vec<SimLog>) {
    let random = Arc::new(SeededRandom::new(1));
    let workers = env::sim::workers(random.clone());
    let drives: Vec<_> = (0..5).map(|_| SimLog::new(random.clone())).collect();
    let log = |drive: &SimLog| drive.open(LogOptions::default(), &workers).unwrap().shard(ShardId(0));
    let replicas: Vec<_> =
        drives.iter().map(log).zip(0..).map(|(log, incarnation)| LogReplica { log, incarnation }).collect();
    (
        LogReplicas::new(&replicas.iter().collect::<Vec<_>>(), 3, Arc::new(StatusTable::new(ShardId(0)))),
        drives,
    )
}

/// How long it takes.
async fn append(replicas: &LogReplicas, index: u64, term: u64) -> Duration {
    let (begun, entries) = (Instant::now(), vec![LogRecord { index, term, body: Bytes::new() }]);
    replicas.write_durably(LogWrite { entries, ..LogWrite::default() }).await.unwrap();
    begun.elapsed()
}

/// Index and term of all entries.
fn has(replicas: &LogReplicas, replica: usize) -> Vec<(u64, u64)> {
    replicas.0.logs[replica]
        .read(0, 100, 1 << 20)
        .unwrap()
        .iter()
        .map(|entry| (entry.index, entry.term))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn homes_that_nobody_waits_for_are_left_alone_and_have_the_same_later() {
    let ((replicas, _drives), begun) = (five(), Instant::now());
    for index in 0..8 {
        append(&replicas, index, 1).await;
    }
    replicas.write_durably(LogWrite { cut_from: Some(6), ..LogWrite::default() }).await.unwrap();
    append(&replicas, 6, 2).await;
    replicas.write_durably(LogWrite { purge_to: Some(4), ..LogWrite::default() }).await.unwrap();
    append(&replicas, 7, 2).await;
    assert!(begun.elapsed() > HEDGE_DELAY + SYNC && has(&replicas, 3).is_empty());
    sleep_until(begun + LAG_MAX + SYNC).await;
    (0..5).for_each(|replica| assert_eq!(has(&replicas, replica), [(5, 1), (6, 2), (7, 2)]));
}

#[tokio::test(start_paused = true)]
async fn a_home_that_is_slow_or_dead_is_waited_for_once_and_not_for_long_whenever_that_begins() {
    for (after, dead) in (0..2 * LAG_MAX.as_millis() as u64).flat_map(|after| [(after, false), (after, true)])
    {
        let (replicas, drives) = five();
        append(&replicas, 0, 1).await;
        sleep(Duration::from_millis(after)).await;
        drives[1].set_faults(|faults| (faults.delay, faults.dead) = (Duration::from_secs(60), dead));
        assert!(append(&replicas, 1, 1).await <= HEDGE_DELAY + SYNC, "after {after} ms");
        assert!(append(&replicas, 2, 1).await <= SYNC, "after {after} ms");
    }
}
