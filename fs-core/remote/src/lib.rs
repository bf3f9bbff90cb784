//! The contract carried to another process: a mount goes on while the daemon behind it restarts.
//!
//! [`RemoteVfs`] implements the contract by asking a daemon, which answers through [`serve_unix`] or
//! [`serve_tcp`]. When the daemon goes away, requests wait and are sent again with the identity of their first
//! try; in the daemon's next life opens are opened again, locks are claimed again and unstable writes
//! that it has lost are written again before anything else happens. Callers see a pause.
//!
//! What others change goes through [`Coherent`], in the daemon: so a mount may trust for a moment what it has heard of a
//! file, and is told before that is no longer so; and files may be delegated to clients of other heads, who are asked first.
//!
//! Small writes of a file that nobody else is at are acknowledged by the mount and sent together a little later; the daemon asks for
//! them before anybody else looks at the file or changes it. Locks of such a file are decided on by the mount, too, until somebody else wants one.
//!
//! After a restart of the daemon everybody waits until mounts have brought back what was not durable; and what somebody else replaces
//! meanwhile is not brought back.
//!
//! Known limit: where somebody else has set a file's time since it was written here, and the daemon dies before that is durable, the time is that of the
//! second writing.

#![forbid(unsafe_code)]

mod behind;
mod beside;
mod channels;
mod client;
mod coherent;
mod delegated_file;
mod delegating;
mod door;
#[cfg(test)]
mod example;
mod former;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod known;
mod late;
mod link;
mod listeners;
mod locks;
mod naming;
mod opens;
mod recover;
mod retained;
mod returning;
mod server;
mod shared;
mod sought;
mod touches;
mod trust;
mod unanswered;
mod unsynced;
mod wire;

/// Name of the Unix socket in a daemon's data folder.
pub const SOCKET: &str = "vfs.sock";

pub use client::RemoteVfs;
pub use coherent::Coherent;
pub use delegated_file::DelegatedFile;
pub use door::TcpDoor;
pub use former::Former;
pub use link::{Address, RemoteError, RemoteOptions};
pub use returning::Returning;
pub use server::{ServeOptions, serve_tcp, serve_unix};
