//! How fast work goes on that nobody waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Shorter pauses are put off, and made together.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// None is longer: a frontend that is closed waits for the step after it.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Work that falls behind makes up for no more than this.
const BEHIND_MAX: Duration = Duration::from_millis(200);

/// Time over which it is measured how fast bytes come.
const MEASURED: Duration = Duration::from_millis(250);
/// Bytes in a second, at least, when nobody reads; and from when on nothing is spread over time.
const RATE_MIN: f64 = 1e6;
const RATE_MAX: f64 = 64e6;
/// Bytes copied or hashed in one step: others may wait for the processor as long.
const STEP: usize = 64 << 10;
/// So many times slower goes what is left over while somebody reads.
const BESIDE_READERS: f64 = 20.0;

/// What users do, counted since the start.
#[derive(Default)]
pub(crate) struct Activity {
    /// Bytes that were written.
    pub(crate) written: AtomicU64,
    /// Those of them that are kept with the metadata until they are folded.
    pub(crate) kept: AtomicU64,
    pub(crate) reads: AtomicU64,
}

/// Spreads steps over time, as fast as others make work for them.
pub(super) struct Pace {
    /// `None` when somebody waits for the work: it goes as fast as it can.
    beside: Option<Beside>,
    /// Bytes in a second that what is left over is worth when nobody reads; infinite when nothing is spread over time.
    left_over: f64,
    /// When the steps made so far should have ended.
    due: Instant,
    /// Bytes copied or hashed since the last step of such.
    worked: usize,
}

/// What users do beside the work.
struct Beside {
    users: Arc<Activity>,
    /// Bytes of work that they have made.
    made: fn(&Activity) -> u64,
    /// When it was last looked at, and what they had made and read by then.
    looked: Instant,
    then: (u64, u64),
    /// Bytes of work made in a second, and whether there were reads, up to then.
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
    /// Of work that nobody waits for: as fast as users make it, and some more.
    pub(super) fn beside(users: Arc<Activity>, made: fn(&Activity) -> u64) -> Pace {
        Pace { beside: Some(Beside::new(users, made)), left_over: RATE_MIN, due: Instant::now(), worked: 0 }
    }

    /// Of work that somebody waits for: as fast as it goes.
    pub(super) fn awaited() -> Pace {
        Pace { beside: None, left_over: f64::INFINITY, due: Instant::now(), worked: 0 }
    }

    /// So many bytes in a second faster than they come, where nobody reads.
    pub(super) fn catch_up(&mut self, left_over: f64) {
        self.left_over = left_over.max(RATE_MIN);
    }

    /// As fast as it goes, until it catches up again.
    pub(super) fn hurry(&mut self) {
        self.left_over = f64::INFINITY;
    }

    /// Bytes in a second; infinite when nothing is spread over time.
    fn rate(&self) -> f64 {
        let Some(beside) = &self.beside else { return f64::INFINITY };
        let rate = beside.coming + self.left_over / if beside.reading { BESIDE_READERS } else { 1.0 };
        if rate < RATE_MAX { rate } else { f64::INFINITY }
    }

    pub(super) fn hurries(&self) -> bool {
        self.rate().is_infinite()
    }

    /// After a step that has dealt with so many bytes. Steps are short: who waits for the processor waits for them.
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

    /// After so many bytes were copied or hashed, of which many make a step.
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

    /// How long so many steps take.
    async fn took(pace: &mut Pace, steps: u32, bytes: usize) -> Duration {
        let begun = Instant::now();
        for _ in 0..steps {
            pace.step(bytes).await;
        }
        begun.elapsed()
    }

    /// Beside users who write so many bytes in a second, and read so often.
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

    /// After a while in which it has seen what users do.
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
    async fn it_is_as_fast_as_bytes_come_however_short_the_steps_are() {
        for (steps, bytes) in [(100_000, 100), (1000, 10_000)] {
            let mut pace = settled(beside(10_000_000, 100)).await;
            let took = took(&mut pace, steps, bytes).await;
            assert!(is_about(took, Duration::from_secs(1)), "{took:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_left_over_goes_slower_beside_readers() {
        for (reads, seconds) in [(0, 1), (100, 20)] {
            let mut pace = settled(beside(0, reads)).await;
            let took = took(&mut pace, 100, RATE_MIN as usize / 100).await;
            assert!(is_about(took, Duration::from_secs(seconds)), "{took:?}");
        }
    }

    /// One stripe of small writes is megabytes of work: it must not end as slowly as it began.
    #[tokio::test(start_paused = true)]
    async fn it_sees_in_the_midst_of_work_that_users_have_begun_or_ended() {
        let users = Arc::new(Activity::default());
        let pace = Pace::beside(users.clone(), |users| users.written.load(Ordering::Relaxed));
        users.reads.fetch_add(1, Ordering::Relaxed);
        let mut pace = settled(pace).await;
        assert!(pace.beside.as_ref().unwrap().reading);
        let took = took(&mut pace, 100, RATE_MIN as usize / 100).await;
        assert!(took < Duration::from_millis(1500), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn what_fell_behind_is_made_up_for_in_part() {
        let mut pace = settled(beside(0, 0)).await;
        tokio::time::advance(BEHIND_MAX * 10).await;
        let took = took(&mut pace, 300, 1000).await;
        assert!(is_about(took, Duration::from_millis(300) - BEHIND_MAX), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn no_step_waits_long_and_who_hurries_or_is_awaited_not_at_all() {
        let mut pace = beside(0, 0);
        assert!(took(&mut pace, 1, 1 << 30).await <= PAUSE_MAX + PAUSE_MIN);
        pace.hurry();
        assert_eq!(took(&mut pace, 100, 1 << 30).await, Duration::ZERO);
        assert_eq!(took(&mut Pace::awaited(), 100, 1 << 30).await, Duration::ZERO);
    }
}
