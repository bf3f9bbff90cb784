//! Limits the rate of background work while other processes need the machine's processors.
//!
//! The work pauses between its steps. A lower thread priority would also stop it inside the locks that clients
//! need, and would starve it on a machine that is always busy.

use parking_lot::Mutex;
use std::fs::read_to_string;
use std::time::{Duration, Instant};

/// The rate of all background work on a busy machine, for each processor that this process may use.
const BYTES_PER_SECOND: f64 = (32 << 20) as f64;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Urgent work may be queued behind a step that pauses.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Work may be this far ahead of its rate, so short work never pauses.
const BURST: Duration = Duration::from_secs(1);

static PACER: Mutex<Option<Pacer>> = Mutex::new(None);

/// Call before a step of background work on `bytes`, without a lock that clients need.
pub async fn yield_to_applications(bytes: u64) {
    if let Some(pause) = pause_for(bytes).filter(|pause| !pause.is_zero()) {
        tokio::time::sleep(pause).await;
    }
}

fn pause_for(bytes: u64) -> Option<Duration> {
    super::MEMORY_BYTES.get()?;
    let rate = BYTES_PER_SECOND * crate::threads::parallelism() as f64;
    let (mut pacer, now) = (PACER.lock(), Instant::now());
    let pacer = pacer.get_or_insert_with(|| Pacer::new(now, Ticks::read()));
    Some(pacer.pause(now, Duration::from_secs_f64(bytes as f64 / rate), Ticks::read))
}

struct Pacer {
    sampled: Instant,
    ticks: Option<Ticks>,
    is_busy: bool,
    /// When the steps so far would end at the limited rate.
    due: Instant,
}

impl Pacer {
    fn new(now: Instant, ticks: Option<Ticks>) -> Pacer {
        Pacer { sampled: now, ticks, is_busy: false, due: now }
    }

    fn pause(&mut self, now: Instant, cost: Duration, read: impl FnOnce() -> Option<Ticks>) -> Duration {
        if now - self.sampled >= SAMPLE_INTERVAL {
            let ticks = read();
            self.is_busy = ticks.zip(self.ticks).is_some_and(|(new, old)| new.is_busy_since(old));
            (self.sampled, self.ticks) = (now, ticks);
        }
        self.due = if self.is_busy { (self.due.max(now) + cost).min(now + BURST + PAUSE_MAX) } else { now };
        self.due.saturating_duration_since(now + BURST)
    }
}

/// Processor time: all of the machine's, the idle part, that of all processes, and this process's.
#[derive(Clone, Copy, Default)]
struct Ticks {
    total: u64,
    idle: u64,
    processes: u64,
    own: u64,
}

impl Ticks {
    fn read() -> Option<Ticks> {
        Ticks::parse(&read_to_string("/proc/stat").ok()?, &read_to_string("/proc/self/stat").ok()?)
    }

    fn parse(machine: &str, process: &str) -> Option<Ticks> {
        let sum = |text: &str, first: usize, count: usize| -> Option<u64> {
            text.split_whitespace().skip(first).take(count).map(|field| field.parse::<u64>().ok()).sum()
        };
        let own = sum(process.rsplit_once(')')?.1, 11, 2)?;
        Some(Ticks {
            total: sum(machine, 1, 8)?,
            idle: sum(machine, 4, 2)?,
            processes: sum(machine, 1, 3)?,
            own,
        })
    }

    /// Whether less than a fifth of the time was idle, and other processes had more than a quarter.
    fn is_busy_since(self, old: Ticks) -> bool {
        let total = self.total.saturating_sub(old.total);
        let others = (self.processes + old.own).saturating_sub(old.processes + self.own);
        self.idle.saturating_sub(old.idle) < total / 5 && others > total / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses in milliseconds before five steps, after a second with these percentages of processor time.
    fn pauses(own: u64, others: u64) -> [u128; 5] {
        let machine = format!("cpu  {others} 0 {own} {} 0 0 0 0 0 0\ncpu0 1", 100 - own - others);
        let process = format!("7 (a) b) S 1 7 7 0 -1 4 9 9 9 9 {own} 0 9 9");
        let (start, ticks) = (Instant::now(), Ticks::parse(&machine, &process));
        let mut pacer = Pacer::new(start, Some(Ticks::default()));
        [(); 5].map(|()| pacer.pause(start + SAMPLE_INTERVAL, BURST / 2, || ticks).as_millis())
    }

    #[test]
    fn work_pauses_for_a_bounded_time_and_only_when_others_need_the_processors() {
        assert_eq!(pauses(30, 70), [0, 0, 500, 1000, 1000]);
        assert_eq!(pauses(95, 5), [0; 5]);
        assert_eq!(pauses(10, 50), [0; 5]);
        assert!(Ticks::read().is_some());
        assert_eq!(pause_for(u64::MAX), None, "tests do not depend on the host");
    }
}
