//! What a file system means: pure commands and queries over an ordered map.
//!
//! A [`Command`] changes the map of one shard and gives a [`Reply`]; a query reads it. Both are
//! deterministic: time, callers and identities come inside. What is stored where is in [`keys`] and
//! [`records`], and on paper in `docs/formats/keys.md`.

#![forbid(unsafe_code)]

mod accounts;
pub mod arrival;
mod batch;
pub mod clones;
mod command;
mod commands;
mod cookie;
mod digest;
pub mod encoding;
mod extents;
mod fold;
mod hooked;
pub mod id_floor;
mod inodes;
pub mod keys;
mod machine;
mod outcome;
mod permissions;
pub mod queries;
pub mod quotas;
mod reach;
pub mod records;
pub mod recycle;
pub mod repair;
pub mod replica;
pub mod sizes;
pub mod snapshots;
mod split;
mod stored;
pub mod tier;
pub mod undecodable;
mod version;

pub use batch::{BatchStep, Reservation};
pub use command::{
    APPENDS_PER_COMMAND, Action, Append, Appended, Changed, Channels, Claim, Command, Create, Exists, Extent,
    Move, NewStripe, NodeSpec, Put, PutIf, PutSource, Seen, Space,
};
pub use digest::digest;
pub use extents::STRIPES_PER_COMMAND;
pub use fold::fold;
pub use machine::{Applied, Namespace, appended, applied, first_answer, progress, reply_of};
pub use outcome::{DirChange, Failure, Outcome, Removed, Reply};
pub use split::{DirectoryParts, Place, entries_of_split, whole_of};
