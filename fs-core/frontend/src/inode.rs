//! In-memory state of inodes in use: opens, locks, pending creates and the view of dirty data.

pub(crate) mod active;
pub(crate) mod breaks;
pub(crate) mod creating;
pub(crate) mod locks;
pub(crate) mod name_locks;
pub(crate) mod opens;
pub(crate) mod overlay;
