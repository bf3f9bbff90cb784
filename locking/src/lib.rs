//! Concurrency control for files, as state machines without clocks, randomness or I/O. The caller supplies
//! the time, delivers recalls and wake-ups, and decides when a client has expired.
//!
//! - [`Locks`]: one inode's share reservations, byte-range locks, Windows handles and SMB leases. It turns an
//!   [`Event`] into an [`Outcome`].
//! - [`Waits`]: the wait-for graph across inodes, which detects deadlocks.
//! - [`Grace`]: the requests that must wait after a restart, until clients have reclaimed their state.
//! - [`Leases`]: time-limited rights to cache attributes and names.
//! - [`Delegations`]: rights to cache a file's data and to grant its locks locally, until a recall.

#![forbid(unsafe_code)]

mod caching;
mod delegations;
mod event;
mod grace;
mod handles;
mod held;
mod leases;
pub mod limits;
mod locks;
mod mandatory;
mod owner;
mod share;
mod waits;

pub use caching::{
    BREAK_TIMEOUT_MS, CacheBreak, CacheConflict, CacheKey, CacheRequest, CacheState, Caching, OpenIntent,
};
pub use delegations::{Delegated, Delegations, Ends, InWay, Need, Refusal, Use};
pub use event::{Answer, Conflict, Event, Outcome, Request};
pub use grace::{Grace, Holds};
pub use handles::{EntryPath, Handle, HandleMode, HandleOp, HandleState, OpenName, Rights};
pub use leases::{Change, Granted, Holder, LeaseId, Leases, Mark};
pub use locks::{Locks, Others};
pub use mandatory::HandleLock;
pub use owner::{Client, LockMode, OpenKey, Owner, Space, WaitId};
pub use share::{Share, ShareAccess};
pub use waits::Waits;
