//! The open TLS connections between nodes, each with the key that its peer has proven.
//!
//! A connection ends when that key is revoked. A node that replaces its key keeps its own connections by naming them
//! over a new one. Their ids are TLS exporter values (RFC 8446, 7.5), which only the two ends know.

use crate::Peer;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

const EXPORTER_LABEL: &[u8] = b"EXPORTER-plexus-connection-id";

/// The connections of one node. Clones share them.
#[derive(Clone, Default)]
pub struct KeyedConnections(Arc<Mutex<Vec<Weak<KeyedConnection>>>>);

/// One end of a connection.
pub struct KeyedConnection {
    /// The same at both ends.
    pub id: [u8; 32],
    /// The node at the other end.
    pub node: u32,
    key: Mutex<[u8; 32]>,
    /// `None` if this node has opened the connection.
    caller: Option<Peer>,
    is_closed: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl KeyedConnection {
    /// The fingerprint of the peer's key.
    #[must_use]
    pub fn key(&self) -> [u8; 32] {
        *lock(&self.key)
    }

    /// Whether the peer has opened the connection.
    #[must_use]
    pub fn is_incoming(&self) -> bool {
        self.caller.is_some()
    }

    /// Ends an incoming connection at once, and an outgoing one at its next keep-alive.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.caller.iter().for_each(Peer::disconnect);
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Relaxed)
    }
}

impl KeyedConnections {
    /// Lists a connection whose handshake has ended, until the result is dropped.
    pub(crate) fn track<D>(
        &self,
        session: &rustls::ConnectionCommon<D>,
        (node, key): (u32, [u8; 32]),
        caller: Option<Peer>,
    ) -> Arc<KeyedConnection> {
        // This fails only during the handshake.
        let id = session.export_keying_material([0_u8; 32], EXPORTER_LABEL, None).unwrap_or_default();
        let connection = Arc::new(KeyedConnection {
            id,
            node,
            key: Mutex::new(key),
            caller,
            is_closed: AtomicBool::new(false),
        });
        let mut all = lock(&self.0);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&connection));
        connection
    }

    /// The connections in both directions.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<KeyedConnection>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).collect()
    }

    /// Gives the key of `caller` to those connections with its node that have one of `ids`.
    pub fn rekey(&self, caller: &Peer, ids: &[[u8; 32]]) {
        let all = self.list();
        let proof =
            all.iter().find(|it| it.caller.as_ref().is_some_and(|peer| peer.connection == caller.connection));
        let Some((node, key)) = proof.map(|it| (it.node, it.key())) else { return };
        for connection in all.iter().filter(|it| it.node == node && ids.contains(&it.id)) {
            *lock(&connection.key) = key;
        }
    }
}
