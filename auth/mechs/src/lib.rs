//! Authentication mechanisms as token machines; no sockets, clock or randomness.
//!
//! [`Acceptor`] is the server side of one logon: NTLMv2 (MS-NLMP), raw or wrapped in SPNEGO (RFC 4178, MS-SPNG).
//! LM, NTLMv1 and anonymous logons are refused. [`kerberos`] frames the tokens of a Kerberos logon.

#![forbid(unsafe_code)]

mod acceptor;
mod der;
mod error;
pub mod initiator;
pub mod kerberos;
mod ntlm;
mod ntlm_keys;
pub mod spnego;

pub use acceptor::{Acceptor, Step};
pub use error::AuthError;
pub use ntlm::Response;
pub use ntlm_keys::nt_hash;
