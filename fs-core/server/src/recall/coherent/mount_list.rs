//! The connected mounts, as administrators list and close them.

use super::Coherent;
use fabric::{Peer, Who};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use vfs::ClientId;

/// A connected mount.
#[derive(Clone, Debug)]
pub struct MountClient {
    /// As its opens and locks know it.
    pub id: ClientId,
    /// Where it is.
    pub who: Who,
    /// The time since it connected.
    pub age: Duration,
}

struct Connected {
    peer: Peer,
    since: Instant,
    /// It has not sent [`rpc::wire::Call::Revision`] on this connection.
    is_old: bool,
    /// Makes its service greet it as unknown, so that it restores its state.
    forget: Box<dyn FnOnce() + Send>,
}

#[derive(Default)]
pub(crate) struct MountList {
    connected: Mutex<HashMap<ClientId, Connected>>,
}

impl MountList {
    pub(crate) fn connected(&self, client: ClientId, peer: &Peer, forget: impl FnOnce() + Send + 'static) {
        let (peer, forget) = (peer.clone(), Box::new(forget));
        let mut connected = self.connected.lock();
        let is_old =
            connected.get(&client).is_none_or(|it| it.is_old || it.peer.connection != peer.connection);
        connected.insert(client, Connected { peer, since: Instant::now(), is_old, forget });
    }

    pub(crate) fn disconnected(&self, peer: &Peer) {
        self.connected.lock().retain(|_, mount| mount.peer.connection != peer.connection);
    }

    /// The mount on this connection has asked for the daemon's revision.
    pub(crate) fn note_current(&self, peer: &Peer) {
        for mount in self.connected.lock().values_mut() {
            mount.is_old &= mount.peer.connection != peer.connection;
        }
    }

    /// Whether the mount on this connection is of release 0.9 or earlier. Later ones greet as 0.12 does.
    pub(crate) fn is_old(&self, peer: &Peer) -> bool {
        self.connected.lock().values().any(|mount| mount.is_old && mount.peer.connection == peer.connection)
    }

    /// Like [`Self::is_old`], without a search.
    pub(crate) fn is_old_client(&self, client: ClientId, peer: &Peer) -> bool {
        self.connected
            .lock()
            .get(&client)
            .is_some_and(|it| it.is_old && it.peer.connection == peer.connection)
    }
}

impl Coherent {
    /// The connected mounts.
    #[must_use]
    pub fn mount_clients(&self) -> Vec<MountClient> {
        let describe = |(id, mount): (&ClientId, &Connected)| MountClient {
            id: *id,
            who: mount.peer.who.clone(),
            age: mount.since.elapsed(),
        };
        self.mount_list.connected.lock().iter().map(describe).collect()
    }

    /// Ends a mount as if its lease had expired, and drops its connection. A mount that is still running connects
    /// again. Returns whether there was such a mount.
    #[env::boxed]
    pub async fn close_mount(&self, client: ClientId) -> bool {
        let Some(Connected { peer, forget, .. }) = self.mount_list.connected.lock().remove(&client) else {
            return false;
        };
        self.subscribers().remove(client);
        self.away(client);
        self.end_mount(client).await;
        forget();
        peer.disconnect();
        true
    }
}
