//! The NFS head: sessions and operations of NFSv4.0, 4.1 and 4.2 over the contract.
//!
//! A request comes in by `connection`, `compound` runs its operations one after the other, each a file in
//! `ops`. What outlives a request is in `clients` (who), `session` (what was answered) and `state` (what is
//! open). pNFS is in `layouts`.
//!
//! NFSv3 is in `v3`, with `mount`, `nlm` and `rpcbind` beside it. All versions share `dispatch` and `auth`.

#![forbid(unsafe_code)]

mod acl;
mod admission;
mod attrs;
mod auth;
mod backchannel;
mod clients;
mod compound;
mod config;
mod connection;
mod delegations;
mod dispatch;
mod exports;
mod fencing;
mod first_mode;
mod groups;
mod gss;
mod handle;
mod layouts;
mod line;
mod metered;
mod mount;
mod nlm;
mod ops;
mod outlet;
mod owner_names;
mod owners;
mod refusals;
mod reply_cache;
mod rpc_client;
mod rpcbind;
mod seen;
mod server;
mod session;
mod snapshots;
mod state;
mod status;
mod subtree;
mod v3;
mod version3;

pub use acl::decode as decode_ace;
pub use clients::listing::NfsClient;
pub use config::NfsConfig;
pub use exports::{ExportError, ExportTable};
pub use groups::HostUsers;
pub use layouts::{DataServer, DataServers};
pub use rpcbind::Registration;
pub use server::Server;
pub use version3::{Rpcbind, Version3Sockets};
