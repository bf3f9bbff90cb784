//! Verifies Kerberos tickets with MIT's GSSAPI library, which is loaded at first use.
//!
//! This module holds all unsafe code of Kerberos. One call of [`Library::accept`] acquires a credential, accepts one
//! token, copies out the results and frees everything, so no object of the library outlives it or changes threads.

mod abi;
mod accept;

pub(crate) use abi::Library;
pub(crate) use accept::Accepted;
