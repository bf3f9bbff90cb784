//! A connection to a shard, which follows the shard from owner to owner.

use super::wire::{Ask, ShardAsk, ShardTell};
use crate::{Run, Tenure};
use bytes::Bytes;
use fabric::{Client, FabricError, Link};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// The greeting waits for the commands of the caller's predecessor.
const GREETING_DEADLINE: Duration = Duration::from_secs(10);
const LEASE_POLL: Duration = Duration::from_millis(10);

/// Finds the owner of a shard of another group.
pub trait ShardDialer: Send + Sync + 'static {
    /// Makes one attempt, of bounded duration, at a new connection to the shard's present owner.
    fn dial(&self) -> BoxFuture<'_, Result<Client<ShardAsk, ShardTell>, FabricError>>;
}

pub(super) enum Connection {
    Fixed(Box<Link<ShardAsk, ShardTell>>),
    Dialed { dialer: Arc<dyn ShardDialer>, run: Run, state: Mutex<DialState> },
}

#[derive(Default)]
pub(super) struct DialState {
    client: Option<Client<ShardAsk, ShardTell>>,
    failed: Option<Instant>,
}

impl Connection {
    /// The present connection, or a new one. It stays open while `views` has clones.
    pub(super) async fn client(&self, views: &Arc<()>) -> Result<Client<ShardAsk, ShardTell>, FabricError> {
        let (dialer, run, state) = match self {
            Connection::Fixed(link) => return link.client().await,
            Connection::Dialed { dialer, run, state } => (dialer, *run, state),
        };
        let called = Instant::now();
        let mut state = state.lock().await;
        if let Some(client) = state.client.as_ref().filter(|client| client.renew()) {
            return Ok(client.clone());
        }
        // Callers that have waited for an attempt share its outcome.
        if state.failed.is_some_and(|failed| failed >= called) {
            return Err(FabricError::Closed);
        }
        let connected = connect(&**dialer, run).await;
        if let Ok(client) = &connected {
            let views = Arc::downgrade(views);
            client.close_when_idle(move || views.strong_count() > 1);
        }
        state.client = connected.as_ref().ok().cloned();
        state.failed = connected.is_err().then(Instant::now);
        connected
    }
}

/// Closes a connection whose greeting fails or is cancelled. The dialer may keep a clone, which would leave it open.
struct Ungreeted(Option<Client<ShardAsk, ShardTell>>);

impl Drop for Ungreeted {
    fn drop(&mut self) {
        if let Some(client) = &self.0 {
            client.close();
        }
    }
}

async fn connect(dialer: &dyn ShardDialer, run: Run) -> Result<Client<ShardAsk, ShardTell>, FabricError> {
    let client = dialer.dial().await?;
    let mut ungreeted = Ungreeted(Some(client.clone()));
    let (ShardTell(reply), _) =
        client.call(ShardAsk(Ask::Greet(run)), Bytes::new(), Some(GREETING_DEADLINE)).await?;
    reply.ok().and_then(|_| ungreeted.0.take()).ok_or(FabricError::Closed)
}

/// Waits for the lease. Returns `false` if the tenure ends first.
pub(super) async fn await_lease(tenure: &Tenure) -> bool {
    while !tenure.has_lease() {
        if timeout(LEASE_POLL, tenure.ended()).await.is_ok() {
            return false;
        }
    }
    true
}
