//! The calling end of a connection, without its message types. [`crate::Client`] adds the types.

use crate::in_process::InProcess;
use crate::wire::Wire;
use crate::{Limits, Message, Query};
use std::any::TypeId;
use std::sync::Arc;

/// The service that a caller asks for, and the bounds of the connection.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) service: String,
    pub(crate) limits: Limits,
    pub(crate) reply_limits: Limits,
    /// A handler in this process must have the same types of request and reply.
    pub(crate) message_types: TypeId,
}

impl Target {
    pub(crate) fn new<Q: Query, A: Message>(service: &str, limits: Limits) -> Target {
        let (reply_limits, message_types) = (limits.of_replies::<Q>(), TypeId::of::<(Q, A)>());
        Target { service: service.to_owned(), limits, reply_limits, message_types }
    }
}

/// Clones share the connection, which ends with the last of them.
#[derive(Clone)]
pub(crate) enum Connection {
    InProcess(Arc<InProcess>),
    Wire(Arc<Wire>),
}

impl From<Wire> for Connection {
    fn from(wire: Wire) -> Connection {
        Connection::Wire(Arc::new(wire))
    }
}

impl From<InProcess> for Connection {
    fn from(local: InProcess) -> Connection {
        Connection::InProcess(Arc::new(local))
    }
}

impl Connection {
    pub(crate) fn is_same(&self, other: &Connection) -> bool {
        match (self, other) {
            (Connection::InProcess(one), Connection::InProcess(other)) => Arc::ptr_eq(one, other),
            (Connection::Wire(one), Connection::Wire(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    pub(crate) fn close(&self) {
        match self {
            Connection::InProcess(local) => local.peer.disconnect(),
            Connection::Wire(wire) => wire.close(),
        }
    }

    pub(crate) fn close_when_idle(&self, is_needed: Box<dyn Fn() -> bool + Send>) {
        if let Connection::Wire(wire) = self {
            wire.close_when_idle(is_needed);
        }
    }

    pub(crate) fn renew(&self) -> bool {
        if let Connection::Wire(wire) = self {
            wire.mark_used();
        }
        !self.is_closed()
    }

    #[env::boxed]
    pub(crate) async fn closed(&self) {
        match self {
            Connection::InProcess(local) => local.peer.disconnected().await,
            Connection::Wire(wire) => wire.closed().await,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Connection::InProcess(local) => local.peer.is_disconnected(),
            Connection::Wire(wire) => wire.is_closed(),
        }
    }
}
