//! The server side of connection-oriented DCE/RPC (C706 chapter 12, MS-RPCE) on an SMB named pipe; no I/O.
//!
//! The interfaces are srvsvc for the list of shares, and lsarpc for the names of SIDs. The transfer syntax is
//! little-endian NDR. There is no RPC-level authentication: the SMB session has authenticated the caller.

#![forbid(unsafe_code)]

mod bind;
mod lsarpc;
pub mod ndr;
mod pdu;
mod pipe;
mod srvsvc;

pub use lsarpc::{Account, AccountKind, Accounts, Lookups};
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
