//! Raises alerts for drives that hang and nodes that flap, and takes them out of service.
//!
//! Giving up a drive is final, so it takes outages that add up to `cluster.replace_after`, other drives that work
//! normally and have space for all its chunks, and stripes that are readable without it. The last parity is given up
//! only for a drive that no longer reads.

use super::{Failure, Worker, bytes_needed, in_service};
use control::topology::{drive_number, node_of_drive};
use parking_lot::Mutex;
use placement::{ClusterMap, DriveState};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;
use telemetry::alerts::{self, Severity};
use tokio::time::Instant;
use types::DriveId;

const TICK: Duration = Duration::from_secs(1);
/// Outages are remembered for this many times `cluster.replace_after`.
const WINDOW_FACTOR: u32 = 6;
/// A node that is silent for less may be busy, or restarting.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// So many outages raise an alert.
const FLAPS_FOR_ALERT: usize = 3;
/// A node is taken out only after so many; repair replaces one that stays away.
const FLAPS_FOR_REMOVAL: usize = 5;
/// The pause between two checks whether one that is due can be taken out.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const OUTAGES_MAX: usize = 1000;
const ALERT_KINDS: [&str; 3] = ["drive_hung", "drive_flapping", "node_flapping"];

/// It outlives a tenure, since a voter that flaps may end each one.
static HISTORY: Mutex<History> = Mutex::new(History(BTreeMap::new()));

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Suspect {
    Drive(DriveId),
    Node(u32),
}

impl fmt::Display for Suspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Suspect::Drive(drive) => write!(f, "drive {}", drive_number(*drive)),
            Suspect::Node(node) => write!(f, "node {node}"),
        }
    }
}

impl Suspect {
    fn drives(self, map: &ClusterMap) -> Vec<DriveId> {
        let is_own = |id: &DriveId| self == Suspect::Drive(*id) || self == Suspect::Node(node_of_drive(*id));
        in_service(map).filter(is_own).collect()
    }
}

#[derive(Default)]
struct Outages {
    /// The last tick of each, and its length in ticks, so that a pause of this process counts for nothing.
    recent: VecDeque<(Instant, u32)>,
    is_out: bool,
}

struct History(BTreeMap<Suspect, Outages>);

impl History {
    /// Records one tick, and returns those that are `out` now and have been for long enough.
    fn tick(&mut self, out: &BTreeSet<Suspect>, now: Instant, limit: Duration) -> Vec<Suspect> {
        for suspect in out {
            self.0.entry(*suspect).or_default();
        }
        let mut due = Vec::new();
        self.0.retain(|suspect, Outages { recent, is_out }| {
            let was_out = std::mem::replace(is_out, out.contains(suspect));
            recent.retain(|(last, _)| now - *last <= limit * WINDOW_FACTOR);
            if *is_out {
                let ticks = if was_out { recent.pop_back().map_or(0, |(_, ticks)| ticks) } else { 0 };
                recent.push_back((now, ticks + 1));
                recent.drain(..recent.len().saturating_sub(OUTAGES_MAX));
                let is_often = matches!(suspect, Suspect::Drive(_)) || recent.len() >= FLAPS_FOR_REMOVAL;
                if is_often && TICK * recent.iter().map(|(_, ticks)| ticks).sum::<u32>() >= limit {
                    due.push(*suspect);
                }
            }
            !recent.is_empty()
        });
        due
    }

    fn alerts(&self, hung: &BTreeSet<DriveId>, map: &ClusterMap) -> Vec<(&'static str, Suspect, String)> {
        let hangs = "has not finished a write for over 10 s; check the disk and its link";
        let mut all: Vec<_> =
            hung.iter().map(|id| ("drive_hung", Suspect::Drive(*id), hangs.to_owned())).collect();
        for (suspect, outages) in &self.0 {
            let count = outages.recent.len();
            if count >= FLAPS_FOR_ALERT && !suspect.drives(map).is_empty() {
                let kind =
                    if matches!(suspect, Suspect::Drive(_)) { "drive_flapping" } else { "node_flapping" };
                let what = format!(
                    "has stopped answering {count} times; if this goes on, it is taken out of service"
                );
                all.push((kind, *suspect, what));
            }
        }
        all
    }
}

/// How many more failures the stripes survive without `leaving`; `None` if some would be unreadable, or if the drives in
/// `working` cannot take all its cells. `stored` is the bytes that they must hold then.
fn margin_without(
    map: &ClusterMap,
    leaving: &[DriveId],
    working: &BTreeSet<DriveId>,
    stored: u64,
) -> Option<usize> {
    let mut trial = map.clone();
    leaving.iter().try_for_each(|drive| trial.fail_drive(*drive)).ok()?;
    let margin = usize::try_from(trial.margin(|drive| working.contains(&drive))).ok()?;
    let others = trial.drives.iter_mut().filter(|drive| !working.contains(&drive.id));
    others.for_each(|drive| drive.state = DriveState::Failed);
    let fits = trial.replace_lost() == 0 && map.clone().drain(leaving, stored).is_ok();
    (fits && !leaving.is_empty()).then_some(margin)
}

/// Clears this module's alerts when the watchdog stops.
struct Raised;

impl Raised {
    fn set(&self, all: &[(&'static str, Suspect, String)]) {
        for old in alerts::raised().into_iter().filter(|old| ALERT_KINDS.contains(&old.kind)) {
            if !all.iter().any(|(kind, suspect, _)| *kind == old.kind && suspect.to_string() == old.subject) {
                alerts::clear(old.kind, &old.subject);
            }
        }
        for (kind, suspect, what) in all {
            alerts::raise(kind, &suspect.to_string(), Severity::Warning, format!("{suspect} {what}"));
        }
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        self.set(&[]);
    }
}

impl Worker {
    pub(super) async fn watch(&self, limit: Duration) {
        let (store, raised) = (self.keeper.store(), Raised);
        let mut next_attempt = Instant::now();
        loop {
            env::ticks::tick(TICK).await;
            let hung = store.hung_drives();
            let mut out: BTreeSet<_> =
                self.keeper.silent_nodes(SILENCE_MIN).into_iter().map(Suspect::Node).collect();
            if !hung.is_empty() && !store.is_overloaded() {
                out.extend(hung.iter().copied().map(Suspect::Drive));
            }
            let due = HISTORY.lock().tick(&out, Instant::now(), limit);
            if hung.is_empty() && HISTORY.lock().0.is_empty() {
                raised.set(&[]);
                continue;
            }
            let map = store.map();
            raised.set(&HISTORY.lock().alerts(&hung, &map));
            if due.is_empty() || Instant::now() < next_attempt {
                continue;
            }
            for suspect in due {
                match self.take_out(suspect).await {
                    Ok(()) => {
                        tracing::error!("{suspect} keeps failing to answer, and was taken out of service");
                        HISTORY.lock().0.remove(&suspect);
                    }
                    Err(error) => tracing::debug!(%error, "{suspect} cannot be taken out of service now"),
                }
            }
            next_attempt = Instant::now() + RETRY_PAUSE;
        }
    }

    async fn take_out(&self, suspect: Suspect) -> Result<(), Failure> {
        let store = self.keeper.store();
        let may_read = match suspect {
            Suspect::Drive(drive) => store.answers_reads(drive).await,
            // It has come back each time so far.
            Suspect::Node(_) => true,
        };
        let map = store.map();
        let stored = bytes_needed(&self.files, &map, map.scheme).await?;
        let (drives, working) = (suspect.drives(&map), &self.keeper.serving() - &store.hung_drives());
        match margin_without(&map, &drives, &working, stored) {
            None => Err("the other drives cannot do without it".into()),
            Some(0) if may_read => Err("it has the last parity of some stripes".into()),
            Some(_) => self.keeper.give_up(&drives).await,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use placement::{DomainId, DriveInfo, Scheme};

    /// The first second at which `suspect` is due, if it is out for `out` of every `period` seconds.
    fn first_due(suspect: Suspect, out: u32, period: u32) -> Option<u32> {
        let (mut history, start) = (History(BTreeMap::new()), Instant::now());
        (0..10_000).find(|second| {
            let now = (second % period < out).then_some(suspect).into_iter().collect();
            !history.tick(&now, start + TICK * *second, TICK * 600).is_empty()
        })
    }

    #[test]
    fn outages_add_up_and_are_forgotten() {
        let (drive, node) = (Suspect::Drive(DriveId(1)), Suspect::Node(2));
        assert_eq!(first_due(drive, 1, 1), Some(599));
        assert_eq!(first_due(drive, 30, 60), Some(19 * 60 + 29));
        assert_eq!(first_due(drive, 30, 600), None);
        assert_eq!(first_due(node, 1, 1), None, "repair replaces it, and takes it back when it returns");
        assert_eq!(first_due(node, 300, 400), Some(1600), "not before its fifth outage");
    }

    #[test]
    fn a_drive_stays_while_its_chunks_are_needed_or_have_no_other_place() {
        let drive = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 100, state: DriveState::Up };
        let check = |data, parity, drives: u32, first_working: u32, stored: u64| {
            let scheme = Scheme::new(data, parity).unwrap();
            let map = ClusterMap::create([1; 16], scheme, (0..drives).map(drive).collect()).unwrap();
            margin_without(&map, &[DriveId(0)], &(first_working..drives).map(DriveId).collect(), stored << 20)
        };
        assert_eq!(check(2, 1, 4, 1, 200), Some(0));
        assert_eq!(check(2, 1, 4, 1, 300), None, "no space");
        assert_eq!(check(2, 1, 3, 1, 0), None, "no spare");
        assert_eq!(check(2, 1, 6, 2, 0), None, "another drive is away");
        assert_eq!(check(1, 0, 4, 1, 0), None, "no parity");
        assert_eq!([check(4, 2, 8, 1, 0), check(4, 2, 8, 2, 0)], [Some(1), Some(0)]);
    }
}
