//! Folding: small writes that are kept with the metadata go into stripes, many of them into one.
//!
//! A stripe is written first; the command that lets extents point into it moves only what is still as it was
//! seen, so that nobody has to wait for this and this waits for nobody.

use super::pace::{Activity, Pace};
use crate::{Frontend, Inner, Purpose, Room, Shards, StripeError, Stripes};
use bytes::{Bytes, BytesMut};
use namespace::Move;
use namespace::queries::accounts;
use namespace::queries::unfolded::{Look, Run, runs};
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use types::{FileId, FsError, FsId, Slot, Time};

/// Time between two looks for slots with enough to fold: what is folded soon is in no table of the map.
const PERIOD: Duration = Duration::from_millis(250);
/// With so many bytes to be folded in all, none is too young; and with so many nothing is spread over time.
const UNFOLDED_MAX: u64 = 256 << 20;
const UNFOLDED_MANY: u64 = 64 << 20;
/// Extents looked at in one step: others may wait for the processor as long.
const LOOK: usize = 4;
/// Seconds in which what waits goes when nobody reads or writes.
const DRAINED: f64 = 3.0;
/// Moves of one command, and extents that they replace. A machine accepts ten times as many; but for 5 ms, which that takes,
/// everybody else would wait. Fewer where nothing hurries: a shard does one command after the other, and a write waits for the one before it.
const MOVES: usize = 12;
const MOVES_ASIDE: usize = 5;
const EXTENTS: usize = 320;
/// Pause after an error.
const PATIENCE: Duration = Duration::from_secs(10);
/// The longest pause after a stripe.
const REST_MAX: Duration = Duration::from_secs(1);

pub(super) async fn run<S: Shards, D: Stripes>(weak: Weak<Inner<S, D>>, users: Arc<Activity>) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut looked, mut pace) =
        (HashMap::new(), Pace::beside(users, |users| users.kept.load(Ordering::Relaxed)));
    loop {
        ticks.tick().await;
        let Some(inner) = weak.upgrade() else { return };
        // Ends before the pause: nobody could close a frontend that waits here.
        let folded = Frontend(inner).fold_due(&mut looked, &mut pace).await;
        if let Err(error) = folded {
            match error {
                FsError::NoSpace => tracing::debug!("no room to fold small writes into stripes"),
                error => tracing::warn!(%error, "small writes not folded; it is tried again"),
            }
            tokio::time::sleep(PATIENCE).await;
        }
    }
}

/// What became of an attempt to fold.
enum Folded {
    Done,
    /// Only shorter stripes are taken now.
    Narrow(usize),
}

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// Folds what has not changed for `age`, in every slot that has enough of it for a stripe. It is also done
    /// without being asked.
    ///
    /// # Errors
    /// Those of reading the metadata and of writing stripes; what was folded before stays so.
    pub async fn fold(&self, age: Duration) -> Result<(), FsError> {
        for slot in self.with_ledger(|sums| sums.slots.keys().copied().collect::<Vec<_>>()).await? {
            self.fold_slot(slot, age, &mut Pace::awaited()).await?;
        }
        Ok(())
    }

    /// Folds in the slots whose turn it is: where much waits at once, else when it was not looked at for a while.
    async fn fold_due(&self, looked: &mut HashMap<Slot, Duration>, pace: &mut Pace) -> Result<(), FsError> {
        if self.0.stripes.metadata_room() < Room::Scarce {
            return Ok(());
        }
        let (age, many) = (self.0.options.fold_age, self.0.options.fold_bytes);
        let (enough, now) = (self.0.stripes.stripe_bytes_full() as u64, self.0.clock.monotonic());
        let due = self.with_ledger(|sums| {
            let all = sums.total.unfolded_bytes >= UNFOLDED_MAX;
            looked.retain(|slot, _| sums.slots.contains_key(slot));
            let with = sums.slots.iter().filter(|(_, account)| account.unfolded_bytes >= enough);
            let turn = |slot: &Slot| looked.get(slot).is_none_or(|at| now.saturating_sub(*at) >= age);
            let due = with.filter_map(|(slot, account)| match all || account.unfolded_bytes >= many {
                true => Some((*slot, Duration::ZERO)),
                false => turn(slot).then_some((*slot, age)),
            });
            due.collect::<Vec<_>>()
        });
        let due = due.await?;
        self.catch_up_with_writes(pace).await?;
        for (slot, age) in due {
            looked.insert(slot, now);
            self.fold_slot(slot, age, pace).await?;
        }
        Ok(())
    }

    async fn catch_up_with_writes(&self, pace: &mut Pace) -> Result<(), FsError> {
        match self.with_ledger(|sums| sums.total.unfolded_bytes).await? {
            UNFOLDED_MANY.. => pace.hurry(),
            waiting => pace.catch_up(waiting as f64 / DRAINED),
        }
        Ok(())
    }

    async fn fold_slot(&self, slot: Slot, age: Duration, pace: &mut Pace) -> Result<(), FsError> {
        let filesystems = self.past(|map| accounts::filesystems_in(map, slot)).await?;
        for fs in filesystems.into_iter().filter(|fs| self.0.removals.of(*fs).is_none()) {
            self.fold_part(fs, slot, age, pace).await?;
        }
        Ok(())
    }

    async fn fold_part(&self, fs: FsId, slot: Slot, age: Duration, pace: &mut Pace) -> Result<(), FsError> {
        let enough = self.0.stripes.stripe_bytes_full();
        let mut most = self.0.stripes.stripe_bytes_max();
        let (mut taken, mut bytes, mut from, mut begin) = (Vec::new(), 0, None, None);
        loop {
            let now = self.0.clock.now();
            let changing = (!age.is_zero()).then(|| (before(now, age), now));
            let look = Look { fs, slot, bytes: most - bytes, longest: most, extents: LOOK, changing };
            let (found, next) = self.past(|map| runs(map, &look, from)).await?;
            let length = found.iter().map(Run::length).sum::<usize>();
            pace.step(length / 2).await;
            bytes += length;
            found.into_iter().for_each(|run| take(&mut taken, run));
            // Not even one more fits.
            let full = next.is_some() && next == from;
            if (full || next.is_none()) && bytes >= enough {
                match self.fold_runs(fs, &taken, pace).await? {
                    Folded::Done => {}
                    Folded::Narrow(narrow) if narrow < most && narrow >= enough => {
                        (most, from) = (narrow, begin);
                        (taken, bytes) = (Vec::new(), 0);
                        continue;
                    }
                    Folded::Narrow(_) => return Err(FsError::NoSpace),
                }
                self.catch_up_with_writes(pace).await?;
            }
            if full {
                (taken, bytes, begin) = (Vec::new(), 0, next);
            }
            match next {
                Some(_) => from = next,
                None => return Ok(()),
            }
        }
    }

    /// Writes a stripe of the runs and lets their files point into it.
    async fn fold_runs(&self, fs: FsId, runs: &[Run], pace: &mut Pace) -> Result<Folded, FsError> {
        let Some(first) = runs.first() else { return Ok(Folded::Done) };
        let laid = self.stripe_id(FileId { fs, ino: first.ino }).await?;
        // What waits in memory goes first.
        let length = runs.iter().map(Run::length).sum();
        let _taking = self.room_to_fold(length).ok_or(FsError::NoSpace)?;
        let data = joined(runs, pace).await;
        let place = match self.0.stripes.write(Purpose::Ordinary, fs, laid.stripe, data).await {
            Ok(place) => place,
            Err(StripeError::Narrow { bytes_max }) => return Ok(Folded::Narrow(bytes_max)),
            Err(error) => return Err(crate::writeback::flush::data_error(error)),
        };
        let commands = commands(runs, &self.0.fold_key, pace).await;
        self.relocate(fs, place, commands, &self.0.progress.folded, pace).await?;
        Ok(Folded::Done)
    }

    /// The foreground has the drives for as long as this had them, and for longer when it is busy.
    pub(super) async fn rest(&self, took: Duration) {
        let busy = self.0.dirty_bytes.load(Ordering::Relaxed) > self.0.options.dirty_bytes_max / 2;
        match took * if busy { 4 } else { 1 } {
            Duration::ZERO => tokio::task::yield_now().await,
            rest => tokio::time::sleep(rest.min(REST_MAX)).await,
        }
    }
}

fn before(now: Time, age: Duration) -> Time {
    let borrow = i64::from(now.nanoseconds < age.subsec_nanos());
    let seconds = i64::try_from(age.as_secs()).unwrap_or(i64::MAX);
    // Either part is below 10^9.
    let nanoseconds = now.nanoseconds + (borrow as u32) * 1_000_000_000 - age.subsec_nanos();
    Time { seconds: now.seconds.saturating_sub(seconds).saturating_sub(borrow), nanoseconds }
}

/// Puts a run behind those that were found before, or makes the last of them longer.
fn take(taken: &mut Vec<Run>, run: Run) {
    match taken.last_mut() {
        Some(last)
            if last.ino == run.ino
                && last.offset + last.length() as u64 == run.offset
                && last.parts.len() + run.parts.len() <= EXTENTS =>
        {
            last.parts.extend(run.parts);
        }
        _ => taken.push(run),
    }
}

/// Moves of one command, at most.
pub(super) fn moves_of_one(pace: &Pace) -> usize {
    if pace.hurries() { MOVES } else { MOVES_ASIDE }
}

async fn joined(runs: &[Run], pace: &mut Pace) -> Bytes {
    let mut data = BytesMut::with_capacity(runs.iter().map(Run::length).sum());
    for part in runs.iter().flat_map(|run| &run.parts) {
        data.extend_from_slice(part);
        pace.worked(part.len()).await;
    }
    data.freeze()
}

/// The moves of runs that lie one after the other in a stripe, as many as fit one command together.
async fn commands(runs: &[Run], key: &[u8; 16], pace: &mut Pace) -> Vec<Vec<Move>> {
    let most = moves_of_one(pace);
    let mut commands: Vec<Vec<Move>> = Vec::new();
    let (mut at, mut extents) = (0, 0);
    for run in runs {
        // A stripe is at most 16 MiB long.
        let length = run.length() as u32;
        let moved = Move { ino: run.ino, offset: run.offset, length, seen: run.seen(key), at };
        at += length;
        pace.worked(run.length()).await;
        extents += run.parts.len();
        match commands.last_mut() {
            Some(last) if last.len() < most && extents <= EXTENTS => last.push(moved),
            _ => {
                commands.push(vec![moved]);
                extents = run.parts.len();
            }
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::InodeId;

    #[test]
    fn a_moment_ago_is_before_now() {
        let time = |seconds, nanoseconds| Time { seconds, nanoseconds };
        assert_eq!(before(time(10, 5), Duration::new(3, 6)), time(6, 999_999_999));
        assert_eq!(before(time(10, 6), Duration::new(3, 6)), time(7, 0));
        assert_eq!(before(time(0, 0), Duration::from_nanos(1)), time(-1, 999_999_999));
    }

    #[test]
    fn what_follows_one_another_is_one_run_as_long_as_one_command_replaces_it() {
        let run = |ino, offset, parts| Run {
            ino: InodeId(ino),
            offset,
            parts: vec![Bytes::from_static(b"ab"); parts],
        };
        let mut taken = Vec::new();
        for found in [run(1, 10, 3), run(1, 16, 2), run(1, 21, 1), run(2, 23, 1), run(2, 25, EXTENTS)] {
            take(&mut taken, found);
        }
        assert_eq!(taken, [run(1, 10, 5), run(1, 21, 1), run(2, 23, 1), run(2, 25, EXTENTS)]);
    }

    #[tokio::test]
    async fn commands_take_what_a_machine_accepts_and_nothing_is_left_out() {
        let run = |n: usize| {
            let parts = vec![Bytes::from_static(b"ab"); n];
            Run { ino: InodeId(n as u64), offset: 7, parts }
        };
        for runs in [vec![run(1); 300], vec![run(100); 10], vec![run(320), run(1), run(319), run(320)]] {
            let mut end = 0;
            for command in commands(&runs, &[1; 16], &mut Pace::awaited()).await {
                let replaced = command.iter().map(|m| m.length as usize / 2).sum::<usize>();
                assert!(command.len() <= MOVES && replaced <= EXTENTS);
                for moved in command {
                    assert_eq!(moved.at, end);
                    end += moved.length;
                }
            }
            assert_eq!(end as usize, joined(&runs, &mut Pace::awaited()).await.len());
        }
    }
}
