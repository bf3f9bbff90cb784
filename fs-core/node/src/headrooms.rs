//! Manages the headroom of all drives: releases it in steps when a file system fills up, reserves it again
//! when space returns, and reports which changes are still allowed.
//!
//! A file system may take minutes to answer, so each drive has a polling thread and callers get its latest
//! result. A drive that stops answering is ignored.

use drive::headroom::Headroom;
use frontend::Room;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use types::DriveId;

/// The space that must stay free on a file system, as a fraction of the headroom: logs and stores write into
/// it until more is released.
const SPARE_DIVISOR: u64 = 4;
/// A file system is far from full while it has this many times the headroom free.
const PLENTY_FACTOR: u64 = 4;
/// The shortest time between two releases. Other programs may take released space at once, so it is released
/// slowly enough that they get ENOSPC before all of it is gone.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval of a nearly full file system when no caller asks for the status.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The polling interval of a file system that cannot fill within that time.
const AMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The least age at which a query triggers a new poll: as a duration, and as a multiple of the last poll's
/// duration.
const MIN_AGE: Duration = Duration::from_millis(1);
const MIN_AGE_FACTOR: u32 = 50;
/// Bytes per millisecond. No file system fills faster, so a result with much free space stays valid longer.
const FILL_BYTES_PER_MS: u64 = 10 << 20;
/// A drive whose last poll is this old is ignored.
const STALE_AFTER: Duration = Duration::from_secs(3);
/// The interval at which the set of drives is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// The headrooms of all drives of this node.
pub struct Headrooms {
    pollers: Mutex<BTreeMap<DriveId, Poller>>,
    shares: Arc<Shares>,
    stale_after: Duration,
}

/// The result of a poll.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpaceStatus {
    /// The operations that the free space allows.
    pub room: Room,
    /// Bytes that logs and stores may still use on the fullest file system before only removals are allowed.
    pub left: u64,
}

impl SpaceStatus {
    /// The status of an absent drive, which cannot be full.
    const ABSENT: SpaceStatus = SpaceStatus { room: Room::Ample, left: u64::MAX };

    /// How long this result stays valid at the fastest fill rate.
    fn valid_for(self) -> Duration {
        // A failed poll says nothing about the free space.
        let limit = if self == SpaceStatus::ABSENT { POLL_INTERVAL } else { AMPLE_INTERVAL };
        Duration::from_millis(self.left / FILL_BYTES_PER_MS).min(limit)
    }

    fn worst(self, other: SpaceStatus) -> SpaceStatus {
        SpaceStatus { room: self.room.min(other.room), left: self.left.min(other.left) }
    }
}

/// Whether the metadata need space on a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// They do.
    Needed,
    /// The drive will be withdrawn if it fills up. Its headroom lasts until then.
    Dispensable,
    /// No metadata are written to the drive.
    Withdrawn,
}

/// A drive's polling thread, which ends some time after this is dropped.
struct Poller {
    need: Need,
    thread: Thread,
    shared: Arc<PollerState>,
}

struct PollerState {
    /// `None` before the first poll.
    last: Mutex<Option<Sample>>,
    stopped: AtomicBool,
}

#[derive(Clone, Copy)]
struct Sample {
    status: SpaceStatus,
    at: Instant,
    /// When the result expires.
    until: Instant,
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        self.thread.unpark();
    }
}

impl Poller {
    /// Starts a thread that calls `poll` repeatedly.
    fn start(mut poll: impl FnMut() -> SpaceStatus + Send + 'static) -> io::Result<Poller> {
        let shared = Arc::new(PollerState { last: Mutex::new(None), stopped: AtomicBool::new(false) });
        let local = shared.clone();
        let poll_loop = move || {
            while !local.stopped.load(Ordering::Relaxed) {
                let begin = Instant::now();
                let (status, at) = (poll(), Instant::now());
                let until = at + MIN_AGE.max((at - begin) * MIN_AGE_FACTOR).max(status.valid_for());
                *local.last.lock() = Some(Sample { status, at, until });
                thread::park_timeout(POLL_INTERVAL.max(until - at));
                // A query may unpark the thread before the result expires.
                while Instant::now() < until && !local.stopped.load(Ordering::Relaxed) {
                    thread::park_timeout(until.saturating_duration_since(Instant::now()));
                }
            }
        };
        let thread = env::threads::spawn("headroom", poll_loop)?.thread().clone();
        Ok(Poller { need: Need::Needed, thread, shared })
    }

    /// The latest result; `None` if there is none younger than `stale_after`.
    fn status(&self, stale_after: Duration) -> Option<SpaceStatus> {
        let last = (*self.shared.last.lock())?;
        let now = Instant::now();
        if now >= last.until {
            self.thread.unpark();
        }
        (now.duration_since(last.at) < stale_after).then_some(last.status)
    }
}

impl Headrooms {
    /// Starts polling these drives. Returns once every responsive drive has been polled.
    pub fn new(drives: BTreeMap<DriveId, Headroom>) -> Headrooms {
        let headrooms =
            Headrooms { pollers: Mutex::default(), shares: Arc::default(), stale_after: STALE_AFTER };
        headrooms.start_polling(drives);
        headrooms
    }

    /// [`Headrooms::new`] in place.
    pub(crate) fn start_polling(&self, drives: BTreeMap<DriveId, Headroom>) {
        self.update(drives);
        wait_for(STALE_AFTER, || {
            self.pollers.lock().values().all(|poller| poller.shared.last.lock().is_some())
        });
    }

    /// The latest status of the fullest drive that the metadata need.
    pub fn status(&self) -> SpaceStatus {
        // A drive is dispensable only while the others stay.
        let (mut worst, mut can_spare) = (SpaceStatus::ABSENT, true);
        for poller in self.pollers.lock().values().filter(|poller| poller.need != Need::Withdrawn) {
            let Some(status) = poller.status(self.stale_after) else { continue };
            if can_spare && status.left == 0 && poller.need == Need::Dispensable {
                can_spare = false;
            } else {
                worst = worst.worst(status);
            }
        }
        worst
    }

    /// Records which drives the metadata need. Those that `needs` lacks are needed.
    pub(crate) fn set_needs(&self, needs: &BTreeMap<DriveId, Need>) {
        for (drive, poller) in self.pollers.lock().iter_mut() {
            poller.need = needs.get(drive).copied().unwrap_or(Need::Needed);
        }
    }

    /// The file system of `drive`, if it is known.
    pub(crate) fn device(&self, drive: DriveId) -> Option<u64> {
        self.shares.0.lock().get(&drive)?.device
    }

    /// Whether the file system of `drive` is known to be far from full.
    pub(crate) fn has_plenty(&self, drive: DriveId) -> bool {
        let whole = self.shares.0.lock().get(&drive).map(|share| share.whole);
        let status = self.pollers.lock().get(&drive).and_then(|poller| poller.status(self.stale_after));
        status.zip(whole).is_some_and(|(status, whole)| status.left >= PLENTY_FACTOR * whole)
    }

    /// Whether the file system of `drive` has no space for new metadata.
    pub fn is_full(&self, drive: DriveId) -> bool {
        let status = self.pollers.lock().get(&drive).and_then(|poller| poller.status(self.stale_after));
        status.is_some_and(|status| status.left == 0)
    }

    /// Replaces the set of polled drives.
    fn update(&self, drives: BTreeMap<DriveId, Headroom>) {
        let mut pollers = self.pollers.lock();
        pollers.retain(|drive, _| drives.contains_key(drive));
        self.shares.0.lock().retain(|drive, _| drives.contains_key(drive));
        let new: Vec<_> = drives.into_iter().filter(|(drive, _)| !pollers.contains_key(drive)).collect();
        new.iter().for_each(|(drive, headroom)| self.shares.add(*drive, headroom.whole));
        for (drive, headroom) in new {
            match Poller::start(drive_poll(drive, headroom, self.shares.clone())) {
                Ok(poller) => drop(pollers.insert(drive, poller)),
                Err(error) => {
                    tracing::warn!(drive = drive.0, %error, "cannot start monitoring metadata space")
                }
            }
        }
    }
}

/// Periodically refreshes the set of polled drives from `drives`.
pub async fn run(headrooms: Arc<Headrooms>, drives: impl Fn() -> BTreeMap<DriveId, Headroom>) {
    let mut ticks = tokio::time::interval(REFRESH_INTERVAL);
    loop {
        env::ticks::tick_of(&mut ticks).await;
        headrooms.update(drives());
    }
}

/// Polls until `done` is true or `limit` has passed.
fn wait_for(limit: Duration, done: impl Fn() -> bool) {
    let begin = Instant::now();
    while !done() && begin.elapsed() < limit {
        thread::sleep(MIN_AGE);
    }
}

/// Each drive's full headroom and file system. Drives on one file system share its free space in proportion.
#[derive(Default)]
struct Shares(Mutex<BTreeMap<DriveId, Share>>);

#[derive(Clone, Copy)]
struct Share {
    /// `None` until known; the drive then counts against no other drive's share.
    device: Option<u64>,
    whole: u64,
}

impl Shares {
    fn add(&self, drive: DriveId, whole: u64) {
        self.0.lock().insert(drive, Share { device: None, whole });
    }

    /// Records the file system that `drive` is on.
    fn place(&self, drive: DriveId, device: u64) {
        if let Some(share) = self.0.lock().get_mut(&drive) {
            share.device = Some(device);
        }
    }

    /// Waits until every drive's file system is known, but only briefly for an unresponsive drive.
    fn wait_for_devices(&self) {
        wait_for(STALE_AFTER / 2, || self.0.lock().values().all(|share| share.device.is_some()));
    }

    /// The sum of the full headrooms of all drives on the file system of `drive`.
    fn all(&self, drive: DriveId, device: u64) -> u64 {
        self.place(drive, device);
        let shares = self.0.lock();
        let local = shares.values().filter(|share| share.device == Some(device));
        local.map(|share| share.whole).sum()
    }
}

/// Returns a function that polls a drive's headroom and logs changes of its status.
fn drive_poll(drive: DriveId, headroom: Headroom, shares: Arc<Shares>) -> impl FnMut() -> SpaceStatus + Send {
    let (mut released_at, mut before, mut registered) = (None, Room::Ample, false);
    move || {
        if !std::mem::replace(&mut registered, true)
            && let Ok(left) = headroom.left()
        {
            shares.place(drive, left.device);
            shares.wait_for_devices();
        }
        let status = poll(&headroom, |device| shares.all(drive, device), &mut released_at);
        let status = status.unwrap_or_else(|error| {
            tracing::debug!(drive = drive.0, %error, "cannot poll metadata space");
            SpaceStatus::ABSENT
        });
        if status.room != before {
            tracing::warn!(drive = drive.0, room = ?status.room, "metadata space status changed");
        }
        before = status.room;
        status
    }
}

/// Releases just enough headroom to open the data directory `path`. Call it before opening anything there.
pub fn release_for_startup(path: &Path) -> io::Result<()> {
    let mut drives = BTreeMap::new();
    for (number, entry) in (0..).zip(std::fs::read_dir(path)?) {
        let path = entry?.path();
        if path.join(drive::headroom::FILE).exists() {
            let mut headroom = Headroom::of(&path, 0);
            headroom.whole = headroom.whole.max(headroom.held()?);
            drives.insert(DriveId(number), headroom);
        }
    }
    let shares = Shares::default();
    for (drive, headroom) in &drives {
        shares.add(*drive, headroom.whole);
        shares.place(*drive, headroom.left()?.device);
    }
    for (drive, headroom) in &drives {
        poll(headroom, |device| shares.all(*drive, device), &mut None)?;
    }
    Ok(())
}

/// Polls a drive's file system and resizes its headroom if needed. `all` returns the sum of the full
/// headrooms on that file system; `released_at` is the time of the last release.
fn poll(
    headroom: &Headroom,
    all: impl FnOnce(u64) -> u64,
    released_at: &mut Option<Instant>,
) -> io::Result<SpaceStatus> {
    let (left, held) = (headroom.left()?, headroom.held()?);
    // A removed drive is polled until the next refresh of the set.
    if held == 0 && headroom.is_drive_erased() {
        return Ok(SpaceStatus::ABSENT);
    }
    let (whole, now) = (headroom.whole, Instant::now());
    let (all, spare) = (all(left.device).max(whole).max(1), whole / SPARE_DIVISOR);
    // Not more than `free`.
    let share = |free: u64| (u128::from(free) * u128::from(whole) / u128::from(all)) as u64;
    let mut wanted = wanted(share(left.bytes), held, whole, spare);
    if wanted < held.min(whole) {
        match released_at {
            Some(at) if now.duration_since(*at) < RELEASE_INTERVAL => wanted = held,
            _ => *released_at = Some(now),
        }
    }
    let (free, held) = if wanted == held {
        (left.bytes, held)
    } else {
        if let Err(error) = headroom.hold(wanted) {
            tracing::debug!(?headroom, %error, "cannot resize the metadata headroom");
        }
        (headroom.left()?.bytes, headroom.held()?)
    };
    let room = room(share(free), held, whole, spare);
    let left = if room == Room::Ample { free.saturating_sub(all / SPARE_DIVISOR) } else { 0 };
    Ok(SpaceStatus { room, left })
}

/// The bytes to reserve, given the drive's share of the free space.
fn wanted(free: u64, held: u64, whole: u64, spare: u64) -> u64 {
    if free < spare {
        held.saturating_sub(spare - free)
    } else if held > whole {
        whole
    } else {
        // Leave a margin, or the space would have to be released again at once.
        whole.min(held + free.saturating_sub(spare * 2))
    }
}

fn room(free: u64, held: u64, whole: u64, spare: u64) -> Room {
    if held >= whole && free >= spare {
        Room::Ample
    } else if free >= spare / 4 {
        // The lower half of the headroom is kept for changes that free space.
        if held + free.min(spare) >= whole / 2 { Room::Scarce } else { Room::Freeing }
    } else {
        Room::None
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::sync::mpsc;

    const M: u64 = 1 << 20;

    fn make_drive(path: &Path) {
        std::fs::create_dir_all(path).unwrap();
        std::fs::write(path.join("identity"), []).unwrap();
    }

    #[test]
    fn a_late_poll_leaves_an_erased_drive_empty() {
        let dir = tempfile::tempdir().unwrap();
        make_drive(dir.path());
        let mut poll = drive_poll(DriveId(0), Headroom::of(dir.path(), 0), Arc::default());
        assert_ne!(poll(), SpaceStatus::ABSENT);
        for name in ["identity", drive::headroom::FILE] {
            std::fs::remove_file(dir.path().join(name)).unwrap();
        }
        assert_eq!(poll(), SpaceStatus::ABSENT);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn headroom_is_released_when_needed_and_reserved_again() {
        // Free and reserved space, then the expected reservation and allowed changes.
        for (free, held, expected, allowed) in [
            (1000, 64, 64, Room::Ample),
            (16, 64, 64, Room::Ample),
            (10, 64, 58, Room::Scarce),
            (0, 64, 48, Room::Scarce),
            (0, 17, 1, Room::Freeing),
            (0, 10, 0, Room::Freeing),
            (0, 32, 16, Room::Scarce),
            (0, 2, 0, Room::None),
            (20, 30, 30, Room::Scarce),
            (40, 30, 38, Room::Scarce),
            (100, 30, 64, Room::Ample),
        ] {
            let wanted = wanted(free * M, held * M, 64 * M, 16 * M);
            assert_eq!(wanted, expected * M, "{free} {held}");
            assert_eq!(room((free + held) * M - wanted, wanted, 64 * M, 16 * M), allowed, "{free} {held}");
        }
    }

    proptest! {
        #[test]
        fn a_reservation_leaves_a_margin_and_releases_needed_space(
            free in 0..200u64, held in 0..80u64, whole in 16..64u64, spare in 1..32u64,
        ) {
            let wanted = wanted(free, held, whole, spare);
            let after = free + held - wanted;
            prop_assert!(wanted <= held.max(whole));
            prop_assert!(after >= spare.min(free + held), "{wanted} bytes stay reserved although needed");
            prop_assert!(wanted <= held || after >= spare * 2, "the free margin was reserved");
        }
    }

    #[test]
    fn a_drive_reserves_its_headroom_and_startup_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("drive-0");
        make_drive(&path);
        // Large enough for more than the minimum headroom.
        let headroom = Headroom::of(&path, 2 << 30);
        let headrooms = Headrooms::new(BTreeMap::from([(DriveId(0), headroom.clone())]));
        assert_eq!(headroom.held().unwrap(), headroom.whole);
        let status = headrooms.status();
        assert!(status.room == Room::Ample && status.left > 0, "{status:?}");
        drop(headrooms);
        release_for_startup(dir.path()).unwrap();
        assert_eq!(headroom.held().unwrap(), headroom.whole, "no release was needed");
        std::fs::remove_dir_all(&path).unwrap();
        let status = drive_poll(DriveId(0), headroom, Arc::default())();
        assert_eq!(status, SpaceStatus::ABSENT, "a drive that is gone is not full");
    }

    #[test]
    fn drives_on_one_file_system_share_it() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["a", "b"].map(|name| dir.path().join(name));
        paths.iter().for_each(|path| make_drive(path));
        let drives: BTreeMap<_, _> =
            (0..).map(DriveId).zip(paths.iter().map(|path| Headroom::of(path, 0))).collect();
        let headrooms = Headrooms::new(drives.clone());
        assert_eq!(headrooms.shares.0.lock().len(), 2);
        let device = drives[&DriveId(0)].left().unwrap().device;
        assert_eq!(headrooms.shares.all(DriveId(0), device), 64 * M);
        headrooms.update(BTreeMap::from([(DriveId(1), drives[&DriveId(1)].clone())]));
        assert_eq!(headrooms.shares.all(DriveId(1), device), 32 * M);
    }

    #[test]
    fn an_unpolled_drive_does_not_reduce_other_shares() {
        let shares = Shares::default();
        (0..6).for_each(|drive| shares.add(DriveId(drive), 32 * M));
        assert_eq!(shares.all(DriveId(3), 7), 32 * M);
        assert_eq!(shares.all(DriveId(4), 8), 32 * M);
        assert_eq!(shares.all(DriveId(5), 7), 64 * M);
    }

    #[test]
    fn a_hung_drive_does_not_block_polling_of_others() {
        let dir = tempfile::tempdir().unwrap();
        make_drive(dir.path());
        let shares = Arc::new(Shares::default());
        (0..2).for_each(|drive| shares.add(DriveId(drive), 32 * M));
        let begin = Instant::now();
        let status = drive_poll(DriveId(0), Headroom::of(dir.path(), 0), shares)();
        assert!(status != SpaceStatus::ABSENT && begin.elapsed() < STALE_AFTER, "{status:?}");
    }

    #[test]
    fn queries_trigger_no_polls_while_space_is_ample() {
        let polls = Arc::new(std::sync::atomic::AtomicU32::new(0));
        let counted = polls.clone();
        let left = SpaceStatus { room: Room::Ample, left: FILL_BYTES_PER_MS * 1000 };
        let poller = Poller::start(move || {
            counted.fetch_add(1, Ordering::Relaxed);
            left
        })
        .unwrap();
        let begin = Instant::now();
        while begin.elapsed() < POLL_INTERVAL * 4 {
            poller.status(STALE_AFTER);
            thread::yield_now();
        }
        let limit = begin.elapsed().as_nanos() / AMPLE_INTERVAL.as_nanos() + 1;
        assert!(u128::from(polls.load(Ordering::Relaxed)) <= limit);
        assert_eq!((left.valid_for(), SpaceStatus::ABSENT.valid_for()), (AMPLE_INTERVAL, POLL_INTERVAL));
        assert_eq!(SpaceStatus { left: 0, ..left }.valid_for(), Duration::ZERO);
        assert_eq!(SpaceStatus { left: FILL_BYTES_PER_MS * 7, ..left }.valid_for(), Duration::from_millis(7));
    }

    #[test]
    fn only_one_dispensable_drive_may_be_full() {
        let (headrooms, full) =
            (Headrooms::new(BTreeMap::new()), SpaceStatus { room: Room::Scarce, left: 0 });
        let headrooms = Headrooms { stale_after: Duration::MAX, ..headrooms };
        for drive in [DriveId(0), DriveId(1)] {
            headrooms.pollers.lock().insert(drive, Poller::start(move || full).unwrap());
            while !headrooms.is_full(drive) {
                thread::yield_now();
            }
        }
        let status = |needs: [Need; 2]| {
            headrooms.set_needs(&(0..).map(DriveId).zip(needs).collect());
            headrooms.status()
        };
        assert_eq!(status([Need::Withdrawn, Need::Dispensable]), SpaceStatus::ABSENT);
        assert_eq!(status([Need::Dispensable, Need::Dispensable]), full);
        assert_eq!(status([Need::Withdrawn, Need::Needed]), full);
    }

    /// A failing device behaves like this. Callers do not wait for it, and it is eventually ignored.
    #[test]
    fn a_hung_file_system_blocks_no_caller() {
        let (answer, answers) = mpsc::sync_channel(1);
        let poller = Poller::start(move || answers.recv().unwrap_or(SpaceStatus::ABSENT)).unwrap();
        let headrooms = Headrooms {
            pollers: Mutex::new(BTreeMap::from([(DriveId(0), poller)])),
            shares: Arc::default(),
            stale_after: Duration::from_millis(300),
        };
        assert_eq!(headrooms.status(), SpaceStatus::ABSENT);
        let full = SpaceStatus { room: Room::None, left: 0 };
        answer.send(full).unwrap();
        let wait = |status: SpaceStatus| {
            while headrooms.status() != status {
                thread::yield_now();
            }
        };
        wait(full);
        wait(SpaceStatus::ABSENT);
        // It was only slow.
        answer.send(full).unwrap();
        wait(full);
        drop(answer);
    }
}
