//! The mount's client of the VFS interface. It keeps a mount working while the daemon restarts.
//!
//! [`VfsClient`] implements the VFS interface by sending requests to a daemon over a Unix socket or TLS; the
//! `rpc` crate defines the messages. When the connection is lost, requests wait and are resent with their
//! original request ID. After a restart of the daemon, the client reopens files, reclaims locks and replays
//! unstable writes before it sends any other request. Callers see a pause. The client does not replay data
//! that another client has since overwritten.
//!
//! The client caches attributes, directory entries and small files under leases, and invalidates them when a callback from
//! the daemon announces a change.
//!
//! Under a write-behind delegation, the client acknowledges small writes itself and sends them in batches
//! shortly afterwards. It flushes them on the daemon's callback, before another client reads or changes the
//! file. It also grants locks on such a file locally, until another client wants one.
//!
//! With [`VfsClient::buffer_metadata`], it also buffers all changes below the directories that it creates.
//!
//! In a cluster the daemon is the current owner, and a change of owner is a restart. With several owners,
//! the client connects to each and recovers at each by itself. The heads of each node share one client
//! ([`VfsClient::for_heads`]), which caches nothing and buffers nothing.
//!
//! Known limit: if another client sets a file's modification time after this client wrote to it, and the
//! daemon dies before that write is durable, the file gets the time of the replayed write.

#![forbid(unsafe_code)]

mod attr_cache;
mod callbacks;
mod cancelled_locks;
mod channels;
mod connection;
mod dial_pauses;
mod flush;
mod heads;
mod hosts;
mod links;
mod local_opens;
mod locks;
mod new_directories;
mod open_proofs;
mod opens;
mod owner;
mod pending_changes;
mod post_op_attrs;
mod reconnect;
mod recover;
mod resend;
mod retained;
mod run_buffer;
mod session;
mod suspension;
mod token_access;
mod trees;
mod write_behind;

pub use connection::{Address, ClientOptions, ConnectError};
pub use hosts::{Seeds, resolve_hosts};
pub use session::VfsClient;
pub use token_access::TokenAccess;
