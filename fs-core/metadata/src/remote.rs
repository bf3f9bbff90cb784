//! A shard behind the fabric.
//!
//! Commands and records travel as they stand in the log. A view cannot wait in the middle of a question: it keeps what
//! it has of the shard's map, says [`map::MapError::Absent`] of what it has not, and fetches that when it is told to;
//! the server keeps the snapshot, so that all of it is of one moment. See docs/internals/metadata.md.

mod anywhere;
mod cache;
mod connection;
pub(crate) mod delayed;
mod entries;
#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;
mod member;
mod serve;
#[cfg(test)]
mod tests;
mod view;
pub(crate) mod wire;

pub use anywhere::{AnyView, Anywhere};
pub use connection::ShardDialer;
pub use member::RemoteShard;
pub use serve::ShardService;
pub use view::RemoteView;
pub use wire::{ShardAsk, ShardLimits, ShardTell};
