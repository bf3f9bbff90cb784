//! Walks over all live stripes, judges their damage, and repairs one.

use crate::refill::{Pass, Tally};
use crate::shares::{self, Fate, Found, Scan, Selection};
use data::{DataError, RepairReport, StripePlace, StripeStore};
use frontend::{Frontend, PlacedStripe, stripe_place};
use placement::{CellState, ClusterMap};
use std::collections::BTreeSet;
use types::{DriveId, FsError, FsId, StripeId};

/// All live stripes, in the order of filesystem and id.
pub(crate) struct StripeWalk<'a> {
    files: &'a Frontend,
    filesystems: BTreeSet<FsId>,
    from: StripeId,
    selection: Selection,
    pass: Option<&'a Pass>,
    /// Of [`Selection::Tally`], so far.
    pub(crate) tally: Tally,
}

impl<'a> StripeWalk<'a> {
    pub(crate) async fn new(files: &'a Frontend) -> Result<StripeWalk<'a>, FsError> {
        let filesystems = files.snapshots().filesystems_with_stripes().await?.into_iter().collect();
        Ok(StripeWalk {
            files,
            filesystems,
            from: StripeId(0),
            selection: Selection::All,
            pass: None,
            tally: Tally::default(),
        })
    }

    /// Has the owners select the stripes for a pass of a rebuild.
    pub(crate) fn selecting(self, pass: &'a Pass, selection: Selection) -> StripeWalk<'a> {
        StripeWalk { selection, pass: Some(pass), ..self }
    }

    /// The next page, which may be empty; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<(FsId, Vec<PlacedStripe>)>, FsError> {
        let Some(&fs) = self.filesystems.first() else { return Ok(None) };
        let scan = Scan { fs, from: self.from, selection: self.selection };
        let Found { stripes: page, tally, next } = shares::scan(self.files, scan, self.pass).await?;
        self.tally.add(tally);
        match next {
            Some(next) => self.from = next,
            None => {
                self.filesystems.remove(&fs);
                self.from = StripeId(0);
            }
        }
        Ok(Some((fs, page)))
    }
}

/// The cells of its row that hold a chunk of a stripe, in the order of the chunks.
pub(crate) fn cells_of(stripe: &PlacedStripe) -> impl Iterator<Item = usize> + use<> {
    let cells = stripe.cells;
    (0..32).filter(move |n| cells >> n & 1 == 1)
}

/// Bytes of each chunk of a stripe with its header; none of an impossible one.
pub(super) fn chunk_bytes(stripe: &PlacedStripe) -> u64 {
    stripe_place(*stripe).map_or(0, |at| at.stored_bytes() / at.scheme.width() as u64)
}

/// How many more chunks a stripe can lose; negative if it lacks too many, `None` if the map has no row for it.
/// `is_rebuilt` returns whether a filling cell has this stripe's chunk already.
pub(super) fn failures_left(
    map: &ClusterMap,
    stripe: &PlacedStripe,
    serving: &BTreeSet<DriveId>,
    is_rebuilt: impl Fn(usize) -> bool,
) -> Option<isize> {
    let row = map.row(stripe.group, stripe.stripe)?;
    let is_whole = |at: &usize| {
        row.cells.get(*at).is_some_and(|cell| {
            let has_chunk =
                cell.state == CellState::Serving || (cell.state == CellState::Filling && is_rebuilt(*at));
            has_chunk && serving.contains(&cell.drive)
        })
    };
    Some(cells_of(stripe).filter(is_whole).count() as isize - isize::from(stripe.data_chunks))
}

/// What became of a stripe: chunks written, and the indexes of those that it still lacks.
pub(crate) struct Repaired {
    pub(crate) written: u64,
    pub(crate) away: Vec<u8>,
    /// A file needs it, and too few of its chunks are left.
    pub(crate) is_lost: bool,
}

/// Repairs one stripe.
pub(crate) async fn repair(
    store: &StripeStore,
    files: &Frontend,
    fs: FsId,
    stripe: PlacedStripe,
) -> Repaired {
    repair_with(files, (fs, stripe), |at| async move { store.repair(&at).await }).await
}

/// The same, with `run` in the place of [`StripeStore::repair`].
pub(super) async fn repair_with<F: Future<Output = Result<RepairReport, DataError>>>(
    files: &Frontend,
    (fs, stripe): (FsId, PlacedStripe),
    run: impl FnOnce(StripePlace) -> F,
) -> Repaired {
    let all =
        || Repaired { written: 0, away: (0u8..).take(cells_of(&stripe).count()).collect(), is_lost: false };
    let none = || Repaired { written: 0, away: Vec::new(), is_lost: false };
    let at: StripePlace = match stripe_place(stripe) {
        Ok(at) => at,
        Err(error) => {
            tracing::error!(stripe = stripe.stripe.0, %error, "stripe not rebuilt");
            return all();
        }
    };
    let result = run(at).await;
    let fate = shares::fate(files, fs, stripe).await;
    let known = fate != Ok(Fate::Freed);
    if !known {
        // A chunk can land after its write has timed out.
        files.maintenance().suspect(&[stripe]);
    }
    match result {
        Ok(report) if known || report.repaired.is_empty() => {
            Repaired { written: report.repaired.len() as u64, away: report.away, is_lost: false }
        }
        // Freed while it was repaired, and partly made again.
        Ok(_) => {
            files.maintenance().free_if_unreferenced(stripe).await;
            none()
        }
        Err(_) if !known => none(),
        Err(error @ DataError::Lost(_)) => match fate {
            Ok(Fate::Live) => {
                tracing::error!(stripe = stripe.stripe.0, %error, "stripe cannot be rebuilt");
                Repaired { is_lost: true, ..all() }
            }
            Ok(_) => none(),
            Err(_) => all(),
        },
        Err(error) => {
            tracing::warn!(stripe = stripe.stripe.0, %error, "stripe not rebuilt yet");
            all()
        }
    }
}
