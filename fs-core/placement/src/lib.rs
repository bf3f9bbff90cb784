//! The cluster map: drives, domains, slots and stripe groups; placement is pure.

#![forbid(unsafe_code)]

mod balance;
mod group;
mod location;
mod map;
mod planner;
mod reserve;
mod resize;
mod scheme;
mod slots;
mod table;

pub use balance::{CellMove, Rebalance};
pub use group::{Cell, CellState, Group};
pub use location::Location;
pub use map::{ClusterMap, DomainId, DriveInfo, DriveState, MapError};
pub use planner::{GROUPS_MAX, PlanError};
pub use reserve::{DriveSpace, FILL_PERCENT, RebuildLimits};
pub use scheme::{Scheme, SchemeError};
pub use slots::{BLOCK_SLOTS, SHARDS_MAX, SlotTable};
pub use table::Table;
