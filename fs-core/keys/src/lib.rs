//! Master keys, which wrap the keys that encrypt data: those in a node's key file, and those of key servers.
//! Format: docs/formats/encryption.md.
//!
//! Errors are sentences for an administrator, and hold no secret.

#![forbid(unsafe_code)]

mod envelope;
mod key_file;
mod keyring;
mod kmip;
mod server;
mod vault;

pub use envelope::Envelope;
pub use keyring::Keyring;
#[cfg(feature = "fuzz")]
pub use kmip::fuzz;
pub use server::{KeyServer, Service, TokenLease};

use crypto::{Cipher, Key};

/// `key`, encrypted under `master` and preceded by that one's id.
fn wrap(master: &Key, key: &Key) -> Vec<u8> {
    [&master.id().to_be_bytes()[..], &Cipher::new(master, "wrap").seal(&[], key.as_bytes())].concat()
}

/// The id of the master key that has wrapped a key, unless a key server has.
#[must_use]
pub fn master_of(wrapped: &[u8]) -> Option<u64> {
    wrapped.first_chunk().map(|id| u64::from_be_bytes(*id))
}

/// The inverse of [`wrap`], with whichever of `masters` fits.
fn unwrap(masters: &[Key], wrapped: &[u8]) -> Option<Key> {
    let master = masters.iter().find(|master| Some(master.id()) == master_of(wrapped))?;
    Key::from_bytes(&Cipher::new(master, "wrap").open(&[], wrapped.get(8..)?)?)
}
