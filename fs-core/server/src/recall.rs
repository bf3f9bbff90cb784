//! Cache coherence: leases and delegations, and their recall before a conflicting operation.

pub(crate) mod coherent;
pub(crate) mod contention;
pub(crate) mod delegation_file;
pub(crate) mod delegations;
pub(crate) mod failed_lookups;
pub(crate) mod lease_marker;
pub(crate) mod unsynced;
