//! Usage audit: checks that the usage counters are right, and that the drives hold exactly the chunks that
//! the metadata store lists.
//!
//! It is deliberately slow. Each slot is recounted in a snapshot of its own, so concurrent changes cannot
//! cause false findings. The drives are compared stripe by stripe, and suspect stripes are checked again
//! later.

use super::{Maintenance, Recorded, Unreferenced};
use crate::View;
use crate::metadata_read::read;
use crate::owners::peers::{Answer, Upkeep, unexpected};
use crate::parts::{ListFrom, ListedStripe};
use crate::{Core, Frontend, PlacedStripe};
use map::OrderedMap;
use namespace::queries::accounts::{self, Recount};
use serde::{Deserialize, Serialize};
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;
use types::{FsError, Slot};

/// Delay before the first pass, and the interval between passes.
const FIRST: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_secs(3600);
/// Interval between checks whether freeing is allowed again.
const FREEING_POLL: Duration = Duration::from_secs(1);
/// Interval between attempts to compare the drives while one of them is unavailable.
const AWAY: Duration = Duration::from_secs(60);
/// Records, slots or stripes per step, and the pause after each step.
const STEP: usize = 512;
const PAUSE: Duration = Duration::from_millis(20);
/// How long to keep pausing while a view is held, because a view pins the records it sees.
const HELD: Duration = Duration::from_secs(5);
/// Suspect stripes to collect before they are rechecked.
const DOUBTS: usize = 1024;
/// How long a stripe may take from its first chunk to its commit.
const COMMITTED: Duration = Duration::from_secs(30);
/// Page size of a listing that looks for a single stripe.
const FEW: usize = 32;

/// The findings of one audit pass.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Check {
    /// Usage counters, one per filesystem and slot, that were wrong.
    pub differences: u64,
    /// The result of comparing the drives; `None` if one of them could not be queried.
    pub drives: Option<OnDrives>,
}

/// Orphan and missing chunks on the drives, in bytes including headers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct OnDrives {
    /// Chunks that no metadata refers to at their location.
    pub orphan: u64,
    /// Chunks missing from stripes with live pieces. Covers only stripes that still have at least one chunk.
    pub missing: u64,
}

impl OnDrives {
    /// The findings of two owners together.
    pub(super) fn sum(one: Option<OnDrives>, other: Option<OnDrives>) -> Option<OnDrives> {
        one.zip(other).map(|(a, b)| OnDrives { orphan: a.orphan + b.orphan, missing: a.missing + b.missing })
    }
}

pub(super) async fn run(weak: Weak<Core>) {
    let mut wait = FIRST;
    loop {
        tokio::time::sleep(wait).await;
        // The orphans of a recovery are to go as soon as they may.
        if weak.upgrade().is_some_and(|core| !core.stripes.may_free()) {
            wait = FREEING_POLL;
            continue;
        }
        wait = PERIOD;
        let begun = Instant::now();
        match pass(&weak, PAUSE).await {
            Ok(Some(check)) => {
                let Some(this) = weak.upgrade().map(Frontend) else { return };
                tracing::info!(?check, "usage audit finished");
                let mut last = this.maintenance().state.progress.check.lock();
                last.passes += 1;
                last.differences += check.differences;
                last.drives = check.drives;
                if check.drives.is_some() {
                    continue;
                }
            }
            Ok(None) => return,
            Err(error) => tracing::warn!(%error, "usage audit failed; will retry"),
        }
        let end = begun + PERIOD;
        if compare_late(&weak, end).await.is_none() {
            return;
        }
        wait = end.saturating_duration_since(Instant::now());
    }
}

/// Compares the drives as soon as all respond, if that is before `end`. Returns `None` if the frontend is
/// gone.
async fn compare_late(weak: &Weak<Core>, end: Instant) -> Option<()> {
    while Instant::now() < end {
        tokio::time::sleep(AWAY).await;
        match compare(weak, PAUSE).await {
            Ok(drives) => {
                Frontend(weak.upgrade()?).maintenance().progress.check.lock().drives = drives;
                break;
            }
            Err(error) => tracing::debug!(%error, "cannot compare drives with metadata yet"),
        }
    }
    Some(())
}

impl Maintenance<'_> {
    /// Runs a full usage audit now. The audit also runs slowly in the background.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn audit_usage(&self) -> Result<Check, FsError> {
        let mut sum = Check { differences: 0, drives: Some(OnDrives::default()) };
        for answer in self.core.peers().on_all_owners(Upkeep::AuditUsage).await? {
            let Answer::Audited(check) = answer else { return Err(unexpected()) };
            sum.differences += check.differences;
            sum.drives = OnDrives::sum(sum.drives, check.drives);
        }
        Ok(sum)
    }

    pub(crate) async fn audit_own_usage(self) -> Result<Check, FsError> {
        let weak = std::sync::Arc::downgrade(&self.core.0);
        Ok(pass(&weak, Duration::ZERO).await?.unwrap_or_default())
    }

    /// Recounts up to [`STEP`] records of the current slot, or up to as many slots.
    async fn audit_step(self, at: &mut Counting) -> Result<Option<u64>, FsError> {
        let mut left = STEP;
        loop {
            let Some((view, recount)) = &mut at.now else {
                let view = self.core.stale_view();
                let Some(from) = at.next else { return Ok(Some(at.differences)) };
                let Some(slot) =
                    self.core.peers().read_owned(&view, |map| accounts::used_slot(map, from)).await?
                else {
                    return Ok(Some(at.differences));
                };
                at.next = slot.0.checked_add(1).map(Slot);
                at.now = Some((view, Recount::new(slot)));
                at.since = Instant::now();
                continue;
            };
            let step = |map: &dyn OrderedMap| {
                let mut next = recount.clone();
                let found = next.step(map, STEP)?;
                Ok((next, found))
            };
            let (next, found) = read(view, |map| self.core.undecodable.skip(map, step)).await?;
            *recount = next;
            view.forget();
            let Some(found) = found else { return Ok(None) };
            for difference in found {
                tracing::error!(?difference, "usage counter is wrong");
                at.differences += 1;
            }
            // Refresh the cached counters too, in case a command took effect but its reply was lost.
            self.core.ledger.mark(&[recount.slot()]);
            at.now = None;
            left -= 1;
            if left == 0 {
                return Ok(None);
            }
        }
    }

    async fn classify(self, view: &View, listed: &ListedStripe) -> Result<OnDrives, FsError> {
        let look = |map: &dyn OrderedMap| {
            self.core.undecodable.unless_damaged(map, |map| accounts::find_stripe(map, listed.place.stripe))
        };
        let Some(known) = read(view, look).await? else { return Ok(OnDrives::default()) };
        let known =
            known.filter(|known| PlacedStripe::of(listed.place.stripe, &known.record) == listed.place);
        let (present, strays) = (u64::from(listed.present.count_ones()), u64::from(listed.strays));
        let chunk = listed.place.chunk_stored_bytes();
        Ok(match known {
            Some(known) => {
                let lacks = listed.place.width().saturating_sub(present) * u64::from(known.live);
                OnDrives { orphan: strays * chunk, missing: lacks * chunk }
            }
            None => OnDrives { orphan: (present + strays) * chunk, missing: 0 },
        })
    }
}

/// Progress of the recount over slots.
struct Counting {
    now: Option<(View, Recount)>,
    /// When the view was taken.
    since: Instant,
    next: Option<Slot>,
    differences: u64,
}

/// One pass over everything; `None` when the frontend is gone.
async fn pass(weak: &Weak<Core>, pause: Duration) -> Result<Option<Check>, FsError> {
    let mut counting = Counting { now: None, since: Instant::now(), next: Some(Slot(0)), differences: 0 };
    let differences = loop {
        let Some(core) = weak.upgrade() else { return Ok(None) };
        if let Some(differences) = Frontend(core).maintenance().audit_step(&mut counting).await? {
            break differences;
        }
        match counting.since.elapsed() < HELD {
            true => tokio::time::sleep(pause).await,
            false => tokio::task::yield_now().await,
        }
    };
    let drives = match compare(weak, pause).await {
        Ok(Some(drives)) => Some(drives),
        Ok(None) => return Ok(None),
        Err(error) => {
            tracing::info!(%error, "cannot compare drives with metadata");
            None
        }
    };
    Ok(Some(Check { differences, drives }))
}

/// Compares the drives' listing of this owner's stripes with the metadata store.
async fn compare(weak: &Weak<Core>, pause: Duration) -> Result<Option<OnDrives>, String> {
    let (mut sum, mut doubts, mut from) = (OnDrives::default(), Vec::new(), None);
    loop {
        let Some(this) = weak.upgrade().map(Frontend) else { return Ok(None) };
        let page = this.stripes.list(from, STEP).await.map_err(|error| error.to_string())?;
        // Taken after the listing, so that it includes the listed stripes that are committed.
        let view = this.stale_view();
        for listed in page.stripes.into_iter().filter(|listed| this.peers().owns_stripe(listed.place.stripe))
        {
            if this.maintenance().classify(&view, &listed).await.map_err(|e| e.to_string())?
                != OnDrives::default()
            {
                doubts.push(listed.place);
            }
        }
        drop((view, this));
        from = page.next;
        if doubts.len() >= DOUBTS || (from.is_none() && !doubts.is_empty()) {
            tokio::time::sleep(COMMITTED).await;
            let mut orphans = Orphans::default();
            for place in doubts.drain(..) {
                let Some(core) = weak.upgrade() else { return Ok(None) };
                let certain = look_again(&Frontend(core), &place, &mut orphans).await?;
                sum =
                    OnDrives { orphan: sum.orphan + certain.orphan, missing: sum.missing + certain.missing };
            }
            let Some(core) = weak.upgrade() else { return Ok(None) };
            if core.stripes.may_free() {
                let freed =
                    Frontend(core).maintenance().free_orphans(&orphans.unknown, &orphans.elsewhere).await;
                freed.map_err(|error| error.to_string())?;
            }
        }
        if from.is_none() {
            return Ok(Some(sum));
        }
        tokio::time::sleep(pause).await;
    }
}

/// Chunks on the drives that should not be there.
#[derive(Default)]
pub(super) struct Orphans {
    /// Stripes that have no metadata record.
    pub(super) unknown: Vec<PlacedStripe>,
    /// Stripes recorded in another group.
    pub(super) elsewhere: Vec<Unreferenced>,
}

/// Rechecks a suspect stripe and returns what is still wrong. Adds it to `orphans` if it may be freed.
pub(super) async fn look_again(
    this: &Frontend,
    place: &PlacedStripe,
    orphans: &mut Orphans,
) -> Result<OnDrives, String> {
    let from = ListFrom { group: place.group, stripe: place.stripe };
    let page = this.stripes.list(Some(from), FEW).await.map_err(|error| error.to_string())?;
    let view = this.stale_view();
    let listed = page.stripes.into_iter().find(|listed| listed.place == *place);
    let Some(listed) = listed else { return Ok(OnDrives::default()) };
    let recorded = this.maintenance().recorded(&view, *place).await;
    match recorded.map_err(|error| error.to_string())? {
        // A slow write by this frontend.
        Recorded::Nowhere if this.write_back().in_flight.has(place.stripe) => {}
        Recorded::Nowhere => orphans.unknown.push(*place),
        Recorded::Elsewhere(proof) => orphans.elsewhere.push(proof),
        Recorded::Here | Recorded::MayMoveHere => {}
    }
    this.maintenance().classify(&view, &listed).await.map_err(|error| error.to_string())
}
