//! The SMB server against real clients: smbclient, smbprotocol and smbtorture.

mod administration;
mod cifs;
mod cluster;
mod continuity;
pub(crate) mod copying;
mod driver;
mod files;
mod fixture;
mod listen;
mod matrix;
mod permissions;
mod protocols;
mod smbclient;
mod smbprotocol;
mod snapshots;
mod torture;
mod two_servers;
mod unknown_outcome;
