//! The server's clients, as administrators list and close them.

use super::{Client, Clients, Ended};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use vfs::ClientId;

/// A confirmed NFSv4 client.
#[derive(Clone, Copy, Debug)]
pub struct NfsClient {
    /// As its opens and locks know it.
    pub id: ClientId,
    /// The remote end of its latest connection.
    pub address: Option<SocketAddr>,
    /// The time since this server first saw it.
    pub age: Duration,
    /// The number of its open states.
    pub opens: usize,
}

impl Clients {
    pub(crate) fn confirmed(&self) -> Vec<Arc<Client>> {
        self.table().by_vfs.values().cloned().collect()
    }

    pub(crate) fn list(&self) -> Vec<NfsClient> {
        let describe = |client: &Arc<Client>| {
            let state = client.state();
            let (address, age) = (state.address, state.since.elapsed());
            NfsClient { id: client.vfs, address, age, opens: state.table.open_count() }
        };
        self.confirmed().iter().map(describe).collect()
    }

    /// Takes a client out of the table, as if its lease had expired.
    pub(crate) fn expel(&self, id: ClientId) -> Ended {
        let (mut table, mut ended) = (self.table(), Ended::new());
        if let Some(id) = table.by_vfs.get(&id).map(|client| client.id) {
            table.end(id, &mut ended);
        }
        ended
    }
}
