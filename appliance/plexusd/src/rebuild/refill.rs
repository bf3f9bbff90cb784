//! Rebuilds the chunks that filling cells lack: first those of the stripes that can lose the fewest others.

use super::stripes::{Repaired, chunk_bytes, failures_left};
use super::{Failure, MapKeeper, Next, StripeWalk, Worker, cells_of, does_not_answer, repair};
use admin::WorkKind;
use cluster::{CellState, ClusterMap};
use server::PlacedStripe;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinSet;
use types::{DriveId, FsId, StripeId};

/// Stripes repaired at the same time; clients need the drives too.
const CONCURRENCY: usize = 4;

/// Row and position.
type Cells = BTreeSet<(usize, usize)>;

/// The state at the start of a pass, which fixes the order of its stripes.
struct Pass {
    map: ClusterMap,
    serving: BTreeSet<DriveId>,
    /// The cells that it fills.
    cells: Cells,
}

impl Pass {
    fn new(map: ClusterMap, serving: BTreeSet<DriveId>) -> Pass {
        let cells =
            filling(&map).filter(|(_, drive)| serving.contains(drive)).map(|(cell, _)| cell).collect();
        Pass { map, serving, cells }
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
    fn urgency(&self, stripe: &PlacedStripe) -> Option<isize> {
        failures_left(&self.map, stripe, &self.serving, |_| false)
            .filter(|_| !self.cells_of(stripe).is_empty())
    }
}

/// The last stripe that a pass has rebuilt.
pub(super) struct Cursor {
    pass: Arc<Pass>,
    last: (isize, FsId, StripeId),
}

impl Cursor {
    /// Whether the stripe's chunk in this cell of its row has been rebuilt.
    pub(super) fn has_passed(&self, fs: FsId, stripe: &PlacedStripe, cell: usize) -> bool {
        self.pass.cells_of(stripe).iter().any(|((_, at), _)| *at == cell)
            && self.pass.urgency(stripe).is_some_and(|urgency| (urgency, fs, stripe.stripe) <= self.last)
    }
}

fn filling(map: &ClusterMap) -> impl Iterator<Item = ((usize, usize), DriveId)> {
    map.groups.iter().enumerate().flat_map(|(row, group)| {
        let cells = group.cells.iter().enumerate().filter(|(_, cell)| cell.state == CellState::Filling);
        cells.map(move |(at, cell)| ((row, at), cell.drive))
    })
}

impl<K: MapKeeper> Worker<K> {
    /// One pass over all stripes; `None` if no cell is filling.
    pub(super) async fn refill(&self, map: &ClusterMap) -> Result<Option<Next>, Failure> {
        let Some((_, first)) = filling(map).next() else { return Ok(None) };
        let pass = Arc::new(Pass::new(map.clone(), self.keeper.serving()));
        if pass.cells.is_empty() {
            return Ok(Some(Next::Wait(WorkKind::Rebuild, does_not_answer(first))));
        }
        let lacking = self.run_pass(&pass).await;
        *self.progress.cursor.lock() = None;
        let Some(lacking) = lacking? else { return Ok(Some(Next::Again)) };
        tracing::info!(
            filled = pass.cells.len() - lacking.len(),
            lacking = lacking.len(),
            "rebuild pass done"
        );
        let record = |now: &mut ClusterMap| {
            for &(row, at) in pass.cells.difference(&lacking) {
                now.filled(row, at, map.groups[row].cells[at].epoch);
            }
        };
        self.keeper.edit(record).await?;
        if lacking.is_empty() { Ok(Some(Next::Again)) } else { Err("some chunks cannot be rebuilt".into()) }
    }

    /// Returns the cells that still lack a chunk; `None` if a further failure has changed what is most urgent.
    async fn run_pass(&self, pass: &Arc<Pass>) -> Result<Option<Cells>, Failure> {
        // Stripes that were begun under an older map may lack what is to be filled.
        self.files.stripes_landed().await?;
        let (mut urgencies, mut left) = (BTreeSet::new(), 0);
        let mut walk = StripeWalk::new(&self.files).await?;
        while let Some((_, stripes)) = walk.next().await? {
            urgencies.extend(stripes.iter().filter_map(|stripe| pass.urgency(stripe)));
            left += stripes.iter().map(|it| pass.cells_of(it).len() as u64 * chunk_bytes(it)).sum::<u64>();
        }
        self.progress.begin(WorkKind::Rebuild, left);
        let margin = pass.map.margin(|drive| pass.serving.contains(&drive));
        let mut lacking = Cells::new();
        for urgency in urgencies {
            let mut walk = StripeWalk::new(&self.files).await?;
            while let Some((fs, mut stripes)) = walk.next().await? {
                stripes.retain(|stripe| pass.urgency(stripe) == Some(urgency));
                let Some(last) = stripes.last().map(|stripe| (urgency, fs, stripe.stripe)) else { continue };
                self.repair_all(pass, fs, stripes, &mut lacking).await?;
                if lacking.is_empty() {
                    *self.progress.cursor.lock() = Some(Arc::new(Cursor { pass: pass.clone(), last }));
                }
                let serving = self.keeper.serving();
                if self.keeper.store().map().margin(|drive| serving.contains(&drive)) < margin {
                    return Ok(None);
                }
            }
        }
        Ok(Some(lacking))
    }

    async fn repair_all(
        &self,
        pass: &Pass,
        fs: FsId,
        stripes: Vec<PlacedStripe>,
        lacking: &mut Cells,
    ) -> Result<(), Failure> {
        let (mut stripes, mut repairs) = (stripes.into_iter(), JoinSet::new());
        loop {
            while repairs.len() < CONCURRENCY
                && let Some(stripe) = stripes.next()
            {
                let (store, files) = (self.keeper.store().clone(), self.files.clone());
                repairs.spawn(async move { (stripe, repair(&store, &files, fs, stripe).await) });
            }
            let Some(ended) = repairs.join_next().await else { return Ok(()) };
            let (stripe, Repaired { written, away }) = ended?;
            let (cells, bytes) = (pass.cells_of(&stripe), chunk_bytes(&stripe));
            self.progress.written.fetch_add(written * bytes, Ordering::Relaxed);
            self.progress.advance(cells.len() as u64 * bytes);
            lacking.extend(cells.into_iter().filter(|(_, index)| away.contains(index)).map(|(cell, _)| cell));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use cluster::{DomainId, DriveInfo, DriveState, Scheme};
    use types::GroupId;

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
        let pass = Arc::new(Pass::new(map, (2..9).map(DriveId).collect()));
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
