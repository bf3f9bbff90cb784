//! The server's clients, as administrators list and close them.

use crate::durable;
use crate::open::Open;
use crate::server::Server;
use crate::session::Session;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::FileId;

/// A session, or the durable opens that an ended session has left.
#[derive(Clone, Debug)]
pub struct SmbClient {
    /// The session's id.
    pub id: u64,
    /// The remote end of its oldest connection.
    pub address: Option<SocketAddr>,
    /// Its user.
    pub user: String,
    /// The time since its logon.
    pub age: Duration,
    /// The inode and the [`vfs::Handle::id`] of each open.
    pub opens: Vec<(FileId, u64)>,
}

fn describe(open: &Open) -> Option<(FileId, u64)> {
    Some((open.file, open.continuity.origin()?.handle.id))
}

impl Server {
    /// All clients.
    #[must_use]
    pub fn clients(&self) -> Vec<SmbClient> {
        let sessions: Vec<Arc<Session>> = self.sessions.lock().values().filter_map(Weak::upgrade).collect();
        let mut clients = BTreeMap::new();
        for session in sessions {
            let trees = session.trees.lock().clone().unwrap_or_default();
            let opens =
                trees.values().flat_map(|tree| tree.opens()).filter_map(|open| describe(&open)).collect();
            let address = self.channels_of(&session).first().map(|connection| connection.peer);
            let (id, user, age) = (session.id, session.user.clone(), session.since.elapsed());
            clients.insert(id, SmbClient { id, address, user, age, opens });
        }
        for open in self.durables.waiting() {
            let Some(origin) = open.continuity.origin() else { continue };
            let (id, user, age) = (left_by(&open), origin.user.clone(), origin.since.elapsed());
            let absent = SmbClient { id, address: None, user, age, opens: Vec::new() };
            clients.entry(id).or_insert(absent).opens.extend(describe(&open));
        }
        clients.into_values().collect()
    }

    /// Ends a session and closes its opens, durable ones too. Returns whether there was such a client.
    #[env::boxed]
    pub async fn close_client(&self, id: u64) -> bool {
        let session = self.session(id);
        if let Some(session) = &session {
            let channels = self.channels_of(session);
            session.end(self).await;
            // Only so does a client learn at once that it may cache nothing any more.
            channels.iter().for_each(|channel| channel.disconnect("an administrator has closed its session"));
        }
        let mut left = self.durables.waiting();
        left.retain(|open| left_by(open) == id && self.durables.claim(open));
        for open in &left {
            durable::close(self, open).await;
        }
        session.is_some() || !left.is_empty()
    }
}

/// The session that had an open last. One that a former server has recorded stands for itself.
fn left_by(open: &Open) -> u64 {
    let own = open.continuity.origin().map_or(0, |origin| origin.id);
    open.continuity.state.lock().left_by.unwrap_or(own)
}
