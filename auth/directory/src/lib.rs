//! A client of LDAP directories and Active Directory domains. The design is in docs/internals/directory.md.
//!
//! [`join`] checks an administrator's settings and yields a [`Membership`], which the daemon stores. A [`Service`] puts
//! it in force: it answers the lookups of [`identity::Directory`] from a cache, over one TLS connection that fails
//! over between servers, and passes NTLM logons to a domain controller over Netlogon.

#![forbid(unsafe_code)]

mod active_directory;
mod cache;
mod connection;
mod idmap;
mod machine;
mod membership;
mod netlogon;
mod policy;
mod posix;
mod servers;
mod service;
mod transport;

pub use machine::{Credentials, Enrolment, delete_account, join};
pub use membership::{Account, Machine, Mapping, Membership, Secret, Site};
#[cfg(feature = "fuzz")]
pub use netlogon::fuzz;
pub use policy::{Policy, Trust};
pub use service::{Health, SavedCache, ServerCheck, Service, lookups};

/// Why a request to a directory failed. The texts hold no secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The settings cannot work.
    #[error("{0}")]
    Invalid(String),
    /// The server cannot be reached, trusted or understood; another one may do.
    #[error("{0}")]
    Unreachable(String),
    /// The server does not accept the name and password.
    #[error("{0}")]
    Credentials(String),
    /// The server refuses this request.
    #[error("{0}")]
    Refused(String),
}

fn unix_now() -> i64 {
    time::OffsetDateTime::now_utc().unix_timestamp()
}
