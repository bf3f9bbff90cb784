//! Users and groups: those in this machine's files, and the local users of Plexus itself.

#![forbid(unsafe_code)]

mod accounts;
mod files;
mod local_users;
mod mapper;

pub use accounts::Accounts;
pub use files::{IdentityError, LocalFiles};
pub use local_users::{LocalGroup, LocalUser, LocalUsers};
pub use mapper::{Account, Mapper};
