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
    /// Makes its service greet it as unknown, so that it restores its state.
    forget: Box<dyn FnOnce() + Send>,
}

#[derive(Default)]
pub(super) struct MountList(Mutex<HashMap<ClientId, Connected>>);

impl Coherent {
    pub(crate) fn mount_connected(
        &self,
        client: ClientId,
        peer: &Peer,
        forget: impl FnOnce() + Send + 'static,
    ) {
        let connected = Connected { peer: peer.clone(), since: Instant::now(), forget: Box::new(forget) };
        self.mount_list.0.lock().insert(client, connected);
    }

    pub(crate) fn mount_disconnected(&self, peer: &Peer) {
        self.mount_list.0.lock().retain(|_, mount| mount.peer.connection != peer.connection);
    }

    /// The connected mounts.
    #[must_use]
    pub fn mount_clients(&self) -> Vec<MountClient> {
        let describe = |(id, mount): (&ClientId, &Connected)| MountClient {
            id: *id,
            who: mount.peer.who.clone(),
            age: mount.since.elapsed(),
        };
        self.mount_list.0.lock().iter().map(describe).collect()
    }

    /// Ends a mount as if its lease had expired, and drops its connection. A mount that is still running connects
    /// again. Returns whether there was such a mount.
    #[env::boxed]
    pub async fn close_mount(&self, client: ClientId) -> bool {
        let Some(Connected { peer, forget, .. }) = self.mount_list.0.lock().remove(&client) else {
            return false;
        };
        self.subscribers().remove(client);
        self.away(client);
        self.session_owners().end_session_everywhere(client).await;
        forget();
        peer.disconnect();
        true
    }
}
