//! The SMB 2.1 to 3.1.1 server (MS-SMB2), over any [`vfs::Vfs`].
//!
//! `connection` reads frames, checks credits and starts one task per compound. `compound` verifies, runs and
//! answers its requests, and `ops` has one file per command. A connection has sessions, a session has trees,
//! and a tree has opens. `files` holds the state that opens of one file share and that the core does not know.

#![forbid(unsafe_code)]

mod attrs;
mod call;
mod ccm;
mod compound;
mod config;
mod connection;
mod credits;
mod crypto;
mod files;
mod names;
mod open;
mod ops;
mod path;
mod ranges;
mod server;
mod session;
mod status;
mod transport;
mod tree;
mod wildcard;

pub use config::SmbConfig;
pub use server::Server;
