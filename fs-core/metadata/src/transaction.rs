//! Two-phase commit for a command that needs several shards.
//!
//! An *executor* makes a dry run of the command over views of all shards, and records its reads and writes.
//! The shard of the command's own slot is the *coordinator*; the other shards that it touches are
//! *participants*.
//!
//! 1. `Prepare`: each participant validates the reads, stores the writes, and locks both.
//! 2. `Commit`: the coordinator runs the command again, on its own store and the values that the participants
//!    have locked. If the writes to other shards equal the prepared ones, this one log entry applies the
//!    local writes and records the decision.
//! 3. `Finish`: the participants apply their writes and unlock. Then `Forget` deletes the decision.
//!
//! The caller gets its reply after two rounds of logging. The coordinator locks nothing, so many transactions
//! can share a busy directory. If an executor falls silent, recovery sends `Resolve` to the coordinator,
//! which aborts the transaction unless it has committed.
//!
//! In a conflict, an older transaction waits and keeps its locks, while a younger one releases them. So there
//! is no deadlock. Each shard reserves the key that its oldest waiter needs, so no transaction starves.

mod attempt;
mod digest;
#[cfg(test)]
mod explore;
mod foreign;
mod id;
mod plan;
mod record;

pub(crate) use attempt::{AfterCommit, AfterPrepare, Attempt};
pub use digest::{Digest, DigestKey};
pub(crate) use foreign::Foreign;
pub use id::{Age, TxId};
pub(crate) use plan::{Plan, Trial, run};
pub use record::{Answer, Commit, Holder, Prepare, Record, Rows, Write};
pub(crate) use record::{decode, encode};
