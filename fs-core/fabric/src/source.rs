//! The incoming side of a connection.

use crate::channel::Reader;
use crate::frame::Frame;
use crate::{FabricError, Limits};
use env::local::LocalReader;
use tokio::io::BufReader;

const READ_BYTES: usize = 64 << 10;

/// Yields the frames that a peer sends, and fails at one that is over its limits.
pub(crate) enum Source {
    /// A plain Unix socket.
    Socket(BufReader<LocalReader>, Limits),
    /// A connection to or from a port.
    Channel(Reader),
}

impl Source {
    pub(crate) fn socket(reader: LocalReader, limits: Limits) -> Source {
        Source::Socket(BufReader::with_capacity(READ_BYTES, reader), limits)
    }

    /// Must precede the message that allows the peer to send larger frames.
    pub(crate) fn set_limits(&mut self, new: Limits) {
        match self {
            Source::Socket(_, limits) => *limits = new,
            Source::Channel(reader) => reader.set_limits(new),
        }
    }

    /// `Ok(None)` when the peer has closed the connection.
    pub(crate) async fn read(&mut self) -> Result<Option<Frame>, FabricError> {
        match self {
            Source::Socket(reader, limits) => Frame::read(reader, limits).await,
            Source::Channel(reader) => reader.read().await,
        }
    }

    /// Whether a further frame has arrived.
    pub(crate) fn has_more(&self) -> bool {
        match self {
            Source::Socket(reader, _) => !reader.buffer().is_empty(),
            Source::Channel(reader) => reader.has_more(),
        }
    }
}
