//! Repairs what the checker has found.
//!
//! The checker names suspect keys. [`plan`] examines them again, with this crate's code, in a view of all shards at one
//! moment, and returns the steps of one *pass*. Each step is a [`Patch`]: a small command that carries the records that
//! it expects. A step may uncover the next one, so passes are repeated until none is left.
//!
//! - `patch`: the command. It is all that the state machine knows of repairs.
//! - `planner`: builds steps, and tries each on a copy of the view.
//! - `census`: counts the names of suspect files and the references to suspect stripes.
//! - `records`, `catalogs`: replace records that are invalid or do not decode.
//! - `files`, `directories`, `stripes`, `sums`: make records agree with each other.
//!
//! The reasons are in `docs/internals/repair.md`, the bytes in `docs/formats/repair.md`.

mod catalogs;
mod census;
mod directories;
mod files;
mod patch;
mod planner;
mod records;
mod stripes;
mod sums;

pub(crate) use patch::run;
pub use patch::{Edit, Patch, base_floor};
pub use planner::plan;
pub(crate) use records::is_unreadable;
pub use records::keep_shared;

use crate::records::Stripe;
use bytes::Bytes;
use map::{MapError, OrderedMap, Overlay, WriteSet};
use types::{FileId, FsId, StripeId, Suspects, Time};

/// The most passes with changes in one repair.
pub const PASSES_MAX: usize = 12;

/// One change, and its description for the administrator.
#[derive(Clone, Debug)]
pub struct Step {
    /// What it does. The text does not depend on the work of clients.
    pub what: String,
    /// The filesystem that it repairs; 0 for the records of the cluster.
    pub fs: FsId,
    /// The file that it is about.
    pub file: Option<FileId>,
    /// It gives up data or a setting, so the administrator must have seen it.
    pub is_lossy: bool,
    /// If it lowers counts: by how much. Two passes must agree on this.
    pub excess: Option<Vec<u64>>,
    /// The filesystem of its command. With 0, it writes stored keys in place.
    pub command_fs: FsId,
    /// Its command. The proposer sets the serial number.
    pub patch: Patch,
}

impl Step {
    /// Identifies the step across passes and requests.
    #[must_use]
    pub fn id(&self) -> u128 {
        u128::from_be_bytes(crate::digest(&[0; 16], [self.what.as_bytes()]))
    }
}

/// The steps that one view calls for. Each is safe without the others.
#[derive(Clone, Debug, Default)]
pub struct Pass {
    /// The serial number of the first step that is applied.
    pub serial: u64,
    /// The keys and values of the records that do not decode. Each is [probed](Patch::probe) before the steps.
    pub undecodable: Vec<(Bytes, Bytes)>,
    /// At most 1,000, in order.
    pub steps: Vec<Step>,
    /// What they would write to the view.
    pub changes: WriteSet,
}

/// What the drives have of a stripe whose record is lost.
#[derive(Clone, Debug)]
pub enum Location {
    /// Chunks at one place. The record has no pieces.
    Found(Stripe),
    /// No chunk, and all drives have answered.
    Nowhere,
    /// A drive is missing, or the chunks contradict each other.
    Unknown,
}

/// Looks for the chunks of a stripe.
pub type Locate<'a> = dyn Fn(StripeId) -> Location + 'a;
/// Runs the checker.
pub type Check<'a> = dyn Fn(&dyn OrderedMap) -> Result<Suspects, MapError> + 'a;

/// All passes of a repair as one, run on a copy of `view`.
///
/// # Errors
/// Those of the map.
pub fn preview(
    view: &dyn OrderedMap,
    check: &Check<'_>,
    locate: &Locate<'_>,
    now: Time,
) -> Result<Pass, MapError> {
    let mut all = Pass { serial: patch::serial(view)?, ..Pass::default() };
    for _ in 0..PASSES_MAX {
        let so_far = Overlay::new(view, &mut all.changes);
        let pass = plan(&so_far, &check(&so_far)?, locate, now)?;
        if pass.steps.is_empty() {
            break;
        }
        all.steps.extend(pass.steps);
        all.changes.merge(pass.changes);
    }
    Ok(all)
}
