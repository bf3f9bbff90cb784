//! Steady time: the wall clock without its recent jumps. See docs/internals/time.md.
//!
//! Steady time advances with the monotonic clock, and is stored across restarts. While the wall clock is far from it,
//! either may be right, so the present lies between [`earliest`] and [`latest`]. A jump is accepted when it has lasted.
//! The ranges that the wall clock showed meanwhile are recorded, so that [`dated`] can correct stamps from them.
//!
//! Times are seconds since 1970. Until a process calls [`load`], as only the daemon does, the wall clock is believed.

use crate::{Clock, ClusterClock, durable};
use parking_lot::Mutex;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// A smaller jump is accepted at once.
pub const TOLERANCE_SECONDS: i64 = 300;
/// A jump is doubted for this fraction of its size, so a server that is off every night still catches up.
const DOUBT_DIVISOR: i64 = 4;
const DOUBT_SECONDS_MAX: i64 = 7 * 86_400;
const SAVE_SECONDS: i64 = 60;
/// Widens a recorded range by what a crash may have kept from being saved.
const MARGIN_SECONDS: i64 = 2 * SAVE_SECONDS;
const RANGES_MAX: usize = 64;
/// Bounds the numbers from files and peers, so that sums cannot overflow.
const SECONDS_MAX: u64 = 1 << 48;
const FILE: &str = "clock";
const HEADER: &str = "plexus-clock 1\n";

static KEEPER: OnceLock<Keeper> = OnceLock::new();

/// Times that the wall clock showed while it was `offset` ahead of steady time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Range {
    from: i64,
    to: i64,
    offset: i64,
}

impl Range {
    fn contains(&self, stamp: i64) -> bool {
        (self.from - MARGIN_SECONDS..=self.to + MARGIN_SECONDS).contains(&stamp)
    }
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct State {
    time: i64,
    /// The smallest offset of the wall clock during the last `lasted` seconds; 0 if the clock is not in doubt.
    jump: i64,
    lasted: i64,
    /// The last jump that this run has accepted. It is not stored.
    accepted: i64,
    ranges: Vec<Range>,
}

fn doubt_seconds(jump: i64) -> i64 {
    (jump.abs() / DOUBT_DIVISOR).min(DOUBT_SECONDS_MAX)
}

fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= TOLERANCE_SECONDS.unsigned_abs()
}

impl State {
    fn advance(&mut self, elapsed: i64, wall: i64) {
        self.time += elapsed;
        let offset = wall - self.time;
        if offset.signum() == self.jump.signum() {
            // A further jump must not profit from the time that the first has lasted.
            self.jump = offset.signum() * offset.abs().min(self.jump.abs());
            self.lasted += elapsed;
        } else {
            (self.jump, self.lasted) = (offset, 0);
        }
        if self.lasted >= doubt_seconds(self.jump) {
            self.time += self.jump;
            if !agree(self.jump, 0) {
                self.accepted = self.jump;
            }
            (self.jump, self.lasted) = (wall - self.time, 0);
        }
        if agree(wall, self.time) {
            (self.time, self.jump, self.lasted) = (wall, 0, 0);
        } else {
            self.record(wall);
        }
        // Correct stamps are about to fall into these ranges.
        self.ranges.retain(|range| range.offset < 0 || range.to > self.time + MARGIN_SECONDS);
    }

    fn adopt(&mut self, time: i64) {
        // Nodes accept a jump one by one. If each returned to the majority's time, the doubt would never end.
        let has_left = self.jump == 0 && agree(time + self.accepted, self.time);
        if !has_left && !agree(time, self.time) {
            (self.time, self.jump, self.lasted, self.accepted) = (time, 0, 0, 0);
        }
    }

    fn record(&mut self, wall: i64) {
        let offset = wall - self.time;
        match self.ranges.last_mut().filter(|last| last.contains(wall) && agree(last.offset, offset)) {
            Some(last) => (last.to, last.offset) = (last.to.max(wall), last.offset.min(offset)),
            None => self.ranges.push(Range { from: wall, to: wall, offset }),
        }
        if self.ranges.len() > RANGES_MAX {
            self.ranges.remove(0);
        }
    }

    fn dated(&self, stamp: i64) -> i64 {
        // A stamp is moved back only if it is certainly wrong.
        let is_future = self.jump == 0 && stamp > self.time + TOLERANCE_SECONDS;
        let ranges = self.ranges.iter().filter(|range| range.contains(stamp));
        let corrected = ranges.map(|range| stamp - range.offset);
        let plausible = corrected.filter(|time| *time <= self.time + TOLERANCE_SECONDS);
        plausible.filter(|time| *time > stamp || is_future).max().unwrap_or(stamp)
    }

    fn encode(&self) -> String {
        let ranges = self.ranges.iter().map(|range| [range.from, range.to, range.offset]);
        let lines = [[self.time, self.jump, self.lasted]].into_iter().chain(ranges);
        lines.fold(HEADER.to_owned(), |text, [a, b, c]| format!("{text}{a} {b} {c}\n"))
    }

    fn decode(text: &str) -> Option<State> {
        let number = |word: &str| word.parse::<i64>().ok().filter(|it| it.unsigned_abs() < SECONDS_MAX);
        let mut lines = text.strip_prefix(HEADER)?.lines().map(|line| {
            <[i64; 3]>::try_from(line.split(' ').map(number).collect::<Option<Vec<i64>>>()?).ok()
        });
        let [time, jump, lasted] = lines.next()??;
        let ranges =
            lines.take(RANGES_MAX).map(|line| line.map(|[from, to, offset]| Range { from, to, offset }));
        Some(State { time, jump, lasted, accepted: 0, ranges: ranges.collect::<Option<_>>()? })
    }
}

struct Keeper {
    /// Locked while the file is written.
    path: Mutex<PathBuf>,
    started: Instant,
    /// Steady time at `started`, which requests read without the lock.
    base: AtomicI64,
    state: Mutex<State>,
}

impl Keeper {
    fn time(&self) -> i64 {
        self.base.load(Ordering::Relaxed) + self.started.elapsed().as_secs().cast_signed()
    }
}

/// Brings the state up to date, and passes it to `access`.
fn with_state<T>(access: impl FnOnce(&mut State) -> T) -> Option<T> {
    let keeper = KEEPER.get()?;
    let mut state = keeper.state.lock();
    let time = keeper.time();
    let elapsed = time - state.time;
    state.advance(elapsed, wall());
    let result = access(&mut state);
    keeper.base.fetch_add(state.time - time, Ordering::Relaxed);
    Some(result)
}

/// Continues the steady time that is stored in `directory`, or begins it at the wall clock. Only the first call counts.
pub fn load(directory: &Path) {
    KEEPER.get_or_init(|| {
        let path = directory.join(FILE);
        let text = std::fs::read_to_string(&path);
        let stored = text.as_deref().ok().and_then(State::decode);
        if stored.is_none() && !text.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            tracing::warn!("cannot read {}; assuming that the clock is right", path.display());
        }
        let state = stored.unwrap_or_else(|| State { time: wall(), ..State::default() });
        let base = AtomicI64::new(state.time);
        Keeper { path: Mutex::new(path), started: Instant::now(), base, state: Mutex::new(state) }
    });
}

/// Stores the state. After a failure, the next start only sees a longer downtime.
pub async fn save() {
    let Some(keeper) = KEEPER.get() else { return };
    let write = move || {
        if let Some(path) = keeper.path.try_lock()
            && let Some(text) = with_state(|state| state.encode())
            && let Err(error) = durable::replace_secret(&path, text.as_bytes())
        {
            tracing::warn!(%error, "cannot write {}; will retry", path.display());
        }
    };
    drop(tokio::time::timeout(Duration::from_secs(5), tokio::task::spawn_blocking(write)).await);
}

/// Watches the wall clock and stores the state, until the task is aborted.
pub async fn keep() {
    let mut saved = None;
    loop {
        let current = with_state(|state| (state.time / SAVE_SECONDS, state.ranges.last().map(|it| it.from)));
        if std::mem::replace(&mut saved, current) != current {
            save().await;
        }
        crate::ticks::tick(Duration::from_secs(1)).await;
    }
}

/// Takes over a steady time on which `quorum` of the other nodes' `times` agree, if this node's is far from it.
pub fn adopt(times: &[i64], quorum: usize) {
    let is_shared = |time: &i64| times.iter().filter(|other| agree(**other, *time)).count() >= quorum;
    let shared = times.iter().copied().filter(|time| time.unsigned_abs() < SECONDS_MAX).find(is_shared);
    if let Some(time) = shared {
        with_state(|state| state.adopt(time));
    }
}

/// The cluster's wall clock.
#[must_use]
pub fn wall() -> i64 {
    ClusterClock::default().now().seconds
}

/// Steady time when the wall clock shows `now`. It is exactly `now` unless the clock is in doubt.
#[must_use]
pub fn time(now: i64) -> i64 {
    KEEPER.get().map(Keeper::time).filter(|time| !agree(*time, now)).unwrap_or(now)
}

/// See [`Clock::earliest`].
#[must_use]
pub fn earliest(now: i64) -> i64 {
    now.min(time(now))
}

/// See [`Clock::latest`].
#[must_use]
pub fn latest(now: i64) -> i64 {
    now.max(time(now))
}

/// The time from which the age of a wall clock `stamp` counts. It differs if the clock was wrong then.
#[must_use]
pub fn dated(stamp: i64) -> i64 {
    with_state(|state| state.dated(stamp)).unwrap_or(stamp)
}

/// Whether `stamp` may come from a wall clock that was wrong, or is still in doubt.
#[must_use]
pub fn is_doubtful(stamp: i64) -> bool {
    with_state(|state| state.ranges.iter().any(|range| range.contains(stamp))).unwrap_or(false)
}

/// Whether only a clock that was ahead can have made `stamp`.
#[must_use]
pub fn is_future(stamp: i64, now: i64) -> bool {
    stamp > latest(now).saturating_add(TOLERANCE_SECONDS)
}

/// A jump of the wall clock that has not been accepted yet.
#[derive(Clone, Copy, Debug)]
pub struct Doubt {
    /// How far the wall clock is ahead of steady time.
    pub offset_seconds: i64,
    /// The running time until the jump is accepted.
    pub remaining_seconds: i64,
}

/// The present doubt about the wall clock, if any.
#[must_use]
pub fn doubt() -> Option<Doubt> {
    with_state(|state| {
        let offset_seconds = wall() - state.time;
        let remaining_seconds =
            doubt_seconds(state.jump) - state.lasted + doubt_seconds(offset_seconds - state.jump);
        (state.jump != 0).then_some(Doubt { offset_seconds, remaining_seconds })
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_800_000_000;
    const DAY: i64 = 86_400;
    const YEAR: i64 = 365 * DAY;

    /// Restarts with the clock at `wall`, and returns the clock after `seconds`.
    fn run(state: &mut State, wall: i64, seconds: i64) -> i64 {
        *state = State::decode(&state.encode()).unwrap();
        state.advance(0, wall);
        (1..=seconds / 60).for_each(|minute| state.advance(60, wall + 60 * minute));
        wall + seconds
    }

    #[test]
    fn a_jump_is_accepted_when_it_has_lasted() {
        for (jump, doubt) in [(DAY, DAY / 4), (YEAR, 7 * DAY), (-YEAR, 7 * DAY)] {
            let mut state = State { time: START, ..State::default() };
            let wall = run(&mut state, START + jump, doubt - 60);
            assert_eq!(state.time, wall - jump);
            let wall = run(&mut state, wall, 60);
            assert_eq!((state.time, state.jump, state.dated(wall)), (wall, 0, wall));
        }
    }

    #[test]
    fn the_first_node_to_accept_a_jump_waits_for_the_others() {
        for jump in [DAY, -DAY] {
            let mut state = State { time: START, ..State::default() };
            let wall = run(&mut state, START + jump, DAY / 4 + 120);
            state.adopt(wall - jump);
            assert_eq!(state.time, wall);
            // The clock is corrected before the others have accepted the jump.
            state.advance(0, wall - jump);
            state.adopt(wall - jump);
            assert_eq!(state.time, wall - jump);
        }
    }

    #[test]
    fn a_second_jump_has_its_own_wait() {
        let mut state = State { time: START, ..State::default() };
        let wall = run(&mut state, START + YEAR, 6 * DAY);
        let wall = run(&mut state, wall + YEAR, 2 * DAY);
        assert_eq!(state.time, wall - YEAR);
    }

    #[test]
    fn stamps_of_a_wrong_clock_are_corrected() {
        for jump in [YEAR, -YEAR] {
            let mut state = State { time: START, ..State::default() };
            let stamp = run(&mut state, START + jump, DAY);
            assert_eq!(state.dated(stamp), stamp.max(START + DAY));
            run(&mut state, START + DAY, DAY);
            assert_eq!((state.jump, state.dated(stamp), state.dated(START)), (0, START + DAY, START));
        }
    }

    #[test]
    fn version_1_is_frozen() {
        let state = State {
            time: 9,
            jump: -4,
            lasted: 1,
            accepted: 0,
            ranges: vec![Range { from: 4, to: 5, offset: -4 }],
        };
        assert_eq!(state.encode(), "plexus-clock 1\n9 -4 1\n4 5 -4\n");
        for text in ["", HEADER, "plexus-clock 2\n9 0 0\n", "plexus-clock 1\n9223372036854775807 0 0\n"] {
            assert_eq!(State::decode(text), None);
        }
    }
}
