//! The SMB 2.1 to 3.1.1 server (MS-SMB2), over any [`vfs::Vfs`].
//!
//! `connection` reads frames, checks credits and starts one task per compound. `compound` verifies, runs and
//! answers its requests, and `ops` has one file per command. A connection has sessions, a session has trees,
//! and a tree has opens. An open is a [`vfs::Handle`]: the core decides on share modes, byte-range locks,
//! delete-pending and the case of names, so any number of servers can serve one file system.

#![forbid(unsafe_code)]

mod admission;
mod apple;
mod attrs;
mod audit;
mod call;
mod ccm;
mod compound;
mod config;
mod connection;
mod credits;
mod crypto;
mod dos;
mod extra;
mod metered;
mod names;
mod open;
mod ops;
mod path;
mod refused_writes;
mod security;
mod server;
mod session;
mod status;
mod transport;
mod tree;
mod watches;
mod wildcard;

pub use config::{SmbConfig, node_guid};
pub use server::Server;
