//! The error of every command.

use admin::ClientError;
use client::ConnectError;
use fuse::FuseError;
use std::io;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The call to the daemon failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The user did not confirm a deletion.
    #[error("filesystem {0} is left as it is")]
    NotConfirmed(String),
    /// A mount failed.
    #[error("{0}")]
    Mount(String),
    /// A mount cannot reach the daemon.
    #[error(transparent)]
    Remote(#[from] ConnectError),
    /// The kernel refused a mount.
    #[error(transparent)]
    Fuse(#[from] FuseError),
    /// The output or the runtime failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}
