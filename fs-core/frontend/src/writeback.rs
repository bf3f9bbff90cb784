//! Dirty data: its space reservations, its buffers, and its write-back to stripes.

pub(crate) mod dirty;
pub(crate) mod flush;
pub(crate) mod grants;
pub(crate) mod in_flight;
pub(crate) mod reservation;
pub(crate) mod stripe_ids;
pub(crate) mod turns;
