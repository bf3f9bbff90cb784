//! The contract carried to another process: a mount goes on while the daemon behind it restarts.
//!
//! [`VfsClient`] implements the contract by asking a daemon, which answers through [`serve_unix`] or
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

mod attr_cache;
mod callbacks;
mod channels;
mod connection;
mod flush;
mod locks;
mod opens;
mod pending_changes;
mod post_op_attrs;
mod recover;
mod retained;
mod session;
mod write_behind;

pub use connection::{Address, ClientOptions, ConnectError};
pub use session::VfsClient;
