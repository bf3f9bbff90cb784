//! Deliberate bugs for simulations.

use crate::{Frontend, Options, Parts, Shards, Stripes};
use env::{Clock, Random};
use std::sync::Arc;
use types::FsError;

/// [`Frontend::start`] with a bug that tests must find: the scan for the previous run's leftovers also frees
/// stripes that this run is about to commit.
///
/// # Errors
/// Those of [`Frontend::start`].
pub async fn start_freeing_early(
    shards: impl Shards,
    stripes: impl Stripes,
    options: Options,
    clock: Arc<dyn Clock>,
    random: &dyn Random,
) -> Result<Frontend, FsError> {
    let (shards, stripes) = (Box::new(shards), Box::new(stripes));
    Frontend::start_with(Parts { shards, stripes, options, clock }, random, true).await
}

/// Plants a bug that tests must find: the holds that this owner takes at others end before their command runs.
pub fn end_holds_early(frontend: &Frontend) {
    frontend.0.holds.end_early();
}
