//! Audit records, and the process's one receiver of them.
//!
//! A protocol server says in [`crate::Ctx::origin`] where a request comes from. The frontend then records the change
//! or the refusal. A protocol server records only the refusals that it decides itself. As with the log, the daemon
//! installs the receiver once, so that no layer between has to pass it on.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use types::{Cred, FileId, Time};

/// The protocol of a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// NFS version 3.
    Nfs3,
    /// NFS version 4.
    Nfs4,
    /// SMB.
    Smb,
    /// S3, and its lifecycle rules.
    S3,
    /// `plexus mount`.
    Fuse,
    /// The web console.
    Console,
}

/// Where a client's request comes from.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// Its protocol.
    pub protocol: Protocol,
    /// The client's address; `None` for a mount on a node, and for work that no client waits for.
    pub address: Option<IpAddr>,
    /// The name of the login, in protocols that have one.
    pub user: Option<Arc<str>>,
}

/// One change or refusal.
#[derive(Clone, Debug)]
pub struct Record {
    /// Where the request came from.
    pub origin: Origin,
    /// The identity under which it ran.
    pub cred: Option<Cred>,
    /// What it asked for.
    pub operation: &'static str,
    /// The inode, if it is known.
    pub file: Option<FileId>,
    /// The path from the filesystem's root, if it is known.
    pub path: Option<Vec<u8>>,
    /// The second path of a rename, link or clone.
    pub new_path: Option<Vec<u8>>,
    /// What else is to be said, such as the attributes that were set.
    pub details: Option<String>,
    /// When a mount made a buffered change. Other records get the time at which they are taken.
    pub time: Option<Time>,
    /// How it ended.
    pub outcome: Outcome,
}

/// How a request ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The change was made.
    Done,
    /// The request was refused for this reason.
    Refused(String),
    /// The change may or may not have been made, for this reason.
    Unknown(String),
}

impl Record {
    /// A refusal, of which nothing else is known yet.
    #[must_use]
    pub fn refusal(origin: Origin, operation: &'static str, reason: String) -> Record {
        let outcome = Outcome::Refused(reason);
        Record {
            origin,
            cred: None,
            operation,
            file: None,
            path: None,
            new_path: None,
            details: None,
            time: None,
            outcome,
        }
    }
}

/// The receiver of records. No method may block.
pub trait Log: Sync {
    /// Whether any filesystem is audited.
    fn is_on(&self) -> bool;
    /// Whether this filesystem is.
    fn audits(&self, filesystem: &str) -> bool;
    /// Takes a record; one of a filesystem that is not audited is ignored.
    fn record(&self, filesystem: &str, record: &Record);
}

static LOG: OnceLock<&'static dyn Log> = OnceLock::new();

/// Makes `log` the receiver, unless there is one.
pub fn install(log: &'static dyn Log) {
    LOG.get_or_init(|| log);
}

/// The receiver, while any filesystem is audited.
#[must_use]
pub fn log() -> Option<&'static dyn Log> {
    LOG.get().copied().filter(|log| log.is_on())
}
