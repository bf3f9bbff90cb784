//! A client of LDAP directories and Active Directory domains. The design is in docs/internals/directory.md.
//!
//! [`join`] checks an administrator's settings and yields a [`Membership`], which the daemon stores. A [`Service`] puts
//! it in force: it answers the lookups of [`identity::Directory`] from a cache, over one encrypted connection that fails
//! over between servers, and passes NTLM logons to a domain controller over Netlogon.

#![forbid(unsafe_code)]

mod active_directory;
mod ber;
mod cache;
mod certificates;
mod connection;
mod dns_records;
mod idmap;
mod kdc;
mod machine;
mod membership;
mod netlogon;
mod ping;
mod policy;
mod posix;
mod sasl;
mod servers;
mod service;
mod transport;

pub use certificates::authorities_in_pem;
pub use machine::{Credentials, Enrolment, delete_account, join, register};
pub use membership::{Account, Machine, Mapping, Membership, Secret, Site};
#[cfg(feature = "fuzz")]
pub use netlogon::fuzz;
pub use policy::{Policy, Trust};
pub use servers::check_servers;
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

impl Error {
    /// Puts what has failed before the cause.
    fn within(mut self, context: &str) -> Error {
        let (Error::Invalid(why) | Error::Unreachable(why) | Error::Credentials(why) | Error::Refused(why)) =
            &mut self;
        *why = format!("{context}: {why}");
        self
    }
}

fn unix_now() -> i64 {
    time::OffsetDateTime::now_utc().unix_timestamp()
}
