//! An OpenID Connect relying party, for the console and for STS.
//!
//! A [`Provider`] fetches an issuer's metadata and keys, and turns a signed token into [`Claims`]. A [`Client`] runs
//! the authorization code flow against it. Neither keeps any state of a login: the caller holds its [`Grant`].

#![forbid(unsafe_code)]

mod claims;
mod code_flow;
mod http;
mod provider;
mod token;

pub use claims::Claims;
pub use code_flow::{Attempt, Client, Grant, Identity, Verdict};
pub use provider::Provider;

/// Why a user is not identified.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The token is malformed, forged, or meant for another party.
    #[error("the identity token is not valid: {0}")]
    Invalid(&'static str),
    /// The token was valid.
    #[error("the identity token has expired")]
    Expired,
    /// The provider answered with this OAuth error code.
    #[error("the identity provider refused the request: {0}")]
    Refused(String),
    /// The provider cannot be reached, or its reply is unusable.
    #[error("cannot use the identity provider: {0}")]
    Unavailable(String),
}
