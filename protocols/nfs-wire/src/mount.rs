//! The MOUNT protocol, version 3 (RFC 1813 appendix I).
#![expect(missing_docs, reason = "procedures are named and explained in the RFC")]

use xdr::{Decode, Decoder, Encode, Encoder, Opaque, XdrError};

/// The RPC program.
pub const PROGRAM: u32 = 100_005;
/// The version that goes with NFSv3. Versions 1 and 2 differ only in the results of MNT.
pub const VERSION: u32 = 3;

/// dirpath.
pub type Path = Opaque<1024>;

procedures! {
    0 => Null(()), 1 => Mnt(Path), 2 => Dump(()), 3 => Umnt(Path), 4 => Umntall(()), 5 => Export(()),
}
