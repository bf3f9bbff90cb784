//! The NFS head over the in-memory reference, by a client of our own on real sockets.

mod access;
mod bounds;
pub(crate) mod client;
mod delegations;
mod exports;
mod former;
mod hostile;
mod kinds;
mod layouts;
mod leases;
mod listing;
mod removal;
mod restart;
mod servers;
mod sessions;
mod sparse;
mod subdirectory;
