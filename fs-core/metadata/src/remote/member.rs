//! A shard elsewhere, as a member of the shards.

use super::view::RemoteView;
use super::wire::{Ask, Failure, ShardAsk, ShardLimits, ShardTell, Tell, VIEWS_MAX, service};
use crate::{Answer, Locking, Member, MetadataError, Record, Tenure, TxId, UnderWay};
use bytes::Bytes;
use env::SpawnOn;
use fabric::{Address, Client, FabricError, Link};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::ShardId;
use types::limits::COMMAND_BYTES_MAX;

/// How long a command may take before it is not known what became of it.
const COMMAND_DEADLINE: Duration = Duration::from_secs(60);
/// How long a question may take.
const READ_DEADLINE: Duration = Duration::from_secs(5);
/// Views that have ended and of which the server is told with a later question; more are told at once.
const RELEASED_MAX: usize = VIEWS_MAX / 4;
/// How long it may take until the server is told.
const RELEASE: Duration = Duration::from_millis(200);

/// Uses a shard over the fabric. Clones are handles of the same.
#[derive(Clone)]
pub struct RemoteShard {
    way: Arc<Way>,
}

/// The connections to a shard: what reads does not wait behind what writes.
pub(crate) struct Way {
    commands: Link<ShardAsk, ShardTell>,
    reads: Link<ShardAsk, ShardTell>,
    numbers: AtomicU64,
    released: Mutex<Vec<u64>>,
    bond: Option<Bond>,
}

/// See [`RemoteShard::of_tenure`].
struct Bond {
    tenure: Tenure,
    on_loss: Box<dyn Fn(&str) + Send + Sync>,
}

impl RemoteShard {
    /// Shard `shard` of `cluster`, which is served at `address`; nothing is connected yet.
    #[must_use]
    pub fn new(address: &Address, cluster: &[u8; 16], shard: ShardId) -> RemoteShard {
        let link = || {
            let (service, limits) = (service(cluster, shard), ShardLimits::of_connection());
            Link::new(address.clone(), service, limits)
        };
        RemoteShard::over_links(link(), link(), None)
    }

    /// Over a connection that there is, and never another.
    #[must_use]
    pub fn over(client: &Client<ShardAsk, ShardTell>) -> RemoteShard {
        RemoteShard::over_links(Link::over(client.clone()), Link::over(client.clone()), None)
    }

    /// A shard that another member of `tenure` leads. If a connection or the shard fails, `on_loss` is called with
    /// the reason and must end the tenure. Requests fail only then, so that no client sees the error.
    #[must_use]
    pub fn of_tenure(
        tenure: Tenure,
        (commands, reads): (Client<ShardAsk, ShardTell>, Client<ShardAsk, ShardTell>),
        on_loss: impl Fn(&str) + Send + Sync + 'static,
    ) -> RemoteShard {
        let bond = Bond { tenure, on_loss: Box::new(on_loss) };
        RemoteShard::over_links(Link::over(commands), Link::over(reads), Some(bond))
    }

    fn over_links(
        commands: Link<ShardAsk, ShardTell>,
        reads: Link<ShardAsk, ShardTell>,
        bond: Option<Bond>,
    ) -> RemoteShard {
        let (numbers, released) = (AtomicU64::new(1), Mutex::default());
        RemoteShard { way: Arc::new(Way { commands, reads, numbers, released, bond }) }
    }
}

impl Way {
    /// To nobody.
    #[cfg(feature = "fuzz")]
    pub(crate) fn nowhere() -> Way {
        let link = || {
            let address = Address::Unix(std::path::PathBuf::new());
            Link::new(address, String::new(), ShardLimits::of_connection())
        };
        Way {
            commands: link(),
            reads: link(),
            numbers: AtomicU64::new(1),
            released: Mutex::default(),
            bond: None,
        }
    }

    /// For a new view.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Nobody needs the view any more. The server hears of it with the next question, or soon.
    pub(crate) fn release(self: &Arc<Self>, view: u64) {
        let first = {
            let mut released = self.released.lock();
            released.push(view);
            released.len() == 1 || released.len() == RELEASED_MAX
        };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if first {
            let way = Arc::downgrade(self);
            runtime.spawn_boxed(async move {
                tokio::time::sleep(RELEASE).await;
                if let Some(way) = way.upgrade() {
                    way.tell_released().await;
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

    /// Those that the server has not been told of.
    pub(crate) fn released(&self) -> Vec<u64> {
        let mut released = self.released.lock();
        let some = released.len().min(VIEWS_MAX);
        released.drain(..some).collect()
    }

    /// Asks what changes nothing.
    pub(crate) async fn read(&self, ask: Ask) -> Result<(Tell, Bytes), MetadataError> {
        // The tenure notices a silent member sooner; this is for one whose store hangs.
        let deadline = if self.bond.is_some() { COMMAND_DEADLINE } else { READ_DEADLINE };
        let answer = self.call(&self.reads, ask, Bytes::new(), Some(deadline)).await;
        let (ShardTell(tell), payload) = answer.map_err(|error| MetadataError::Stopped(away(&error)))?;
        Ok((tell?, payload))
    }

    /// In a tenure, a call that finds the shard lost returns when the tenure has ended, as does every other.
    async fn call(
        &self,
        link: &Link<ShardAsk, ShardTell>,
        ask: Ask,
        payload: Bytes,
        deadline: Option<Duration>,
    ) -> fabric::Answer<ShardTell> {
        let call = link.call(ShardAsk(ask), payload, deadline);
        let Some(Bond { tenure, on_loss }) = &self.bond else { return call.await };
        let answer = tokio::select! {
            biased;
            () = tenure.ended() => return Err(FabricError::Closed),
            answer = call => answer,
        };
        match &answer {
            Err(error @ (FabricError::Closed | FabricError::TimedOut | FabricError::Io(_))) => {
                on_loss(&away(error))
            }
            Ok((ShardTell(Err(Failure::Stopped(why))), _)) => on_loss(why),
            Ok((ShardTell(Err(Failure::Closed)), _)) => on_loss("its shard is closed"),
            _ => return answer,
        }
        tenure.ended().await;
        answer
    }

    async fn command(&self, ask: Ask, payload: Bytes) -> Result<Bytes, MetadataError> {
        if payload.len() > COMMAND_BYTES_MAX {
            return Err(MetadataError::TooLarge(payload.len()));
        }
        let answer = if self.bond.is_some() {
            self.call(&self.commands, ask, payload, Some(COMMAND_DEADLINE)).await
        } else {
            let client = self.commands.client().await.map_err(|error| {
                tracing::warn!(%error, "a shard is unreachable");
                MetadataError::Busy
            })?;
            client.call(ShardAsk(ask), payload, Some(COMMAND_DEADLINE)).await
        };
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

    async fn submit(&self, command: Bytes, aside: bool) -> Result<Bytes, MetadataError> {
        self.way.command(Ask::Submit { aside }, command).await
    }

    async fn tell(&self, record: Record) -> Result<Answer, MetadataError> {
        let record = record.encode().ok_or(MetadataError::TooLarge(COMMAND_BYTES_MAX + 1))?;
        Answer::decode(&self.way.command(Ask::Tell, record).await?)
    }

    fn view(&self, locking: Locking) -> Result<RemoteView, MetadataError> {
        Ok(RemoteView::new(self.way.clone(), locking))
    }

    async fn under_way(&self) -> Result<UnderWay, MetadataError> {
        match self.way.read(Ask::UnderWay).await? {
            (Tell::UnderWay(under_way), _) => Ok(under_way),
            _ => Err(Failure::Nonsense.into()),
        }
    }

    async fn ended(&self, tx: TxId) -> Result<(), MetadataError> {
        let answer = self.way.call(&self.way.reads, Ask::Ended(tx), Bytes::new(), None).await;
        let (ShardTell(tell), _) = answer.map_err(|error| MetadataError::Stopped(away(&error)))?;
        Ok(tell.map(drop)?)
    }
}
