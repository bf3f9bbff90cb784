//! The server's settings and limits.

use identity::LocalUsers;
use serve::Shares;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of one read, write or query.
pub(crate) const IO_BYTES_MAX: usize = types::limits::IO_BYTES_MAX;
/// Bytes of a frame, before and after the first logon on its connection.
pub(crate) const LOGON_FRAME_BYTES_MAX: usize = 68 * 1024;
pub(crate) const FRAME_BYTES_MAX: usize = 2 * IO_BYTES_MAX;
/// The payload that one credit pays for.
pub(crate) const CREDIT_BYTES: usize = 64 * 1024;
/// Message ids in a connection's window.
pub(crate) const CREDITS_MAX: u64 = 512;
/// Per connection.
pub(crate) const SESSIONS_MAX: usize = 64;
pub(crate) const PENDING_LOGONS_MAX: usize = 4;
pub(crate) const OPENS_MAX: usize = 16_384;
pub(crate) const PIPES_MAX: usize = 32;
pub(crate) const BLOCKED_LOCKS_MAX: usize = 256;
/// Per session.
pub(crate) const TREES_MAX: usize = 256;
/// Per file.
pub(crate) const LOCKS_MAX: usize = 4096;
/// Bytes of a path, as UTF-8.
pub(crate) const PATH_BYTES_MAX: usize = 4096;
/// Components of a path.
pub(crate) const PATH_DEPTH_MAX: usize = 256;
/// How long a connection may be without a logged-on session.
pub(crate) const LOGON_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one frame may take to arrive or to be sent.
pub(crate) const FRAME_TIMEOUT: Duration = Duration::from_secs(60);

/// What a server is started with.
#[derive(Clone)]
pub struct SmbConfig {
    /// The NetBIOS name of the server.
    pub name: String,
    /// Identifies the server to clients; the same after a restart.
    pub guid: [u8; 16],
    /// The users that can log on.
    pub users: Arc<LocalUsers>,
    /// The shares that they can connect to.
    pub shares: Arc<Shares>,
    /// Whether requests that are neither signed nor encrypted are refused.
    pub require_signing: bool,
    /// Whether requests that are not encrypted are refused.
    pub require_encryption: bool,
    /// Connections at a time.
    pub connections: usize,
}
