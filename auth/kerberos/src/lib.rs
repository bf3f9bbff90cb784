//! Kerberos for the protocol servers: service keys, tickets, the users that they stand for, and protected messages.
//!
//! A tenant has one [`Kerberos`]. [`Kerberos::accept`] has MIT's library verify a ticket and returns a [`Context`].
//! [`Kerberos::identify`] is asked at every request, so that changes of rules, keys and groups apply to open sessions.

#![deny(unsafe_code)]

mod acceptor;
mod cipher;
#[cfg(feature = "fuzz")]
pub mod fuzz;
#[allow(unsafe_code, reason = "it calls a C library")]
mod gss;
mod key;
mod keytab;
mod mapping;
mod messages;
mod pac;

pub use acceptor::{ACCEPTED, Context, Kerberos, REFUSED, Settings};
pub use key::Key;
pub use keytab::{ServiceKey, read_keytab};
pub use mapping::{Client, Identity, Rule, Unidentified};
pub use messages::Protection;
