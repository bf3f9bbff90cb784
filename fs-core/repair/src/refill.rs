//! Rebuilds the chunks that filling cells lack: first those of the stripes that can lose the fewest others.

use super::stripes::{Repaired, chunk_bytes, failures_left, repair_with};
use super::{Failure, Next, POLL_INTERVAL, StripeWalk, Worker, cells_of, does_not_answer};
use crate::shares::Selection;
use crate::targets::{self, Drives, Targets};
use crate::{LostStripes, WorkKind, in_service, losses};
use control::topology::drive_number;
use data::Strays;
use env::SpawnIn;
use frontend::PlacedStripe;
use placement::{CellState, ClusterMap};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::{DriveId, Feature, FsId, StripeId};

/// Stripes handed to the dispatcher at a time, for each node: enough that none is idle because of their order.
const QUEUED_PER_NODE: usize = 32;
/// Drives that list their chunks at a time. No rebuild begins until all have done so.
const LISTINGS_MAX: usize = 16;

/// Row and position.
pub(super) type Cells = BTreeSet<(usize, usize)>;

/// The state at the start of a pass, which fixes the order of its stripes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Pass {
    /// The first owner's epoch, and a number within it. Other owners cache a pass under it.
    pub(crate) id: (u64, u64),
    #[serde(with = "with_tables")]
    map: ClusterMap,
    serving: BTreeSet<DriveId>,
    /// The cells that it fills.
    cells: Cells,
}

/// A map's own encoding lacks its tables, without which a stripe's row cannot be found.
mod with_tables {
    use placement::{ClusterMap, Table};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(map: &ClusterMap, to: S) -> Result<S::Ok, S::Error> {
        (map, &map.tables).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<ClusterMap, D::Error> {
        let (map, tables) = <(ClusterMap, Vec<Table>)>::deserialize(from)?;
        Ok(ClusterMap { tables, ..map })
    }
}

impl Pass {
    fn new(id: (u64, u64), map: ClusterMap, serving: BTreeSet<DriveId>) -> Pass {
        let cells =
            filling(&map).filter(|(_, drive)| serving.contains(drive)).map(|(cell, _)| cell).collect();
        Pass { id, map, serving, cells }
    }

    /// The cells of this pass that hold a chunk of the stripe, each with the chunk's index.
    fn cells_of(&self, stripe: &PlacedStripe) -> Vec<((usize, usize), u8)> {
        let Some(row) = self.map.row_index(stripe.group, stripe.stripe) else { return Vec::new() };
        cells_of(stripe)
            .map(|at| (row, at))
            .zip(0u8..)
            .filter(|(cell, _)| self.cells.contains(cell))
            .collect()
    }

    /// How many more chunks the stripe can lose; `None` if this pass has nothing to do for it.
    pub(crate) fn urgency(&self, stripe: &PlacedStripe) -> Option<isize> {
        failures_left(&self.map, stripe, &self.serving, |_| false)
            .filter(|_| !self.cells_of(stripe).is_empty())
    }
}

/// The work of a pass.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The bytes of live chunks that belong in each filling cell.
    sizes: BTreeMap<(usize, usize), u64>,
    urgencies: BTreeSet<isize>,
}

impl Tally {
    pub(crate) fn count(&mut self, pass: &Pass, stripe: &PlacedStripe) {
        let Some(row) = pass.map.row_index(stripe.group, stripe.stripe) else { return };
        for at in cells_of(stripe) {
            let cell = pass.map.groups.get(row).and_then(|group| group.cells.get(at));
            if cell.is_some_and(|cell| cell.state == CellState::Filling) {
                *self.sizes.entry((row, at)).or_default() += chunk_bytes(stripe);
            }
        }
        self.urgencies.extend(pass.urgency(stripe));
    }

    pub(crate) fn add(&mut self, other: Tally) {
        other.sizes.into_iter().for_each(|(cell, bytes)| *self.sizes.entry(cell).or_default() += bytes);
        self.urgencies.extend(other.urgencies);
    }
}

/// A stripe's position in the order of a pass.
type Position = (isize, FsId, StripeId);

/// The last stripe that a pass has rebuilt, with all before it.
pub(super) struct Cursor {
    pass: Arc<Pass>,
    last: Position,
}

/// The repairs of a pass.
#[derive(Default)]
struct Repairs {
    running: JoinSet<(Position, PlacedStripe, Repaired)>,
    /// From the oldest that is running on, and whether each has ended.
    order: BTreeMap<Position, bool>,
    /// The cells that still lack a chunk.
    lacking: Cells,
    /// The stripes that are damaged beyond repair.
    lost: LostStripes,
    /// The cells that lack their chunks.
    with_losses: Cells,
}

impl Cursor {
    /// Whether the stripe's chunk in this cell of its row has been rebuilt.
    pub(super) fn has_passed(&self, fs: FsId, stripe: &PlacedStripe, cell: usize) -> bool {
        self.pass.cells_of(stripe).iter().any(|((_, at), _)| *at == cell)
            && self.pass.urgency(stripe).is_some_and(|urgency| (urgency, fs, stripe.stripe) <= self.last)
    }
}

pub(super) fn filling(map: &ClusterMap) -> impl Iterator<Item = ((usize, usize), DriveId)> {
    map.groups.iter().enumerate().flat_map(|(row, group)| {
        let cells = group.cells.iter().enumerate().filter(|(_, cell)| cell.state == CellState::Filling);
        cells.map(move |(at, cell)| ((row, at), cell.drive))
    })
}

impl Worker {
    /// One pass over all stripes; `None` if no cell is filling. `has_returns`: a drive may have returned with chunks.
    pub(super) async fn refill(&self, map: &ClusterMap, has_returns: bool) -> Result<Option<Next>, Failure> {
        let Some((_, first)) = filling(map).next() else {
            self.set_space_alert(None);
            return Ok(None);
        };
        let mut pass = Pass::new(self.new_pass_id(), map.clone(), self.keeper.serving());
        if pass.cells.is_empty() && !has_returns {
            return Ok(Some(Next::Wait(WorkKind::Rebuild, does_not_answer(first))));
        }
        // Stripes that were begun under an older map may lack what is to be filled.
        self.keeper.store().await_siblings().await?;
        self.files.write_back().stripes_landed().await?;
        let tally = self.tally(&pass).await?;
        let drives = self.list_drives(map, &pass.serving).await;
        let may_redirect = self.files.supports(Feature::LayoutChanges);
        let Targets { redirected, too_large } = targets::choose(map, &tally.sizes, drives, may_redirect);
        if too_large.is_empty() {
            self.set_space_alert(None);
        }
        if !redirected.is_empty() {
            self.progress.has_copies.store(true, Ordering::Relaxed);
            tracing::info!(
                cells = redirected.len(),
                "rebuilding on drives that have the chunks or the space"
            );
            let redirect = |now: &mut ClusterMap| {
                if now.epoch == map.epoch {
                    redirected.iter().for_each(|&((row, at), to)| _ = now.redirect(row, at, to));
                }
            };
            self.keeper.edit(&redirect).await?;
            return Ok(Some(Next::Again));
        }
        pass.cells.retain(|cell| !too_large.contains(cell));
        pass.id = self.new_pass_id();
        if pass.cells.is_empty() {
            if too_large.is_empty() {
                return Ok(Some(Next::Wait(WorkKind::Rebuild, does_not_answer(first))));
            }
            return self.make_space(map, &too_large).await.map(Some);
        }
        let pass = Arc::new(pass);
        let lacking = self.run_pass(&pass, tally).await;
        *self.progress.cursor.lock() = None;
        let Some(lacking) = lacking? else { return Ok(Some(Next::Again)) };
        debug_assert!(lacking.is_subset(&pass.cells), "a pass reports on a cell that it did not fill");
        tracing::info!(
            filled = pass.cells.len() - lacking.len(),
            lacking = lacking.len(),
            "rebuild pass done"
        );
        let record = |now: &mut ClusterMap| {
            for &(row, at) in pass.cells.difference(&lacking) {
                debug_assert_eq!(
                    map.groups[row].cells[at].state,
                    CellState::Filling,
                    "only filling cells are rebuilt"
                );
                now.filled(row, at, map.groups[row].cells[at].epoch);
            }
        };
        self.keeper.edit(&record).await?;
        let Some(&(row, at)) = lacking.first() else { return Ok(Some(Next::Again)) };
        let (cells, serving) = (&map.groups[row].cells, self.keeper.serving());
        let away = cells.iter().find(|cell| cell.state != CellState::Lost && !serving.contains(&cell.drive));
        let why = match away {
            Some(cell) => {
                format!("{}, and some chunks cannot be rebuilt without it", does_not_answer(cell.drive))
            }
            None if !self.files.supports(Feature::LostStripeRecord) && self.progress.has_met_loss() => {
                "stripes are damaged beyond repair; `plexus fsck` names the files".to_owned()
            }
            None if self.keeper.lost_stripes().len() >= losses::LOST_MAX
                && !losses::may_overflow(&self.files) =>
            {
                losses::beyond_repair(losses::LOST_MAX)
            }
            None => format!(
                "some chunks could not be written to drive {}; see the log",
                drive_number(cells[at].drive)
            ),
        };
        Err(why.into())
    }

    fn new_pass_id(&self) -> (u64, u64) {
        (self.keeper.store().writer().epoch, self.progress.passes.fetch_add(1, Ordering::Relaxed))
    }

    async fn tally(&self, pass: &Pass) -> Result<Tally, Failure> {
        let mut walk = StripeWalk::new(&self.files).await?.selecting(pass, Selection::Tally);
        while walk.next().await?.is_some() {}
        Ok(walk.tally)
    }

    /// Lists the drives in service that are `serving`.
    pub(super) async fn list_drives(&self, map: &ClusterMap, serving: &BTreeSet<DriveId>) -> Drives {
        let mut unlisted = Vec::from_iter(in_service(map).filter(|drive| serving.contains(drive)));
        let (mut drives, mut listings) = (BTreeMap::new(), JoinSet::new());
        loop {
            while listings.len() < LISTINGS_MAX
                && let Some(drive) = unlisted.pop()
            {
                let store = self.keeper.store().clone();
                listings.spawn_boxed(async move { Some((drive, store.contents(drive).await.ok()?)) });
            }
            let Some(listed) = listings.join_next().await else { break };
            drives.extend(listed.ok().flatten());
        }
        drives
    }

    /// Does what may free space for `cells`, which fit no drive.
    async fn make_space(&self, map: &ClusterMap, cells: &Cells) -> Result<Next, Failure> {
        let full: BTreeSet<DriveId> =
            cells.iter().map(|&(row, at)| map.groups[row].cells[at].drive).collect();
        for &drive in &full {
            if let Err(error) = self.delete_strays_of(drive, Strays::Duplicate).await {
                tracing::debug!(%error, "some duplicate chunks stay on a full drive");
            }
        }
        if self.awaits_reencoding(map) && self.obstacle(map).is_none() {
            self.progress.begin_copying().await;
            if let Ok(next) = self.reencode(map).await {
                return Ok(next);
            }
        }
        let numbers: Vec<String> = full.iter().map(|drive| drive_number(*drive).to_string()).collect();
        let why = format!(
            "no space on drive {} besides the reserve for clients; delete files or add drives",
            numbers.join(", ")
        );
        self.set_space_alert(Some(&why));
        self.progress.stall(Some(WorkKind::Rebuild), why.clone());
        Err(why.into())
    }

    /// Returns the cells that still lack a chunk; `None` if a further failure or a new drive calls for a new plan.
    async fn run_pass(&self, pass: &Arc<Pass>, tally: Tally) -> Result<Option<Cells>, Failure> {
        let Tally { sizes, urgencies } = tally;
        let left: u64 = pass.cells.iter().filter_map(|cell| sizes.get(cell)).sum();
        self.progress.begin(WorkKind::Rebuild, left);
        let margin = pass.map.margin(|drive| pass.serving.contains(&drive));
        let (mut repairs, mut checked) = (Repairs::default(), Instant::now());
        let queued = QUEUED_PER_NODE * self.dispatcher.nodes();
        for urgency in urgencies {
            let mut walk = StripeWalk::new(&self.files).await?.selecting(pass, Selection::Urgent(urgency));
            while let Some((fs, stripes)) = walk.next().await? {
                for stripe in stripes {
                    self.begin_repair(&mut repairs, (urgency, fs, stripe.stripe), stripe);
                    self.end_repairs(pass, &mut repairs, queued).await?;
                    if checked.elapsed() < POLL_INTERVAL {
                        continue;
                    }
                    checked = Instant::now();
                    let serving = self.keeper.serving();
                    let now = self.keeper.store().map();
                    let has_new_drive = in_service(&now).any(|drive| pass.map.drive(drive).is_none());
                    if has_new_drive || now.margin(|drive| serving.contains(&drive)) < margin {
                        // The queued repairs are dropped. At worst that leaves an orphan, as a crash would.
                        return Ok(None);
                    }
                }
            }
            // Less urgent stripes must not take their budget.
            self.end_repairs(pass, &mut repairs, 0).await?;
        }
        debug_assert!(repairs.running.is_empty(), "a cell is complete only when its chunks are durable");
        // A cell counts as complete without a stripe only if the record has that.
        if !losses::record(&*self.keeper, &self.files, &repairs.lost).await? {
            repairs.lacking.append(&mut repairs.with_losses);
        }
        Ok(Some(repairs.lacking))
    }

    fn begin_repair(&self, repairs: &mut Repairs, position: Position, stripe: PlacedStripe) {
        let (dispatcher, files) = (self.dispatcher.clone(), self.files.clone());
        repairs.order.insert(position, false);
        repairs.running.spawn_boxed(async move {
            let run = move |at| async move { dispatcher.repair(&at).await };
            (position, stripe, repair_with(&files, (position.1, stripe), run).await)
        });
    }

    /// Waits until at most `left` repairs are running.
    async fn end_repairs(&self, pass: &Arc<Pass>, repairs: &mut Repairs, left: usize) -> Result<(), Failure> {
        let Repairs { running, order, lacking, lost, with_losses } = repairs;
        while running.len() > left
            && let Some(ended) = running.join_next().await
        {
            let (position, stripe, Repaired { written, away, is_lost }) = ended?;
            self.progress.lost.fetch_add(is_lost.into(), Ordering::Relaxed);
            let (cells, bytes) = (pass.cells_of(&stripe), chunk_bytes(&stripe));
            self.progress.written.fetch_add(written * bytes, Ordering::Relaxed);
            self.progress.advance(cells.len() as u64 * bytes);
            let fits = lost.len() < losses::LOST_MAX;
            if is_lost && (fits || losses::may_overflow(&self.files)) {
                lost.extend(fits.then_some(stripe.stripe));
                with_losses.extend(cells.into_iter().map(|(cell, _)| cell));
            } else {
                lacking.extend(
                    cells.into_iter().filter(|(_, index)| away.contains(index)).map(|(cell, _)| cell),
                );
            }
            order.insert(position, true);
            while let Some(first) = order.first_entry().filter(|first| *first.get()) {
                let (last, _) = first.remove_entry();
                if lacking.is_empty() {
                    *self.progress.cursor.lock() = Some(Arc::new(Cursor { pass: pass.clone(), last }));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use placement::{DomainId, DriveInfo, DriveState, Scheme};
    use types::GroupId;

    #[test]
    fn another_owner_gets_the_whole_map_of_a_pass() {
        let drive = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 1, state: DriveState::Up };
        let mut map =
            ClusterMap::create([1; 16], Scheme::new(2, 1).unwrap(), (0..4).map(drive).collect()).unwrap();
        map.list_tables();
        let sent = frontend::owners::encode(&Pass::new((1, 1), map.clone(), BTreeSet::new())).unwrap();
        assert_eq!(frontend::owners::decode::<Pass>(&sent).unwrap().map, map);
    }

    #[test]
    fn a_drive_that_is_only_away_makes_its_stripes_more_urgent() {
        let drive = |n| DriveInfo { id: DriveId(n), domain: DomainId(n), weight: 1, state: DriveState::Up };
        let mut map =
            ClusterMap::create([1; 16], Scheme::new(4, 2).unwrap(), (0..9).map(drive).collect()).unwrap();
        map.fail_drive(DriveId(0)).unwrap();
        let had = |group: u16, id| {
            map.groups[usize::from(group)].cells.iter().any(|cell| cell.drive == DriveId(id))
        };
        let expected: Vec<_> =
            (0..54).map(|group| had(group, 0).then(|| 1 - isize::from(had(group, 1)))).collect();
        map.drives[1].state = DriveState::Draining;
        map.replace_lost();
        let pass = Arc::new(Pass::new((1, 1), map, (2..9).map(DriveId).collect()));
        let stripe = |group: u16| {
            let (stripe, group) = (StripeId(group.into()), GroupId(group));
            PlacedStripe { stripe, group, data_chunks: 4, parity_chunks: 2, cells: 63, length: 1 << 20 }
        };
        assert_eq!((0..54).map(|group| pass.urgency(&stripe(group))).collect::<Vec<_>>(), expected);
        assert!(expected.contains(&Some(0)) && expected.contains(&Some(1)));
        let cursor = Cursor { pass, last: (0, FsId(1), StripeId(99)) };
        for (group, urgency) in (0..).zip(expected) {
            assert_eq!(
                (0..6).any(|cell| cursor.has_passed(FsId(1), &stripe(group), cell)),
                urgency == Some(0)
            );
        }
    }
}
