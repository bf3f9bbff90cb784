//! The client of a remote shard. Commands and reads use separate connections, and may wait for a new owner
//! after a fail-over.

use super::connection::{Connection, ShardDialer, await_lease};
use super::view::RemoteView;
use super::wire::{Ask, Failure, ShardAsk, ShardLimits, ShardTell, Tell, VIEWS_MAX, service};
use crate::{Answer, Locking, Member, MetadataError, Record, Run, Tenure, TxId, UnderWay};
use bytes::Bytes;
use env::SpawnOn;
use fabric::{Address, Client, FabricError, Link};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::ShardId;
use types::limits::COMMAND_BYTES_MAX;

/// How long a command may take before it is not known what became of it.
const COMMAND_DEADLINE: Duration = Duration::from_secs(60);
/// The timeout of a read.
const READ_DEADLINE: Duration = Duration::from_secs(5);
/// How long a read or a command waits for another group to have an owner, and the pause between its attempts.
const FAIL_OVER_WAIT: Duration = Duration::from_secs(10);
const REDIAL_PAUSE: Duration = Duration::from_millis(50);
/// Dropped views are reported with a later read. This many schedule a report of their own.
const RELEASED_MAX: usize = VIEWS_MAX / 4;
/// The delay of such a report.
const RELEASE: Duration = Duration::from_millis(200);

/// Uses a shard over the fabric. Clones are handles of the same.
#[derive(Clone)]
pub struct RemoteShard {
    links: Arc<Links>,
}

/// The connections to a shard. Reads have their own, so that they do not queue behind commands.
pub(crate) struct Links {
    commands: Connection,
    reads: Connection,
    /// Each view that the server knows has a clone, since it would end with an idle connection.
    pub(super) views: Arc<()>,
    numbers: AtomicU64,
    released: Mutex<Vec<u64>>,
    /// The caller, if it is the owner of another group.
    caller: Option<(Tenure, Run)>,
}

impl RemoteShard {
    /// Shard `shard` of `cluster`, which is served at `address`; nothing is connected yet.
    #[must_use]
    pub fn new(address: &Address, cluster: &[u8; 16], shard: ShardId) -> RemoteShard {
        let (service, limits) = (service(cluster, shard), ShardLimits::of_connection());
        let make =
            || Connection::Fixed(Box::new(Link::new(address.clone(), service.clone(), limits.clone())));
        RemoteShard { links: Arc::new(Links::new(make, None)) }
    }

    /// Over a connection that there is, and never another.
    #[must_use]
    pub fn over(client: &Client<ShardAsk, ShardTell>) -> RemoteShard {
        let make = || Connection::Fixed(Box::new(Link::over(client.clone())));
        RemoteShard { links: Arc::new(Links::new(make, None)) }
    }

    /// A shard of another group, for the owner that has `tenure` and is `run`. Nothing is connected yet.
    #[must_use]
    pub fn of_peer(tenure: Tenure, run: Run, dialer: Arc<dyn ShardDialer>) -> RemoteShard {
        let make = move || Connection::Dialed { dialer: dialer.clone(), run, state: Default::default() };
        RemoteShard { links: Arc::new(Links::new(make, Some((tenure, run)))) }
    }
}

impl Links {
    fn new(make: impl Fn() -> Connection, caller: Option<(Tenure, Run)>) -> Links {
        Links {
            commands: make(),
            reads: make(),
            views: Arc::default(),
            numbers: AtomicU64::new(1),
            released: Mutex::default(),
            caller,
        }
    }

    /// Links that cannot connect.
    #[cfg(feature = "fuzz")]
    pub(crate) fn nowhere() -> Links {
        let make = || {
            let address = Address::Unix(std::path::PathBuf::new());
            Connection::Fixed(Box::new(Link::new(address, String::new(), ShardLimits::of_connection())))
        };
        Links::new(make, None)
    }

    /// For a new view.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Releases a view. The server is notified with the next read, or after [`RELEASE`].
    pub(crate) fn release(self: &Arc<Self>, view: u64) {
        let first = {
            let mut released = self.released.lock();
            released.push(view);
            released.len() == 1 || released.len() == RELEASED_MAX
        };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if first {
            let links = Arc::downgrade(self);
            runtime.spawn_boxed(async move {
                tokio::time::sleep(RELEASE).await;
                if let Some(links) = links.upgrade() {
                    links.tell_released().await;
                }
            });
        }
    }

    async fn tell_released(&self) {
        let released = self.released();
        if released.is_empty() {
            return;
        }
        let ask = Ask::Read { view: 0, open: None, wants: Vec::new(), released };
        if let Err(error) = self.read(ask).await {
            // With their connection views end, too.
            tracing::debug!(%error, "views are not released");
        }
    }

    /// Takes the released views that have not been reported.
    pub(crate) fn released(&self) -> Vec<u64> {
        let mut released = self.released.lock();
        let some = released.len().min(VIEWS_MAX);
        released.drain(..some).collect()
    }

    /// Sends a read-only request.
    pub(crate) async fn read(&self, ask: Ask) -> Result<(Tell, Bytes), MetadataError> {
        if self.caller.is_none() {
            return self.read_once(ask, Some(READ_DEADLINE)).await;
        }
        // A view ends with its connection, so only its first read can go to a successor.
        let can_move = !matches!(ask, Ask::Read { open: None, .. });
        let until = Instant::now() + FAIL_OVER_WAIT;
        loop {
            // The connection notices a silent owner sooner; this deadline is for one whose store hangs.
            match self.read_once(ask.clone(), Some(COMMAND_DEADLINE)).await {
                Err(_) if can_move && Instant::now() < until => sleep(REDIAL_PAUSE).await,
                answer => return answer,
            }
        }
    }

    async fn read_once(&self, ask: Ask, deadline: Option<Duration>) -> Result<(Tell, Bytes), MetadataError> {
        let lost = |error: FabricError| MetadataError::Stopped(away(&error));
        let client = self.reads.client(&self.views).await.map_err(lost)?;
        let (ShardTell(tell), payload) =
            client.call(ShardAsk(ask), Bytes::new(), deadline).await.map_err(lost)?;
        Ok((tell?, payload))
    }

    async fn command(&self, ask: Ask, payload: Bytes) -> Result<Bytes, MetadataError> {
        if payload.len() > COMMAND_BYTES_MAX {
            return Err(MetadataError::TooLarge(payload.len()));
        }
        // A transaction does not wait for a successor, since it may have keys of other groups locked.
        let (waits, until) = (matches!(ask, Ask::SubmitAs { .. }), Instant::now() + FAIL_OVER_WAIT);
        let client = loop {
            match self.commands.client(&self.views).await {
                Ok(client) => break client,
                Err(_) if waits && Instant::now() < until => sleep(REDIAL_PAUSE).await,
                Err(error) => {
                    tracing::debug!(%error, "a shard is unreachable");
                    return Err(MetadataError::Busy);
                }
            }
        };
        // Checked after connecting: the caller's successor then greets the same owner of the shard, or a later one.
        if let Some((tenure, _)) = &self.caller
            && !await_lease(tenure).await
        {
            return Err(MetadataError::Busy);
        }
        let answer = client.call(ShardAsk(ask), payload, Some(COMMAND_DEADLINE)).await;
        match answer.map_err(|error| MetadataError::Stopped(away(&error)))? {
            (ShardTell(Ok(Tell::Reply)), reply) => Ok(reply),
            (ShardTell(Err(failure)), _) => Err(failure.into()),
            (ShardTell(Ok(_)), _) => Err(Failure::Nonsense.into()),
        }
    }
}

fn away(error: &FabricError) -> String {
    format!("it is unreachable: {error}")
}

impl Member for RemoteShard {
    type View = RemoteView;

    async fn submit(&self, command: Bytes, background: bool) -> Result<Bytes, MetadataError> {
        let ask = match self.links.caller {
            Some((_, run)) => Ask::SubmitAs { run, background },
            None => Ask::Submit { background },
        };
        self.links.command(ask, command).await
    }

    async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
        let record = record.encode().ok_or(MetadataError::TooLarge(COMMAND_BYTES_MAX + 1))?;
        let ask = self.links.caller.as_ref().map_or(Ask::Tell, |(_, run)| Ask::TellAs(*run));
        Answer::decode(&self.links.command(ask, record).await?)
    }

    fn view(&self, locking: Locking) -> Result<RemoteView, MetadataError> {
        Ok(RemoteView::new(self.links.clone(), locking))
    }

    async fn under_way(&self) -> Result<UnderWay, MetadataError> {
        match self.links.read(Ask::UnderWay).await? {
            (Tell::UnderWay(under_way), _) => Ok(under_way),
            _ => Err(Failure::Nonsense.into()),
        }
    }

    async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
        self.links.read_once(Ask::Ended(tx), None).await.map(drop)
    }
}
