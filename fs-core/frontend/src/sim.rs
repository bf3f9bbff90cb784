//! Deliberate bugs and checks for simulations.

use crate::{Frontend, Options, Shards, Stripes};
use env::{Clock, Random};
use std::cell::Cell;
use std::sync::Arc;
use types::FsError;

thread_local! {
    pub(crate) static WRONG_FREE: Cell<bool> = const { Cell::new(false) };
}

/// Whether, since the last call, a frontend on this thread was about to free a stripe that a file refers to. The
/// assertion that notices this ends only its own task. It needs debug assertions.
#[must_use]
pub fn take_wrong_free() -> bool {
    WRONG_FREE.take()
}

/// [`crate::Frontend::start`] with a bug that tests must find: the scan for the previous run's leftovers also frees
/// stripes that this run is about to commit.
///
/// # Errors
/// Those of [`crate::Frontend::start`].
pub async fn start_freeing_early(
    shards: impl Shards,
    stripes: impl Stripes,
    options: Options,
    clock: Arc<dyn Clock>,
    random: &dyn Random,
) -> Result<Frontend, FsError> {
    Frontend::start_with(Box::new(shards), Box::new(stripes), options, clock, random, true).await
}

/// Plants a bug that tests must find: the holds that this owner takes at others end before their command runs.
pub fn end_holds_early(frontend: &Frontend) {
    frontend.holds.end_early();
}

/// Plants a bug that tests must find: this owner prepares and commits its commands although their holds are lost.
pub fn prepare_without_hold(frontend: &Frontend) {
    frontend.holds.ignore_claims();
}

/// Plants a bug that tests must find: this owner does not recount its directories after an owner was lost.
pub fn skip_size_sweeps(frontend: &Frontend) {
    frontend.sizes().state.skips_sweeps.store(true, std::sync::atomic::Ordering::Relaxed);
}
