//! The state that all connections share, and the listener.

use crate::config::SmbConfig;
use crate::connection;
use crate::files::Files;
use crate::session::Session;
use env::{Clock, Random};
use parking_lot::Mutex;
use serve::{Limits, Shutdown};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::net::TcpListener;
use vfs::Vfs;

/// An SMB server.
pub struct Server<V> {
    pub(crate) vfs: Arc<V>,
    pub(crate) config: SmbConfig,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) files: Files,
    /// The logged-on sessions of all connections, so that a client that reconnects can end its old one.
    pub(crate) sessions: Mutex<HashMap<u64, Weak<Session>>>,
    next_id: AtomicU64,
}

impl<V: Vfs> Server<V> {
    /// A server of `vfs`.
    pub fn new(vfs: Arc<V>, config: SmbConfig, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> Server<V> {
        // Ids that clients keep from before a restart must not name another client's session.
        let next_id = AtomicU64::new((random.next() >> 16) + 1);
        Server { vfs, config, clock, random, files: Files::new(), sessions: Mutex::default(), next_id }
    }

    /// Serves until `shutdown` fires, then closes all opens.
    pub async fn serve(self, listener: TcpListener, shutdown: Shutdown) {
        let limits = Limits { connections: self.config.connections, ..Limits::default() };
        let server = Arc::new(self);
        serve::run(listener, limits, shutdown.clone(), move |stream, peer| {
            connection::serve(server.clone(), stream, peer, shutdown.clone())
        })
        .await;
    }

    /// A new id for a session or an open.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }
}
