//! A shard's only timer. It syncs the stores when the shard has become idle, so that a restart replays little.
//!
//! Raft does not learn of that sync, and so purges nothing. A follower that is absent for some time therefore still
//! finds its entries in the log, and needs no copy of the store.

use crate::raft::Since;
use env::ticks;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The timer's interval while commands are applied, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A shard that has applied nothing for this long is idle.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Fewer commands are replayed in no time, and are not worth a table.
const SYNC_COMMANDS_MIN: u64 = 512;

/// Calls `sync` when the shard has become idle, and notifies `due` at each tick. Never returns.
pub(super) async fn run<F: Future<Output = ()>>(since: &Since, due: Option<&Notify>, sync: impl Fn() -> F) {
    let mut synced = 0;
    loop {
        let (mut seen, mut seen_at) = (since.total(), Instant::now());
        while seen_at.elapsed() < IDLE_AFTER {
            ticks::tick(BUSY_INTERVAL).await;
            if let Some(due) = due {
                due.notify_one();
            }
            if since.total() != seen {
                (seen, seen_at) = (since.total(), Instant::now());
            }
        }
        if seen - synced >= SYNC_COMMANDS_MIN {
            synced = seen;
            sync().await;
        }
        match due {
            Some(due) => {
                while timeout_at(ticks::next(IDLE_INTERVAL), since.total_exceeds(seen)).await.is_err() {
                    due.notify_one();
                }
            }
            None => since.total_exceeds(seen).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::sync::Arc;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn an_idle_shard_syncs_once_and_then_rarely_wakes() {
        let (since, due) = (Since::new(Arc::default()), Notify::new());
        let (syncs, wakes) = (Cell::new(0), Cell::new(0));
        let sync = || {
            syncs.set(syncs.get() + 1);
            std::future::ready(())
        };
        let count_wakes = async {
            while wakes.get() < 1000 {
                due.notified().await;
                wakes.set(wakes.get() + 1);
            }
        };
        let script = async {
            since.applied(SYNC_COMMANDS_MIN - 1, 0);
            sleep(3 * IDLE_INTERVAL).await;
            for _ in 0..5 {
                since.applied(1, 0);
                sleep(IDLE_AFTER / 2).await;
            }
            assert_eq!(syncs.get(), 0, "too few commands at first, and then no pause");
            sleep(IDLE_AFTER).await;
            assert_eq!(syncs.get(), 1);
            wakes.set(0);
            sleep(10 * IDLE_INTERVAL).await;
            assert_eq!((syncs.get(), wakes.get()), (1, 10));
        };
        tokio::select! {
            biased;
            () = script => {}
            () = run(&since, Some(&due), sync) => unreachable!(),
            () = count_wakes => unreachable!(),
        }
    }
}
