//! Withdraws a drive of a single node from the metadata when it hangs or its file system is full, provided that the
//! other drives suffice.
//!
//! Requests pay nothing for this. When a log write, a flush or a read lasts from one check to the next, all drives
//! with metadata are probed. A drive *hangs* if all of this holds:
//!
//! - That operation and the probe are both overdue.
//! - It has finished no chunk write meanwhile, so it is not just busy.
//! - Enough drives on other file systems have answered two later probes, so the machine is not just slow.
//!
//! Time is counted in checks, so a paused process loses no replica.

#[cfg(test)]
mod tests;

use super::withdrawal::Withdrawal;
use super::{DriveManager, DriveSet};
use crate::bays::{Bay, OpenDrive};
use crate::headrooms::{Headrooms, Need};
use crate::shards;
use drive::log::{LogWrite, ShardLog};
use futures_util::FutureExt;
use metadata::ReplicaStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use types::DriveId;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The age at which a write or a probe is overdue. With the two checks that notice a late write, that makes 5 s.
const OVERDUE_CHECKS: u64 = 8;
/// How long a withdrawn drive must work before it returns: a minute, doubled for each earlier withdrawal.
const RECOVERY_CHECKS: u64 = 120;
const DOUBLINGS_MAX: u32 = 6;
/// Earlier withdrawals stop counting after a day without trouble.
const FORGET_CHECKS: u64 = 24 * 60 * RECOVERY_CHECKS;

pub(crate) struct Watchdog {
    manager: Arc<DriveManager>,
    headrooms: Arc<Headrooms>,
    /// The number of the current check.
    now: u64,
    watches: BTreeMap<DriveId, Watch>,
}

/// What is known of one drive.
#[derive(Default)]
struct Watch {
    /// Its file system. The headrooms forget that when a part of the drive fails.
    device: Option<u64>,
    /// An empty write, which ends when the log has finished the writes before it. It does not reach the disk.
    barrier: Option<JoinHandle<()>>,
    /// How many checks in a row have seen this barrier, and a flush or a late read, while `chunks` stayed the same.
    log_checks: u64,
    other_checks: u64,
    chunks: u64,
    /// The probe in progress, and the check that started it.
    probe: Option<(u64, JoinHandle<bool>)>,
    /// The checks that started the last two successful probes, the older first.
    answered: [u64; 2],
    /// For how many checks in a row the drive has answered and has had space.
    good_checks: u64,
    /// How often it has been withdrawn.
    withdrawals: u32,
}

impl Watch {
    fn collect_probe(&mut self) {
        if let Some((started, probe)) = self.probe.take_if(|(_, probe)| probe.is_finished())
            && matches!(probe.now_or_never(), Some(Ok(true)))
        {
            self.answered = [self.answered[1], started];
        }
    }

    /// Brings [`Watch::stall`] up to date.
    fn observe(&mut self, open: &OpenDrive, log: Option<ShardLog>) {
        let chunks = open.chunks.stat().chunks;
        let is_waiting = open.map.is_flushing()
            || open.map.is_late()
            || log.as_ref().is_some_and(|log| log.disk().is_late());
        if std::mem::replace(&mut self.chunks, chunks) != chunks {
            (self.log_checks, self.other_checks) = (0, 0);
        }
        if self.barrier.as_ref().is_none_or(JoinHandle::is_finished) {
            self.barrier = log.map(|log| {
                env::spawn(async move {
                    // The shards notice a log that has failed.
                    let _ = log.write_durably(LogWrite::default()).await;
                })
            });
            self.log_checks = 0;
        }
        self.log_checks += 1;
        self.other_checks = if is_waiting { self.other_checks + 1 } else { 0 };
    }

    /// The checks since the drive began a read or write of metadata, or last finished a write of chunks.
    fn stall(&self) -> u64 {
        self.log_checks.max(self.other_checks).saturating_sub(1)
    }

    /// The age of the probe in progress, or 0.
    fn delay(&self, now: u64) -> u64 {
        self.probe.as_ref().map_or(0, |(started, _)| now - started)
    }
}

/// The bays whose drives are open.
fn open_drives(set: &DriveSet) -> impl Iterator<Item = (&Bay, &Arc<OpenDrive>)> {
    set.bays.iter().filter_map(|bay| Some((bay, bay.open.as_ref().ok()?)))
}

/// The log of any shard on a drive. All shards share its queue and its threads.
fn any_log(set: &DriveSet, open: &OpenDrive) -> Option<ShardLog> {
    let (_, _, shard) = set.layout.slots.runs().next()?;
    Some(open.log_replica(shard, 0)?.log)
}

impl Watchdog {
    /// Checks the drives until the result is dropped. It has a thread of its own, because readers block the workers of
    /// the runtime while a shard is reopened, and the shard may be waiting for the drive that hangs.
    pub(crate) fn start(manager: Arc<DriveManager>, headrooms: Arc<Headrooms>) -> oneshot::Sender<()> {
        let (workers, (running, mut stopped)) = (manager.settings.platform.workers(), oneshot::channel());
        let mut watchdog = Watchdog { manager, headrooms, now: 0, watches: BTreeMap::new() };
        let started = workers.start("watchdog", async move {
            while tokio::time::timeout(CHECK_INTERVAL, &mut stopped).await.is_err() {
                watchdog.check();
            }
            watchdog.headrooms.set_needs(&BTreeMap::new());
        });
        if let Err(error) = started {
            tracing::error!(%error, "cannot start the watchdog; a hung or full drive will stop the metadata");
        }
        running
    }

    /// Never waits for a disk.
    fn check(&mut self) {
        self.now += 1;
        let set = self.manager.current();
        let status = shards::last_replica_status(&self.manager.shards);
        self.watch_drives(&set);
        let (mut needs, mut withdrawn, mut recovered) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        let mut hung = Vec::new();
        for (bay, open) in open_drives(&set) {
            let drive = bay.drive;
            // Where the metadata fill all drives alike, a withdrawal would give up redundancy for nothing.
            let has_space_elsewhere = set.has_enough_on(&status, |other| {
                self.are_apart(drive, other) && self.headrooms.has_plenty(other)
            });
            let Some(reason) = self.decide(&set, &status, drive, has_space_elsewhere) else {
                needs.insert(drive, if has_space_elsewhere { Need::Dispensable } else { Need::Needed });
                continue;
            };
            // Another drive may have failed since the decision, and left the last copy on this one.
            let is_spared = set.has_enough_on(&status, |_| true);
            needs.insert(drive, if is_spared { Need::Withdrawn } else { Need::Needed });
            if reason == Withdrawal::Recovered {
                recovered.push(drive);
            } else if is_spared {
                let placements = set.layout.log_replicas.iter().chain(&set.layout.store_replicas);
                withdrawn
                    .extend(placements.filter(|at| at.drive == drive).map(|at| open.incarnation(at.since)));
                hung.extend((reason == Withdrawal::Hung).then_some(open));
            }
        }
        let is_undecided = self.watches.iter().any(|(drive, watch)| {
            (1..=2 * OVERDUE_CHECKS).contains(&watch.delay(self.now)) && set.withdrawal(*drive).is_none()
        });
        set.withdrawals.is_undecided.store(is_undecided, Ordering::Relaxed);
        self.headrooms.set_needs(&needs);
        shards::withdraw(&self.manager.shards, &withdrawn);
        for open in hung {
            open.map.interrupt();
            if let Some(log) = any_log(&set, open) {
                log.disk().interrupt();
            }
        }
        // Last, or the shards could be reopened without these drives.
        for drive in recovered {
            set.withdrawals.drives.lock().entry(drive).and_modify(|it| *it = Withdrawal::Recovered);
        }
    }

    /// Brings the watches up to date, and starts the probes that are needed.
    fn watch_drives(&mut self, set: &DriveSet) {
        let present: BTreeSet<DriveId> = open_drives(set).map(|(bay, _)| bay.drive).collect();
        self.watches.retain(|drive, _| present.contains(drive));
        set.withdrawals.drives.lock().retain(|drive, _| present.contains(drive));
        let devices: BTreeSet<u64> = self.watches.values().filter_map(|watch| watch.device).collect();
        // A log that moves is filled on a drive that has no metadata yet.
        let (mut is_any_late, is_changing) = (false, self.manager.changing.try_lock().is_err());
        for (bay, open) in open_drives(set) {
            let watch = self.watches.entry(bay.drive).or_default();
            watch.device = self.headrooms.device(bay.drive).or(watch.device);
            watch.collect_probe();
            // Drives on one file system hang together.
            if devices.len() > 1 {
                let may_have_log = is_changing || set.layout.has_metadata(bay.drive);
                watch.observe(open, may_have_log.then(|| any_log(set, open)).flatten());
                is_any_late |= watch.stall() > 0 && set.withdrawal(bay.drive).is_none();
            }
            let is_good = watch.delay(self.now) < OVERDUE_CHECKS / 2 && !self.headrooms.is_full(bay.drive);
            watch.good_checks = if is_good { watch.good_checks + 1 } else { 0 };
            if watch.good_checks == FORGET_CHECKS {
                watch.withdrawals = 0;
            }
        }
        for (bay, open) in open_drives(set) {
            let watch = self.watches.entry(bay.drive).or_default();
            let is_wanted = set.withdrawal(bay.drive).is_some()
                || watch.stall() > 0
                || is_any_late && set.layout.has_metadata(bay.drive);
            if is_wanted && watch.probe.is_none() {
                let (map, workers) = (open.map.clone(), self.manager.settings.platform.workers());
                let log = any_log(set, open);
                let probe = workers.blocking(move || {
                    if let Some(log) = log {
                        log.disk().wait_for_late();
                    }
                    map.probe().is_ok()
                });
                watch.probe = Some((self.now, probe));
            }
        }
    }

    /// Whether two drives are known to be on different file systems.
    fn are_apart(&self, one: DriveId, other: DriveId) -> bool {
        let [one, other] = [one, other].map(|drive| self.watches.get(&drive).and_then(|watch| watch.device));
        one.zip(other).is_some_and(|(one, other)| one != other)
    }

    /// Records that `drive` is withdrawn, if it must and can be. Returns its state; the caller records a recovery.
    fn decide(
        &mut self,
        set: &DriveSet,
        status: &[ReplicaStatus],
        drive: DriveId,
        has_space_elsewhere: bool,
    ) -> Option<Withdrawal> {
        let (watch, before) = (self.watches.get(&drive)?, set.withdrawal(drive));
        if before.is_some() {
            let pause = RECOVERY_CHECKS << watch.withdrawals.saturating_sub(1).min(DOUBLINGS_MAX);
            // If the other drives no longer suffice, it returns as soon as it works.
            let pause = if set.has_enough_on(status, |_| true) { pause } else { OVERDUE_CHECKS };
            if watch.good_checks >= pause {
                return Some(Withdrawal::Recovered);
            }
        }
        let delay = watch.delay(self.now);
        let has_overtaken = |other: DriveId| {
            self.are_apart(drive, other)
                && self.watches.get(&other).is_some_and(|other| other.answered[0] > self.now - delay)
        };
        let is_stuck = || watch.stall() >= OVERDUE_CHECKS && set.has_enough_on(status, has_overtaken);
        let reason = if delay >= OVERDUE_CHECKS && (before.is_some() || is_stuck()) {
            Withdrawal::Hung
        } else if self.headrooms.is_full(drive) && (before.is_some() || has_space_elsewhere) {
            Withdrawal::Full
        } else {
            return before;
        };
        let watch = self.watches.get_mut(&drive)?;
        watch.good_checks = 0;
        watch.withdrawals += u32::from(before.is_none());
        if before != Some(reason) {
            tracing::error!(drive = drive.0, ?reason, "withdrawing a drive from the metadata");
            set.withdrawals.drives.lock().insert(drive, reason);
        }
        Some(reason)
    }
}
