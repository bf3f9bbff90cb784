//! Access to a shard over the fabric: [`RemoteShard`] is the client, and [`ShardService`] the server.
//!
//! Commands and records travel in their log encoding. A query is synchronous and cannot wait for the network.
//! So a [`RemoteView`] caches key ranges, and fails a read outside them with [`map::MapError::Absent`]. The
//! caller fetches and repeats the query. The server pins one snapshot for each view, so all fetches are
//! consistent. See docs/internals/metadata.md.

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
