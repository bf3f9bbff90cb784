//! Shards: a replicated log and an ordered map under any deterministic machine, and transactions over them.
//!
//! A [`Shard`] takes encoded commands, makes them durable in its log, applies them in order to its
//! map, and answers. It knows nothing of what the commands mean: that is the [`map::Machine`]'s.
//! Consensus is openraft's, one voter per shard and process; the log lives on one or more homes
//! (drives), the map, in one or more copies, on drives too, unsynced, and is brought up from the log
//! after a crash.
//!
//! In a cluster, a [`ReplicaSet`] is one node's voter of a set of shards, and commands go through a [`Tenure`].
//!
//! A command that needs the slots of several shards is a [`transaction`]. What a shard's log decides is the
//! [`Host`]'s: the machine on the shard's slots, and what transactions hold of them.

#![forbid(unsafe_code)]

mod batch;
mod command;
mod config;
mod error;
mod fence;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod gate;
mod host;
mod log_replicas;
mod member;
mod pending_transactions;
mod raft;
mod recoverable;
mod remote;
mod replica_status;
mod replicas;
mod shard;
mod shards;
pub mod sim;
mod stores;
pub mod transaction;
mod view;

pub use command::Command;
pub(crate) use config::Applied;
pub use config::{
    LogReplica, MIRRORED_LOGS, PersistBudget, ShardConfig, ShardOptions, StoreReplica, log_quorum,
};
pub use error::{MetadataError, Refused};
pub use host::{Decided, Held, Host, Pending, slot_of, slots_of_range, split};
pub use member::{Member, ShardView, UnderWay};
pub use pending_transactions::PendingTransactions;
pub use raft::{
    RAFT_MESSAGE_BYTES_MAX, RaftTransport, TransportFuture, erase_replica, force_sole_voter, keep_one_log,
    raft_sender,
};
pub use recoverable::is_recoverable;
pub use remote::{
    AnyView, Anywhere, RemoteShard, RemoteView, ShardAsk, ShardDialer, ShardLimits, ShardService, ShardTell,
};
pub use replica_status::{LogStatus, ReplicaStatus, StoreState, StoreStatus};
pub use replicas::{Grouping, LeaderShard, ReplicaSet, ReplicaSetConfig, ShardProgress, Tenure};
pub use shard::Shard;
pub use shards::{Courier, Course, Proposal, Run, ShardSet, ShardSetConfig, Verdict, Views};
pub use transaction::{Age, Answer, Digest, DigestKey, Record, TxId};
pub use view::{Locking, View};
