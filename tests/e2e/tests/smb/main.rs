//! The SMB server against real clients: smbclient, smbprotocol and smbtorture.

#![allow(clippy::unwrap_used, reason = "these are tests, helpers included")]

mod administration;
mod cifs;
mod driver;
mod fixture;
mod listen;
mod smbclient;
mod smbprotocol;
mod torture;
mod two_servers;
