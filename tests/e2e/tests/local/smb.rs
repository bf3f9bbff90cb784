//! The SMB server against real clients: smbclient, smbprotocol and smbtorture.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "these are tests, helpers included")]

mod administration;
mod cifs;
mod cluster;
mod continuity;
mod copying;
mod driver;
mod files;
mod fixture;
mod listen;
mod matrix;
#[expect(dead_code, reason = "the NFS tests use the rest")]
#[path = "../nfs/client.rs"]
mod nfs_client;
mod permissions;
mod protocols;
mod smbclient;
mod smbprotocol;
mod snapshots;
mod torture;
mod two_servers;
