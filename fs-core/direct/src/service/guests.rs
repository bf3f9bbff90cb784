//! Closes the connections of peers without a certificate once they stop showing valid grants. A revoked token thus
//! keeps no connection, and a peer that does not read its replies gives their memory back.

use fabric::Peer;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const IDLE_MAX: Duration = Duration::from_secs(20);

/// When each connection last showed a valid grant.
#[derive(Default)]
pub(super) struct Guests(Arc<Mutex<HashMap<u64, Instant>>>);

impl Guests {
    pub(super) fn note_grant(&self, peer: &Peer) {
        if self.0.lock().insert(peer.connection, Instant::now()).is_some() {
            return;
        }
        peer.set_authenticated();
        let (shown, peer) = (self.0.clone(), peer.clone());
        env::spawn(async move {
            let end = || shown.lock().get(&peer.connection).map(|at| *at + IDLE_MAX);
            while let Some(end) = end().filter(|end| *end > Instant::now()) {
                sleep_until(end).await;
            }
            peer.disconnect();
            shown.lock().remove(&peer.connection);
        });
    }
}
