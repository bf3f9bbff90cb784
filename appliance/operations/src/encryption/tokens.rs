//! Renews the tokens of key servers, each in a task of its own, so that a server that hangs costs no other its token.

use super::Encodings;
use env::SpawnIn;
use keys::{KeyServer, TokenLease};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The pause after a server has not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause after a server has not extended a lease.
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A token that cannot be renewed raises an alert this long before it expires.
const WARNING_TIME: Duration = Duration::from_secs(14 * 86_400);

/// The tasks, which end when this is dropped.
#[derive(Default)]
pub(super) struct Renewals {
    servers: Vec<KeyServer>,
    tasks: JoinSet<()>,
}

impl Renewals {
    /// Starts the tasks again if the servers have changed.
    pub(super) async fn follow(&mut self, state: &Arc<Encodings>, servers: &[KeyServer]) {
        if self.servers != servers {
            self.tasks.shutdown().await;
            state.expiring.lock().clear();
            self.servers = servers.to_vec();
            for server in servers {
                self.tasks.spawn_boxed(keep_renewed(state.clone(), server.clone()));
            }
        }
    }
}

async fn keep_renewed(state: Arc<Encodings>, server: KeyServer) {
    loop {
        let (problem, pause) = renew(&server).await;
        let has_changed = match problem {
            Some(why) => state.expiring.lock().insert(server.name.clone(), why).is_none(),
            None => state.expiring.lock().remove(&server.name).is_some(),
        };
        if has_changed {
            state.changed.notify_one();
        }
        tokio::time::sleep(pause).await;
    }
}

/// Renews a server's token. Returns why it will expire, if it will, and the time until the next renewal.
pub(super) async fn renew(server: &KeyServer) -> (Option<String>, Duration) {
    match server.renew().await {
        Err(why) => (Some(why), RETRY_PAUSE),
        Ok(TokenLease { left: None, .. }) => (None, PAUSE_MAX),
        Ok(TokenLease { left: Some(left), obstacle: Some(why) }) if left < WARNING_TIME => {
            let (name, minutes) = (&server.name, left.as_secs().div_ceil(60));
            let message = format!(
                "the token of key server {name} expires within {} h {} min and cannot be renewed ({why}): give a periodic \
                 token to `plexus encryption set-server`",
                minutes / 60,
                minutes % 60
            );
            (Some(message), (left / 3).clamp(PAUSE_MIN, REFUSED_PAUSE_MAX))
        }
        Ok(TokenLease { left: Some(left), .. }) => (None, (left / 3).clamp(PAUSE_MIN, PAUSE_MAX)),
    }
}
