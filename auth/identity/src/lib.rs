//! Users and groups: those of this machine, the local users of Plexus itself, and those of a directory.

#![forbid(unsafe_code)]

mod accounts;
mod directory;
mod files;
mod local_users;
mod mapper;

pub use accounts::Accounts;
pub use directory::{
    Answer, Directory, DirectoryGroup, DirectorySource, DirectoryUser, Domain, Key, LogonError, Lookup,
    MachineAccount, MachinePassword, NtlmLogon, NtlmResponse, Token, Unavailable,
};
pub use files::{IdentityError, LocalFiles};
pub use local_users::{LocalGroup, LocalUser, LocalUsers};
pub use mapper::{Account, Mapper};
