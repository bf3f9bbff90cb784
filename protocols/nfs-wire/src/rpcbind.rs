//! The port mapper, version 2, and rpcbind, versions 3 and 4 (RFC 1833).
#![expect(missing_docs, reason = "types and fields are named and explained in the RFC")]

use xdr::{Opaque, xdr_struct};

/// The RPC program.
pub const PROGRAM: u32 = 100_000;
/// Its well-known port.
pub const PORT: u16 = 111;
pub const PROC_SET: u32 = 1;
pub const PROC_UNSET: u32 = 2;
/// GETPORT in version 2.
pub const PROC_GETADDR: u32 = 3;
pub const PROC_DUMP: u32 = 4;
pub const PROC_GETVERSADDR: u32 = 9;
pub const IPPROTO_TCP: u32 = 6;
pub const IPPROTO_UDP: u32 = 17;

/// A network id, a universal address or an owner.
pub type Text = Opaque<256>;

xdr_struct! {
    /// An entry in version 2.
    pub struct Mapping { pub program: u32, pub version: u32, pub protocol: u32, pub port: u32 }
    /// An entry in versions 3 and 4.
    pub struct Rpcb { pub program: u32, pub version: u32, pub netid: Text, pub address: Text, pub owner: Text }
}

/// The port in a universal address, which ends with its two bytes in decimal (RFC 5665 section 5.2.3).
#[must_use]
pub fn port_of(address: &[u8]) -> Option<u16> {
    let mut parts = std::str::from_utf8(address).ok()?.rsplit('.');
    let low = parts.next()?.parse().ok()?;
    Some(u16::from_be_bytes([parts.next()?.parse().ok()?, low]))
}
