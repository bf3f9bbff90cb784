//! The server side of connection-oriented DCE/RPC (C706 chapter 12, MS-RPCE) on an SMB named pipe; no I/O.
//!
//! The interfaces are srvsvc for shares, wkssvc and dssetup for the server's name and role, lsarpc for the names of
//! SIDs, and samr for local accounts. None changes anything. The transfer syntax is little-endian NDR. There is no
//! RPC-level authentication: the SMB session has authenticated the caller.

#![forbid(unsafe_code)]

mod bind;
mod dssetup;
mod dtyp;
mod handles;
mod host;
mod interface;
mod lsarpc;
pub mod ndr;
mod pdu;
mod pipe;
mod samr;
mod srvsvc;
mod status;
mod wkssvc;

pub use host::{Account, AccountKind, Accounts, Domain, Host, Share};
pub use lsarpc::Lookups;
pub use pipe::Pipe;

/// Why a pipe is broken. It accepts no more writes afterwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PipeError {
    /// The client broke the protocol.
    #[error("DCE/RPC protocol error: {0}")]
    Protocol(&'static str),
    /// The fragments of one request exceed the limit.
    #[error("DCE/RPC request is larger than 16 KiB")]
    RequestTooLarge,
    /// The client keeps sending requests without reading the replies.
    #[error("more than 64 KiB of DCE/RPC replies are unread")]
    Backlog,
    /// An earlier write failed.
    #[error("the pipe is broken by an earlier error")]
    Broken,
}
