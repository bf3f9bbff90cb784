//! The Network Status Monitor protocol, as far as other machines call it (X/Open XNFS chapter 11).
#![expect(missing_docs, reason = "procedures are named and explained in the specification")]

use crate::nlm::{Netobj, Notify};
use xdr::{Decode, Decoder, Encode, Encoder, XdrError};

/// The RPC program.
pub const PROGRAM: u32 = 100_024;
/// Its only version.
pub const VERSION: u32 = 1;
/// Announces that the caller has restarted.
pub const PROC_NOTIFY: u32 = 6;

procedures! {
    0 => Null(()), 1 => Stat(Netobj), 6 => Notify(Notify),
}
