//! Rate limiting for background work.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Shorter pauses are deferred and combined.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause, because closing a frontend waits for the step after it.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Work that falls behind schedule catches up by at most this much.
const BEHIND_MAX: Duration = Duration::from_millis(200);

/// The interval over which the rate of incoming work is measured.
const MEASURED: Duration = Duration::from_millis(250);
/// In bytes per second: the minimum rate when no client reads, and the rate at which pacing is off.
const RATE_MIN: f64 = 1e6;
const RATE_MAX: f64 = 64e6;
/// Bytes copied or hashed per step; other tasks may have to wait that long for the CPU.
const STEP: usize = 64 << 10;
/// The factor by which work on the backlog slows down while clients read.
const BESIDE_READERS: f64 = 20.0;

/// Counters of client activity since startup.
#[derive(Default)]
pub(crate) struct Activity {
    /// Bytes that were written.
    pub(crate) written: AtomicU64,
    /// The written bytes that are stored inline in the metadata until they are destaged.
    pub(crate) kept: AtomicU64,
    pub(crate) reads: AtomicU64,
    /// The most inline extents in one of the latest write-backs that had any.
    pub(super) group_extents: AtomicUsize,
}

impl Activity {
    /// Notes a write-back with so many inline extents. A larger one is forgotten by one extent each time.
    pub(crate) fn note_group(&self, extents: usize) {
        let earlier = self.group_extents.load(Ordering::Relaxed).saturating_sub(1);
        self.group_extents.store(extents.max(earlier), Ordering::Relaxed);
    }
}

/// Spreads steps over time, to match the rate at which clients create work.
pub(crate) struct Pace {
    /// `None` if a caller waits for the work, which then runs at full speed.
    beside: Option<Beside>,
    /// Bytes per second spent on the backlog when no client reads; infinite when pacing is off.
    left_over: f64,
    /// When the steps made so far should have ended.
    due: Instant,
    /// Bytes copied or hashed since `worked` last made a step.
    worked: usize,
}

/// Measures the client activity that is concurrent with the work.
struct Beside {
    users: Arc<Activity>,
    /// Returns the bytes of work that clients have created.
    made: fn(&Activity) -> u64,
    /// The time of the last sample, and the work and read counters at that time.
    looked: Instant,
    then: (u64, u64),
    /// Bytes of work created per second, and whether there were reads, in the last sample.
    coming: f64,
    reading: bool,
}

impl Beside {
    fn new(users: Arc<Activity>, made: fn(&Activity) -> u64) -> Beside {
        let then = (made(&users), users.reads.load(Ordering::Relaxed));
        Beside { users, made, looked: Instant::now(), then, coming: 0.0, reading: false }
    }

    fn look(&mut self, now: Instant) {
        let past = now - self.looked;
        if past >= MEASURED {
            let (made, reads) = ((self.made)(&self.users), self.users.reads.load(Ordering::Relaxed));
            self.coming = made.saturating_sub(self.then.0) as f64 / past.as_secs_f64();
            self.reading = reads != self.then.1;
            (self.looked, self.then) = (now, (made, reads));
        }
    }
}

impl Pace {
    /// Pace for background work: somewhat faster than clients create it.
    pub(super) fn beside(users: Arc<Activity>, made: fn(&Activity) -> u64) -> Pace {
        Pace { beside: Some(Beside::new(users, made)), left_over: RATE_MIN, due: Instant::now(), worked: 0 }
    }

    /// Pace for work that a caller waits for: full speed.
    pub(crate) fn awaited() -> Pace {
        Pace { beside: None, left_over: f64::INFINITY, due: Instant::now(), worked: 0 }
    }

    /// Runs `left_over` bytes per second faster than work arrives, when no client reads.
    pub(super) fn catch_up(&mut self, left_over: f64) {
        self.left_over = left_over.max(RATE_MIN);
    }

    /// Runs at full speed until the next call to `catch_up`.
    pub(super) fn hurry(&mut self) {
        self.left_over = f64::INFINITY;
    }

    /// Bytes per second; infinite when pacing is off.
    fn rate(&self) -> f64 {
        let Some(beside) = &self.beside else { return f64::INFINITY };
        let rate = beside.coming + self.left_over / if beside.reading { BESIDE_READERS } else { 1.0 };
        if rate < RATE_MAX { rate } else { f64::INFINITY }
    }

    pub(super) fn hurries(&self) -> bool {
        self.rate().is_infinite()
    }

    /// Call after a step that processed `bytes`. Keep steps short: other tasks wait for the CPU meanwhile.
    pub(super) async fn step(&mut self, bytes: usize) {
        std::thread::yield_now();
        let now = Instant::now();
        if let Some(beside) = &mut self.beside {
            beside.look(now);
        }
        let share = Duration::try_from_secs_f64(bytes as f64 / self.rate()).unwrap_or(PAUSE_MAX);
        self.due = self.due.max(now.checked_sub(BEHIND_MAX).unwrap_or(now)) + share.min(PAUSE_MAX);
        match self.due.saturating_duration_since(now) < PAUSE_MIN {
            true => tokio::task::yield_now().await,
            false => tokio::time::sleep_until(self.due).await,
        }
    }

    /// Call after copying or hashing `bytes`. Makes a step once enough bytes have accumulated.
    pub(super) async fn worked(&mut self, bytes: usize) {
        self.worked += bytes;
        if self.worked >= STEP {
            self.worked = 0;
            self.step(0).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time that `steps` steps take.
    async fn took(pace: &mut Pace, steps: u32, bytes: usize) -> Duration {
        let begun = Instant::now();
        for _ in 0..steps {
            pace.step(bytes).await;
        }
        begun.elapsed()
    }

    /// A pace with clients that write `written` bytes and make `reads` reads per second.
    fn beside(written: u64, reads: u64) -> Pace {
        const PART: u64 = 100;
        let users = Arc::new(Activity::default());
        let pace = Pace::beside(users.clone(), |users| users.written.load(Ordering::Relaxed));
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_secs(1) / PART as u32).await;
                users.written.fetch_add(written / PART, Ordering::Relaxed);
                users.reads.fetch_add(reads / PART, Ordering::Relaxed);
            }
        });
        pace
    }

    /// Returns the pace after it has sampled client activity.
    async fn settled(mut pace: Pace) -> Pace {
        tokio::time::sleep(MEASURED * 2).await;
        pace.step(0).await;
        pace.due = Instant::now();
        pace
    }

    fn is_about(took: Duration, expected: Duration) -> bool {
        took.abs_diff(expected) <= PAUSE_MIN * 2 + expected / 20
    }

    #[tokio::test(start_paused = true)]
    async fn matches_the_incoming_rate_for_any_step_size() {
        for (steps, bytes) in [(100_000, 100), (1000, 10_000)] {
            let mut pace = settled(beside(10_000_000, 100)).await;
            let took = took(&mut pace, steps, bytes).await;
            assert!(is_about(took, Duration::from_secs(1)), "{took:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_slows_down_while_clients_read() {
        for (reads, seconds) in [(0, 1), (100, 20)] {
            let mut pace = settled(beside(0, reads)).await;
            let took = took(&mut pace, 100, RATE_MIN as usize / 100).await;
            assert!(is_about(took, Duration::from_secs(seconds)), "{took:?}");
        }
    }

    /// One stripe of small writes is megabytes of work, so the rate must adapt in the middle of it.
    #[tokio::test(start_paused = true)]
    async fn adapts_to_client_activity_during_work() {
        let users = Arc::new(Activity::default());
        let pace = Pace::beside(users.clone(), |users| users.written.load(Ordering::Relaxed));
        users.reads.fetch_add(1, Ordering::Relaxed);
        let mut pace = settled(pace).await;
        assert!(pace.beside.as_ref().unwrap().reading);
        let took = took(&mut pace, 100, RATE_MIN as usize / 100).await;
        assert!(took < Duration::from_millis(1500), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn catches_up_only_partly_after_falling_behind() {
        let mut pace = settled(beside(0, 0)).await;
        tokio::time::advance(BEHIND_MAX * 10).await;
        let took = took(&mut pace, 300, 1000).await;
        assert!(is_about(took, Duration::from_millis(300) - BEHIND_MAX), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_are_bounded_and_unpaced_work_has_none() {
        let mut pace = beside(0, 0);
        assert!(took(&mut pace, 1, 1 << 30).await <= PAUSE_MAX + PAUSE_MIN);
        pace.hurry();
        assert_eq!(took(&mut pace, 100, 1 << 30).await, Duration::ZERO);
        assert_eq!(took(&mut Pace::awaited(), 100, 1 << 30).await, Duration::ZERO);
    }
}
