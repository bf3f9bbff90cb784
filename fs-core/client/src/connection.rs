//! Connecting to the daemon: its address, the client's options and the handshake.

use bytes::Bytes;
use fabric::{Client, FabricError};
use rpc::endpoint;
use rpc::wire::{self, Answer, Call};
use std::path::PathBuf;
use std::time::Duration;
use types::FsId;
use vfs::ClientId;

/// Where the daemon listens.
#[derive(Clone, Debug)]
pub enum Address {
    /// A fixed address.
    At(fabric::Address),
    /// The address that the daemon advertises in this data directory, looked up for each connection.
    Folder(PathBuf),
}

/// How a mount deals with its daemon.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The mount's session ID: random and never reused. Opens and locks belong to the [`ClientId`] with the
    /// same number.
    pub session: u128,
    /// The limit on unstable data retained for replay. Beyond it, writers wait for a commit.
    pub retained_bytes: u64,
    /// The age at which unstable data is committed in the background. By then the daemon has written it back
    /// by itself.
    pub commit_after: Duration,
    /// How long to retry a request that the daemon defers, before returning the error to the caller.
    pub patience: Duration,
}

impl ClientOptions {
    /// The default options for the mount session `session`.
    #[must_use]
    pub fn new(session: u128) -> ClientOptions {
        ClientOptions {
            session,
            retained_bytes: 64 << 20,
            commit_after: Duration::from_secs(5),
            patience: Duration::from_secs(120),
        }
    }

    /// The client ID that owns the mount's opens and locks.
    #[must_use]
    pub fn client(&self) -> ClientId {
        ClientId(self.session)
    }
}

/// Why connecting to the daemon failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The daemon is not listening, or refused the connection.
    #[error("cannot reach the daemon: {0}")]
    Unreachable(#[from] FabricError),
    /// The daemon's endpoint file cannot be read.
    #[error("cannot find the daemon: {0}")]
    Unknown(#[from] std::io::Error),
    /// The daemon's reply does not match the request.
    #[error("unexpected handshake reply from the daemon")]
    Confused,
}

/// A connection that has completed the handshake.
pub(crate) struct Connection {
    pub(crate) client: Client<Call, Answer>,
    /// Identifies the daemon's run.
    pub(crate) instance: u64,
    /// Whether the daemon still has this mount's opens and locks.
    pub(crate) known: bool,
}

pub(crate) async fn connect(
    address: &Address,
    client: ClientId,
    mounted: Option<FsId>,
    listens: bool,
) -> Result<Connection, ConnectError> {
    let address = match address {
        Address::At(address) => address.clone(),
        Address::Folder(folder) => endpoint::of(folder)?,
    };
    let peer: Client<Call, Answer> = address.connect(wire::SERVICE, wire::limits()).await?;
    match peer.call(Call::Hello { client, mounted, listens }, Bytes::new(), None).await?.0 {
        Answer::Hello { instance, known } => Ok(Connection { client: peer, instance, known }),
        _ => Err(ConnectError::Confused),
    }
}
