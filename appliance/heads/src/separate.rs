//! The protocol servers in a process of their own, `plexusd heads`, and the messages between it and its node.
//!
//! The node's Unix socket carries the relay to the owners and the service [`SERVICE`]. The process attaches, and then
//! polls: each call brings its state, and each reply the node's. Both run the same release. One attachment is one run of
//! the servers, so a process that loses its node starts again. Design: docs/internals/heads.md.

mod liveness;
mod node_side;
mod process;
mod remote;

pub use liveness::Liveness;
pub use node_side::HeadsSocket;
pub use process::Process;

use crate::clients::{Answer, Question};
use crate::host::NodeRun;
use bytes::Bytes;
use control::documents::{Document, DocumentError};
use fabric::{Limits, Query};
use serde::{Deserialize, Serialize};
use settings::options::Problems;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

const SERVICE: &str = concat!("heads/2/", env!("CARGO_PKG_VERSION"));
/// How long the node holds a poll while it has no news.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long stopping servers wait for an owner.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

fn limits() -> Limits {
    Limits { meta_bytes: 32 << 20, payload_bytes: 0, ..Limits::default() }
}

#[derive(Serialize, Deserialize)]
enum Call {
    Attach,
    Poll(Box<Poll>),
    /// The answer to the question of this number.
    Answer(u64, Answer),
    /// Replaces this version of a document. The process may change only the floating addresses and the NFS servers.
    Put(String, u64, Bytes),
}

impl Query for Call {}

#[derive(Serialize, Deserialize)]
enum Reply {
    /// With the id of the process's head session.
    Attached(NodeRun, u128, Update),
    /// The node does not serve files now.
    Later,
    Refused(String),
    Update(Update),
    /// With the table as the node has it now.
    Put(Result<(), DocumentError>, Option<Document>),
    Noted,
}

#[derive(Serialize, Deserialize)]
struct Poll {
    /// Of the documents that the process has.
    revision: u64,
    state: ServerState,
    audited: crate::audit::forward::Batch,
    metrics: String,
}

/// The state of the process's servers.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ServerState {
    pub(crate) is_ready: bool,
    /// In the order of [`crate::ports::Ports::all`].
    pub(crate) addresses: [Option<SocketAddr>; 4],
    /// Why tenants are not served, by their names.
    pub(crate) unserved: BTreeMap<String, String>,
    problems: Problems,
}

#[derive(Serialize, Deserialize)]
struct Update {
    state: NodeState,
    revision: u64,
    /// Empty if the process has this revision.
    documents: BTreeMap<String, Document>,
    audited_filesystems: Vec<String>,
    nodes_up: Vec<u32>,
    questions: Vec<(u64, Question)>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct NodeState {
    version: u32,
    reaches_majority: bool,
    reaches_owners: bool,
    /// See [`env::cluster_clock::origin_us`].
    clock_origin_us: Option<i64>,
    is_stopping: bool,
}
