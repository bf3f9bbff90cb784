//! The calling end of a connection, as a handler sees it.

use crate::outbox::Outbox;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// A caller and its connection.
#[derive(Clone)]
pub struct Peer {
    /// The connection's number, unique in this process.
    pub connection: u64,
    /// The caller.
    pub who: Who,
    control: Arc<Control>,
}

#[derive(Default)]
struct Control {
    sender_key: Option<[u8; 32]>,
    authenticated: AtomicBool,
    disconnected: AtomicBool,
    on_disconnect: Notify,
    replies: Mutex<Option<Outbox>>,
}

/// The identity of a caller.
#[derive(Clone, Debug)]
pub enum Who {
    /// This process.
    InProcess,
    /// A process of this machine.
    Unix {
        /// Its user.
        uid: u32,
        /// Its number, where this process can see it.
        process: Option<u32>,
    },
    /// A node of the cluster, proven by its certificate.
    Node(u32),
    /// A client of the cluster port without the certificate of a node or a mount.
    Guest(SocketAddr),
    /// A mount on the node with this id, proven by the node's socket or [endorsement](crate::endorsement).
    Mount(u32),
}

impl Who {
    /// The node that the caller is, or is a mount on.
    pub(crate) fn node(&self) -> Option<u32> {
        if let Who::Node(node) | Who::Mount(node) = self { Some(*node) } else { None }
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer").field("connection", &self.connection).field("who", &self.who).finish()
    }
}

impl Peer {
    /// A connection within this process, for code that calls a handler directly.
    #[must_use]
    pub fn of_this_process() -> Peer {
        Peer::new(Who::InProcess)
    }

    pub(crate) fn new(who: Who) -> Peer {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Peer { connection: NEXT.fetch_add(1, Ordering::Relaxed), who, control: Arc::default() }
    }

    /// A guest that has proven this key of a sender.
    pub(crate) fn sender(address: SocketAddr, key: [u8; 32]) -> Peer {
        let control = Arc::new(Control { sender_key: Some(key), ..Control::default() });
        Peer { control, ..Peer::new(Who::Guest(address)) }
    }

    /// The [`key_fingerprint`](crate::key_fingerprint) of a caller with [`SenderCredentials`](crate::SenderCredentials).
    #[must_use]
    pub fn sender_key(&self) -> Option<[u8; 32]> {
        self.control.sender_key
    }

    /// Ends the connection. No further reply is sent: calls under way fail with
    /// [`FabricError::Closed`](crate::FabricError::Closed).
    pub fn disconnect(&self) {
        self.control.disconnected.store(true, Ordering::SeqCst);
        let replies = self.control.replies.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(replies) = replies {
            replies.close();
        }
        self.control.on_disconnect.notify_waiters();
    }

    /// Records that the handler has authenticated this guest. Until then, a port may close the connection
    /// to make room for newer guests.
    pub fn set_authenticated(&self) {
        self.control.authenticated.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.control.authenticated.load(Ordering::Relaxed)
    }

    /// Whether [`Peer::disconnect`] has been called.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        self.control.disconnected.load(Ordering::SeqCst)
    }

    /// Waits for [`Peer::disconnect`].
    pub(crate) async fn disconnected(&self) {
        let notified = self.control.on_disconnect.notified();
        if !self.is_disconnected() {
            notified.await;
        }
    }

    /// Sets the outbox that [`Peer::disconnect`] closes.
    pub(crate) fn attach(&self, replies: &Outbox) {
        *self.control.replies.lock().unwrap_or_else(PoisonError::into_inner) = Some(replies.clone());
        if self.is_disconnected() {
            replies.close();
        }
    }
}
