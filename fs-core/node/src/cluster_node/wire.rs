//! The messages that nodes exchange on the cluster port, apart from drive, Raft and VFS traffic.

use bytes::Bytes;
use control::delta::Delta;
use control::documents::DocumentError;
use control::snapshot::Snapshot;
use drive::DriveStat;
use fabric::{Limits, Query};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::DriveId;

/// Heartbeats, served by every node.
pub(super) const NODE_SERVICE: &str = "node/2";
/// Heartbeats that relay nothing.
pub(super) const NODE_SERVICE_V1: &str = "node/1";
/// Changes of documents, served by the owner, or by the first node while the cluster is forming.
pub(super) const CONTROL_SERVICE: &str = "control/1";

/// The payload of some heartbeats and their replies. It is longer than a jumbo frame, so a node that
/// only small packets reach counts as down.
pub(super) const PADDING: &[u8] = &[0; 9216];

/// A snapshot of all documents is the largest message.
pub(super) fn limits() -> Limits {
    Limits {
        meta_bytes: 8 << 20,
        payload_bytes: PADDING.len() as u32,
        connections: 4096,
        ..Limits::default()
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Heartbeat {
    /// The revision of the caller's documents; 0 asks for all.
    pub(super) revision: u64,
    /// Set if the callee is to put its documents in force first, with these changes if there are any.
    pub(super) push: Option<Option<Delta>>,
    /// Whether to measure the metadata on the drives, which takes longer.
    pub(super) detailed: bool,
    pub(super) wants_runs: bool,
}

impl Query for Heartbeat {}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct HeartbeatReply {
    pub(super) report: NodeReport,
    /// The fields that the report's own encoding lacks, because earlier releases read it.
    pub(super) serving: Vec<u32>,
    pub(super) unreached: Vec<u32>,
    /// The revision of the callee's documents, and those that the caller lacks.
    pub(super) revision: u64,
    pub(super) newer: Option<Delta>,
    /// The callee's own wall clock, in microseconds, and how far the median of all clocks is ahead of it.
    pub(super) clock_us: i64,
    pub(super) median_us: i64,
    /// The run of each node that answers the callee, if the caller wants them.
    pub(super) runs: Option<BTreeMap<u32, u64>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct HeartbeatV1 {
    /// The revision of the caller's documents.
    pub(super) revision: u64,
    /// Documents that the callee is to install first.
    pub(super) push: Option<Snapshot>,
    /// Whether to measure the metadata on the drives, which takes longer.
    pub(super) detailed: bool,
}

impl Query for HeartbeatV1 {}

#[derive(Serialize, Deserialize)]
pub(super) struct HeartbeatReplyV1 {
    pub(super) report: NodeReport,
    /// The callee's documents, if they are newer.
    pub(super) newer: Option<Snapshot>,
    /// The callee's own wall clock, in microseconds.
    pub(super) clock_us: i64,
}

/// A node's account of itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    /// Drawn at each start of its daemon.
    pub run: u64,
    /// The epoch under which it is the owner, or 0.
    pub owner_epoch: u64,
    /// Its drives.
    pub drives: Vec<DriveReport>,
    /// A voter that it should run and cannot.
    pub failed_voter: Option<u64>,
    /// The changes that its free metadata space allows: the position of a `frontend::Room`, from none to all.
    pub(super) room: u8,
    /// Bytes that metadata may still use on its fullest file system.
    pub metadata_left: u64,
    /// The epochs of its owners that take requests. Empty without relayed heartbeats.
    #[serde(skip)]
    pub serving: Vec<u32>,
    /// The nodes that do not answer its heartbeats. Empty without relayed heartbeats.
    #[serde(skip)]
    pub unreached: Vec<u32>,
}

/// A node's account of one drive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DriveReport {
    /// The drive.
    pub id: DriveId,
    /// Its directory on its node.
    pub path: String,
    /// Its size in bytes; 0 if unknown.
    pub size: u64,
    /// Its space and health, or why it is not in use.
    pub stat: Result<DriveStat, String>,
    /// Its log and metadata store work.
    pub can_vote: bool,
    /// Damage that was found in its log or store, when it was opened or since.
    pub damage: Vec<String>,
    /// Bytes of its log and store; only in a detailed report.
    pub metadata_bytes: u64,
}

impl DriveReport {
    /// Ends the description of damage in a store that has not been rebuilt yet.
    pub const IN_USE: &'static str = "; the store is still in use";

    /// Whether the drive takes reads and writes.
    pub fn serves(&self) -> bool {
        self.stat.as_ref().is_ok_and(|stat| !stat.failed)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Put {
    pub(super) name: String,
    pub(super) expected: u64,
    pub(super) content: Bytes,
}

impl Query for Put {}

/// The outcome of a [`Put`], and the documents after it. With relayed heartbeats it has only their revision.
pub(super) type PutReply = (Result<(), DocumentError>, Snapshot);
