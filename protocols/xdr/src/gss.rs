//! The credential of RPCSEC_GSS (RFC 2203 section 5).

use crate::{Opaque, xdr_enum, xdr_struct};

/// The flavor.
pub const RPCSEC_GSS: u32 = 6;
/// The only version that is served.
pub const VERSION: u32 = 1;
/// Sequence numbers are below this.
pub const SEQUENCE_END: u32 = 0x8000_0000;

xdr_enum! {
    /// What a call does with its context.
    pub enum GssProcedure {
        /// Uses it.
        Data = 0,
        /// Creates it.
        Init = 1,
        /// Sends a further token for it.
        ContinueInit = 2,
        /// Ends it.
        Destroy = 3,
    }
}

xdr_struct! {
    /// `rpc_gss_cred_t`.
    pub struct GssCredential {
        /// [`VERSION`].
        pub version: u32,
        /// What the call does.
        pub procedure: GssProcedure,
        /// Unique among the calls of the context.
        pub sequence: u32,
        /// The protection of arguments and results: 1 none, 2 integrity, 3 privacy. Undefined in a creation.
        pub service: u32,
        /// The server's name for the context.
        pub handle: Opaque<380>,
    }
}
