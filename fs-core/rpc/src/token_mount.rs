//! The services for mounts that authenticate with a mount token instead of a node certificate.
//!
//! The owner offers [`service`], which speaks [`crate::wire`] after [`crate::wire::Call::Authenticate`]. Every
//! node offers [`NODES_SERVICE`], through which a mount that knows only that node finds the owner.

use crate::wire;
use fabric::{Limits, Query};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use types::FileId;
use vfs::{FindReply, Reply};

/// The name and version of the service that answers [`ListNodes`].
pub const NODES_SERVICE: &str = "mount-nodes/1";

/// The name and version of a sole owner's service.
#[must_use]
pub fn service() -> String {
    format!("mount+{}", wire::SERVICE)
}

/// The files that a reply introduces. Their encrypted numbers do not show their slots, so with several owners the
/// reply's payload has the [`vfs::OwnerId`] of each.
#[must_use]
pub fn introduced(answer: &wire::Answer) -> Vec<FileId> {
    let wire::Answer::Done(Ok(reply), _) = answer else { return Vec::new() };
    match reply {
        Reply::Lookup(found) | Reply::Find(FindReply::Entry(found)) => vec![found.attr.file],
        Reply::Mkdir(made) | Reply::Symlink(made) | Reply::Mknod(made) => vec![made.attr.file],
        Reply::Open(opened) | Reply::Tmpfile(opened) => vec![opened.attr.file],
        Reply::ReadDir(listing) => listing.entries.iter().map(|entry| entry.file).collect(),
        _ => Vec::new(),
    }
}

/// An owner's signature that a mount has opened a file. With it, the mount can reclaim an open after a fail-over
/// although the file has left the token's directory, or its permissions have changed. The two lowest bits are the
/// [`access_bits`] of the open.
///
/// It is sent in little-endian order: at the end of the payload of the reply to an open, and as the payload of a reclaim.
pub type OpenProof = u128;

/// The bits of an [`OpenProof`] that state the access.
pub const ACCESS_MASK: OpenProof = 3;

/// The form of `access` in an [`OpenProof`].
#[must_use]
pub fn access_bits(access: vfs::OpenAccess) -> OpenProof {
    OpenProof::from(access.read) | (OpenProof::from(access.write) << 1)
}

/// Whether `proof` is for an open with at least this access.
#[must_use]
pub fn covers(proof: OpenProof, access: vfs::OpenAccess) -> bool {
    access_bits(access) & !proof == 0
}

/// The payload of [`wire::Call::Revision`] from a client that keeps [`OpenProof`]s. Release 0.12 ignores it.
pub const KEEPS_PROOFS: &[u8] = b"proofs";

/// The file that a reply opens.
#[must_use]
pub fn opened(answer: &wire::Answer) -> Option<FileId> {
    match answer {
        wire::Answer::Done(Ok(Reply::Open(opened) | Reply::Tmpfile(opened)), _) => Some(opened.attr.file),
        _ => None,
    }
}

/// What the owner reports to a mount whose token it accepts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The name of the only filesystem that the token opens.
    pub filesystem: String,
    /// Whether the owner refuses all changes.
    pub read_only: bool,
    /// The cluster ports of all nodes.
    pub nodes: Vec<SocketAddr>,
}

/// Asks for the cluster ports of all nodes. The reply is a [`NodeList`].
#[derive(Serialize, Deserialize)]
pub struct ListNodes {
    /// The token's secret.
    pub secret: [u8; 32],
}

impl Query for ListNodes {}

/// `None` if the node does not know the token.
pub type NodeList = Option<Vec<SocketAddr>>;

/// The limits of [`NODES_SERVICE`].
#[must_use]
pub fn nodes_limits() -> Limits {
    Limits { meta_bytes: 64 << 10, payload_bytes: 0, in_flight: 1, waiting: 0, connections: 64 }
}
