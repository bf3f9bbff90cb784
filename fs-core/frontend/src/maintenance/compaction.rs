//! Compaction: moves the live data of stripes that are less than half live into new stripes.
//!
//! It picks slots with much dead data and scans their extents, because even a piece may be only partly live.
//! A stripe is freed as a whole, so it is skipped if any of its data would have to stay. As with destaging,
//! no operation waits for compaction: an extent that changed after it was read is not moved.

mod widening;

use super::Maintenance;
use super::destage::moves_of_one;
use super::pace::{Activity, Pace};
use crate::owners::peers::Upkeep;
use crate::writeback::reservation::CounterGuard;
use crate::{Core, Frontend, PlacedStripe, Purpose, Room, StripeError, Usage};
use bytes::BytesMut;
use namespace::queries::accounts;
use namespace::queries::pending::{self, StripeAt};
use namespace::queries::sparse::{Part, parts, references};
use namespace::records::{Account, Stripe};
use namespace::{Action, Move, NewStripe, Reply};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use types::{Cred, FileId, FsError, FsId, Slot, StripeId};

/// A slot is scanned when 1/`DEAD` of its data is dead, and again when the dead amount has changed by half of
/// that.
const DEAD: u64 = 4;
/// Stripes counted per batch, in about 16 MiB of memory. Each batch scans all extents of the slot.
const STRIPES: usize = 1 << 17;
/// A batch also ends at this many bytes of block lengths and tags of encoded stripes.
const TABLE_BYTES: usize = 32 << 20;
/// Records per step; other tasks may have to wait that long for the CPU.
const LOOK: usize = 64;
/// Seconds in which to move as many bytes as are dead, when no client reads or writes.
const CLEANED: f64 = 180.0;
/// Pacing is off when 1/`DEAD_MANY` of the data is dead, or less than 1/`FREE_FEW` of the capacity is free.
const DEAD_MANY: u64 = 2;
const FREE_FEW: u64 = 16;
/// Number and length of waits for free space. Garbage collection frees a stripe within two of its scans.
const WAITS: u32 = 10;
const WAIT: Duration = Duration::from_millis(500);
/// Maximum doublings of the retry delay for a slot whose compaction failed.
const BACK_OFF_MAX: u32 = 6;

pub(super) async fn run(weak: Weak<Core>, users: Arc<Activity>, period: Duration) {
    env::spawn(widening::run(weak.clone(), period));
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut looked, mut pace) = (HashMap::new(), Pace::beside(users, made));
    loop {
        ticks.tick().await;
        let Some(core) = weak.upgrade() else { return };
        if let Err(error) = Frontend(core).maintenance().compact_due(&mut looked, &mut pace, period).await {
            tracing::warn!(%error, "compaction failed; will retry");
        }
    }
}

/// Bytes of compaction work that clients have caused. Compacted stripes are less than half live, so this rate
/// outruns overwrites.
fn made(users: &Activity) -> u64 {
    2 * users.written.load(Ordering::Relaxed)
}

/// Per-slot state kept between scans.
#[derive(Clone, Copy, Default)]
struct Looked {
    /// Dead bytes that remained after the last successful compaction.
    dead: u64,
    /// Failures since the last successful compaction.
    failures: u32,
    /// The slot is skipped until this time, on the monotonic clock.
    until: Duration,
    /// Why the last compaction failed, unless it only lacked space.
    error: Option<FsError>,
}

/// Statistics of a stripe that is a candidate for compaction.
struct Counted {
    record: Stripe,
    /// Bytes that files in its slot refer to.
    needed: u64,
    /// The number of movable extents in its slot, and the length of the longest.
    extents: u64,
    longest: u32,
    /// A read has failed. The other stripes are compacted before that is reported.
    is_unreadable: bool,
}

impl Counted {
    fn count(&mut self, part: &Part) {
        self.needed += u64::from(part.length);
        self.extents += 1;
        self.longest = self.longest.max(part.length);
    }
}

/// Which stripes are rewritten.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Selection {
    /// Those that are less than half live.
    Sparse,
    /// Those that were written with fewer data chunks while drives were away.
    Narrow,
}

/// The data to move in a slot, by source stripe.
type Leaving = BTreeMap<StripeId, Counted>;

/// A lower bound on the dead bytes in stripes: those in no live piece, or the excess over the bytes that
/// files hold, whichever is more.
fn dead(account: &Account) -> u64 {
    let in_files = account.used.saturating_sub(account.unfolded_bytes).saturating_sub(account.reserved);
    account.data.saturating_sub(account.live.min(in_files.saturating_add(account.held)))
}

impl<'a> Maintenance<'a> {
    /// Compacts every slot now. Compaction also runs in the background where it is worthwhile.
    ///
    /// # Errors
    /// Any error from reading the metadata, or from reading or writing stripes. Earlier progress is kept.
    #[env::boxed]
    pub async fn compact(&self) -> Result<(), FsError> {
        self.core.peers().refresh_reports().await;
        self.core.peers().on_all_owners(Upkeep::Compact).await.map(drop)
    }

    pub(crate) async fn compact_own(self) -> Result<(), FsError> {
        for slot in self.core.with_ledger(|sums| sums.slots.keys().copied().collect::<Vec<_>>()).await? {
            self.compact_slot(slot, &mut Pace::awaited()).await?;
        }
        Ok(())
    }

    /// Compacts the slots that are due. A failure in one slot does not block the others.
    async fn compact_due(
        self,
        looked: &mut HashMap<Slot, Looked>,
        pace: &mut Pace,
        period: Duration,
    ) -> Result<(), FsError> {
        if self.core.stripes.metadata_room() < Room::Scarce {
            return Ok(());
        }
        let now = self.core.clock.monotonic();
        let due = self.core.with_ledger(|sums| {
            looked.retain(|slot, _| sums.slots.contains_key(slot));
            let turn = |slot: &Slot, account: &Account| {
                let known = looked.get(slot).copied().unwrap_or_default();
                let (dead, part) = (dead(account), account.data / DEAD);
                let has_changed = dead > 0 && dead >= part && dead.abs_diff(known.dead) >= part / 2;
                (has_changed || known.error.is_some()) && now >= known.until
            };
            let slots = sums.slots.iter().filter(|(slot, account)| turn(slot, account));
            slots.map(|(slot, _)| *slot).collect::<Vec<_>>()
        });
        for slot in due.await? {
            let dead_now = || self.core.with_ledger(|sums| sums.slots.get(&slot).map_or(0, dead));
            let before = dead_now().await?;
            let result = self.compact_slot(slot, pace).await;
            let known = looked.entry(slot).or_default();
            match result {
                Ok(gained) => {
                    // Data that died during the compaction has not been scanned.
                    let dead = dead_now().await?.min(before.saturating_sub(gained));
                    *known = Looked { dead, ..Looked::default() };
                }
                Err(error) => {
                    known.until = self.core.clock.monotonic() + period * ((1 << known.failures) - 1);
                    known.error = (error != FsError::NoSpace).then_some(error);
                    known.failures = (known.failures + 1).min(BACK_OFF_MAX);
                    match error {
                        FsError::NoSpace => tracing::debug!(slot = slot.0, "no free space for compaction"),
                        error => tracing::warn!(slot = slot.0, %error, "compaction failed; will retry"),
                    }
                }
            }
        }
        self.note_outcome("compaction", None, looked.values().find_map(|it| it.error));
        Ok(())
    }

    async fn catch_up_with_dead(self, pace: &mut Pace) -> Result<(), FsError> {
        let (dead, data) = self.core.with_ledger(|sums| (dead(&sums.total), sums.total.data)).await?;
        let Usage { total, free, .. } = self.core.stripes.usage();
        match dead >= data / DEAD_MANY || free < total / FREE_FEW {
            true => pace.hurry(),
            false => pace.catch_up(dead as f64 / CLEANED),
        }
        Ok(())
    }

    /// Compacts a slot. Returns the number of dead bytes in the stripes it chose.
    async fn compact_slot(self, slot: Slot, pace: &mut Pace) -> Result<u64, FsError> {
        let (mut gained, mut result) = (0, Ok(()));
        let filesystems = self.core.query_stale(|map| accounts::filesystems_in(map, slot)).await?;
        for fs in filesystems.into_iter().filter(|fs| self.core.removals().has_files(*fs)) {
            if self.core.encodings().is_locked(fs).await {
                continue;
            }
            let mut after = None;
            loop {
                let (stripes, next) = self.live_after(fs, slot, after).await?;
                if !stripes.is_empty() {
                    match self.compact_stripes(fs, slot, stripes, Selection::Sparse, pace).await {
                        Err(FsError::Io) => result = Err(FsError::Io),
                        bytes => gained += bytes?,
                    }
                }
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        result.map(|()| gained)
    }

    /// A batch of a filesystem's live stripes in a slot, and the position to resume from.
    async fn live_after(
        self,
        fs: FsId,
        slot: Slot,
        mut after: Option<StripeAt>,
    ) -> Result<(Leaving, Option<StripeAt>), FsError> {
        let (mut found, mut tables) = (Leaving::new(), 0);
        while found.len() < STRIPES && tables < env::share::budget(TABLE_BYTES) {
            let page = self.core.query_decodable(|map| pending::live_in(map, slot, after, LOOK)).await?;
            let Some((last, _)) = page.last() else { return Ok((found, None)) };
            after = Some(*last);
            let encodings =
                page.iter().filter(|(at, _)| at.fs == fs).filter_map(|(_, it)| it.encoding.as_ref());
            tables += encodings.map(|it| it.lengths.len() + it.tags.len()).sum::<usize>();
            // A stripe that is not in flight now, after the view was taken, will get no more pieces.
            let still = |stripe: &StripeId| !self.core.write_back().in_flight.has(*stripe);
            let here =
                page.into_iter().filter(|(at, it)| at.fs == fs && still(&at.stripe) && !it.is_tiered());
            let counted =
                |record| Counted { record, needed: 0, extents: 0, longest: 0, is_unreadable: false };
            found.extend(here.map(|(at, record)| (at.stripe, counted(record))));
            tokio::task::yield_now().await;
        }
        Ok((found, after))
    }

    /// Compacts those of `stripes` that are worth it. Returns the number of dead bytes in them.
    async fn compact_stripes(
        self,
        fs: FsId,
        slot: Slot,
        mut stripes: Leaving,
        selection: Selection,
        pace: &mut Pace,
    ) -> Result<u64, FsError> {
        let mut from = None;
        loop {
            let start = self.core.clock.monotonic();
            let (found, next) = self.core.query_decodable(|map| parts(map, fs, slot, from, LOOK)).await?;
            for part in &found {
                if let Some(counted) = stripes.get_mut(&part.stripe) {
                    counted.count(part);
                }
            }
            from = next;
            if from.is_none() {
                break;
            }
            self.yield_to_clients(self.core.clock.monotonic().saturating_sub(start)).await;
        }
        let most = self.core.stripes.stripe_bytes_max();
        let mut leaving = self.compactable(fs, stripes, selection, most).await?;
        // The live bytes are expected to compress as they did before.
        let stored =
            |it: &Counted| it.needed * u64::from(it.record.stored_length()) / u64::from(it.record.length);
        let needed = leaving.values().map(stored).sum();
        let taken = leaving.values().map(|counted| counted.record.stored_bytes()).sum();
        // Moving short stripes may save no space.
        if self.core.stripes.stored_bytes(needed) >= taken {
            return Ok(0);
        }
        let (mut taken, mut bytes, mut from) = (Vec::new(), 0, None);
        loop {
            let start = self.core.clock.monotonic();
            let (found, next) = self.core.query_decodable(|map| parts(map, fs, slot, from, LOOK)).await?;
            let took = self.core.clock.monotonic().saturating_sub(start);
            for part in found {
                let length = part.length as usize;
                // This also skips an overlong extent that appeared after the count.
                if length > most || !leaving.contains_key(&part.stripe) {
                    continue;
                }
                if bytes + length > most {
                    let _widening = self.begin_stripe(selection).await?;
                    self.compact_parts(fs, &mut leaving, std::mem::take(&mut taken), pace).await?;
                    bytes = 0;
                }
                bytes += length;
                taken.push(part);
            }
            from = next;
            if from.is_none() {
                let _widening = self.begin_stripe(selection).await?;
                self.compact_parts(fs, &mut leaving, taken, pace).await?;
                if leaving.values().any(|it| it.is_unreadable) {
                    return Err(FsError::Io);
                }
                return Ok(leaving.values().map(|it| u64::from(it.record.length) - it.needed).sum());
            }
            self.yield_to_clients(took).await;
        }
    }

    /// Selects the stripes that are worth compacting and can be emptied completely: no file in another slot
    /// refers to them, and all their extents can be moved now.
    async fn compactable(
        self,
        fs: FsId,
        stripes: Leaving,
        selection: Selection,
        most: usize,
    ) -> Result<Leaving, FsError> {
        let mut leaving = Leaving::new();
        // A stripe with no live bytes here is garbage by now, or is used only by files in other slots.
        let worth = |it: &Counted| {
            it.needed > 0
                && (it.needed * 2 < u64::from(it.record.length)
                    || (selection == Selection::Narrow && it.needed <= u64::from(it.record.length)))
        };
        let chosen = stripes.into_iter().filter(|(_, it)| worth(it) && it.longest as usize <= most);
        for (n, (stripe, counted)) in chosen.enumerate() {
            if self.core.query_decodable(|map| references(map, fs, stripe)).await? == counted.extents {
                leaving.insert(stripe, counted);
            }
            if n % LOOK == LOOK - 1 {
                tokio::task::yield_now().await;
            }
        }
        Ok(leaving)
    }

    /// Copies parts of stripes into a new stripe, or into several if only shorter ones are accepted.
    async fn compact_parts(
        self,
        fs: FsId,
        leaving: &mut Leaving,
        parts: Vec<Part>,
        pace: &mut Pace,
    ) -> Result<(), FsError> {
        let mut waiting = vec![parts];
        while let Some(parts) = waiting.pop() {
            self.catch_up_with_dead(pace).await?;
            let Some(narrow) = self.compact_together(fs, leaving, &parts, pace).await? else { continue };
            leaving.retain(|_, counted| counted.longest as usize <= narrow);
            let left = parts.into_iter().filter(|part| leaving.contains_key(&part.stripe));
            waiting.extend(cut(left, narrow));
        }
        Ok(())
    }

    /// Copies parts of stripes into one new stripe. If that would be too long, returns the maximum length.
    async fn compact_together(
        self,
        fs: FsId,
        leaving: &mut Leaving,
        parts: &[Part],
        pace: &mut Pace,
    ) -> Result<Option<usize>, FsError> {
        let start = self.core.clock.monotonic();
        let (mut data, mut moves) = (BytesMut::new(), Vec::new());
        for part in parts {
            let Some(Counted { record, is_unreadable: false, .. }) = leaving.get(&part.stripe) else {
                continue;
            };
            let range = part.at()..part.at().saturating_add(part.length);
            match self.core.encodings().read_plain(part.stripe, record, range).await {
                Ok(bytes) => {
                    // A stripe is at most 16 MiB long.
                    let at = data.len() as u32;
                    let (ino, offset, length, seen) = (part.ino, part.offset, part.length, part.seen());
                    moves.push(Move { ino, offset, length, seen, at });
                    data.extend_from_slice(&bytes);
                    pace.step(bytes.len() / 2).await;
                }
                // Freed concurrently, or lost: compacting it gains nothing.
                Err(StripeError::Gone(_)) => drop(leaving.remove(&part.stripe)),
                Err(StripeError::Failed(error)) => {
                    tracing::warn!(stripe = part.stripe.0, error, "compaction skips an unreadable stripe");
                    leaving.entry(part.stripe).and_modify(|counted| counted.is_unreadable = true);
                }
                Err(error) => return Err(crate::writeback::flush::data_error(error)),
            }
        }
        let Some(first) = moves.first() else { return Ok(None) };
        let taking = self.wait_to_compact(data.len()).await?;
        let laid = self.core.write_back().stripe_id(FileId { fs, ino: first.ino }).await?;
        let place = match self
            .core
            .encodings()
            .write_stripe(Purpose::Essential, fs, laid.stripe, data.freeze())
            .await
        {
            Ok(place) => place,
            Err(StripeError::Narrow { bytes_max }) => return Ok(Some(bytes_max)),
            Err(error) => return Err(crate::writeback::flush::data_error(error)),
        };
        drop(taking);
        let moves = moves.chunks(moves_of_one(pace)).map(<[Move]>::to_vec).collect();
        self.relocate(fs, place, moves, &self.state.progress.cleaned, pace).await?;
        if pace.hurries() {
            self.yield_to_clients(self.core.clock.monotonic().saturating_sub(start)).await;
        }
        Ok(None)
    }

    /// Reserves space for a stripe, waiting a while for previously compacted stripes to be freed.
    async fn wait_to_compact(self, bytes: usize) -> Result<CounterGuard<'a>, FsError> {
        for _ in 0..WAITS {
            if let Some(taking) = self.core.write_back().reserve_for_compaction(bytes) {
                return Ok(taking);
            }
            tokio::time::sleep(WAIT).await;
            self.core.stripes.look_at_usage().await;
        }
        Err(FsError::NoSpace)
    }

    /// Repoints extents to a new in-flight stripe that was written for them, and frees the stripe if no
    /// extent moved. Adds the bytes moved to `moved`.
    pub(crate) async fn relocate(
        self,
        fs: FsId,
        written: NewStripe,
        commands: Vec<Vec<Move>>,
        moved: &AtomicU64,
        pace: &mut Pace,
    ) -> Result<(), FsError> {
        let (stripe, place) = (written.stripe, PlacedStripe::of_new(&written));
        let (mut new, mut result) = (Some(written), Ok(()));
        for moves in commands {
            let length = moves.iter().map(|it| it.length as usize).sum::<usize>();
            let action = Action::Relocate { key: self.state.digest_key, stripe, new: new.clone(), moves };
            match self.core.propose_as(Cred::root(), fs, action).await {
                Ok(Reply::Relocated { bytes }) => {
                    moved.fetch_add(bytes, Ordering::Relaxed);
                    if bytes > 0 {
                        new = None;
                    }
                }
                Ok(reply) => result = Err(crate::propose::unexpected(&reply)),
                Err(error) => result = Err(error),
            }
            if result.is_err() {
                break;
            }
            pace.step(length / 2).await;
        }
        if new.is_some() {
            self.free_unneeded(&[place]).await;
        }
        result
    }
}

/// Splits `parts` into groups of at most `most` bytes. No single part may be longer than that.
fn cut(parts: impl Iterator<Item = Part>, most: usize) -> Vec<Vec<Part>> {
    let (mut groups, mut bytes): (Vec<Vec<Part>>, _) = (Vec::new(), 0);
    for part in parts {
        let length = part.length as usize;
        match groups.last_mut() {
            Some(group) if bytes + length <= most => group.push(part),
            _ => {
                groups.push(vec![part]);
                bytes = 0;
            }
        }
        bytes += length;
    }
    groups
}
