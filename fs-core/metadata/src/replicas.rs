//! A node's voter of the shards that have the same voters: all of a small cluster, or those of one group.
//!
//! Each shard runs Raft on its own. The shards are divided into groups, and only the first of each group, its anchor,
//! has timers and a leader lease. The anchor's leader collects the leadership of the group's other shards and then
//! serves all of them for one [`Tenure`].
//!
//! | module | job |
//! |---|---|
//! | `grouping` | the division into groups, and its change |
//! | `group` | the state of one group |
//! | `lease` | the leader's lease, and the followers' promises that it rests on |
//! | `supervisor` | the timers: pings, handover, the end of a tenure |
//! | `election` | pre-vote and election for the anchor |
//! | `gather` | collects the other shards on the anchor's leader |
//! | `gaps` | compares logs with the other voters after this one may have lost entries |
//! | `inbox` | answers other voters |
//! | `tenure` | the barrier, and the fenced access to shards |
//! | `stalls` | notices a leader whose disk hangs |
//! | `membership` | changes the set of voters |

mod election;
mod gaps;
mod gather;
mod group;
mod grouping;
mod inbox;
mod lease;
mod membership;
mod stalls;
mod stored;
mod supervisor;
mod tenure;

pub use gaps::ShardProgress;
pub use grouping::Grouping;
pub use tenure::{LeaderShard, Tenure};

use crate::fence::EndFlag;
use crate::raft::wire::{self, Reply};
use crate::raft::{Peers, Replica, prepare};
use crate::sim::ReplicationBug;
use crate::{MetadataError, RaftTransport, ReplicaStatus, Shard, ShardConfig};
use bytes::Bytes;
use env::{BootClock, Clock};
use futures_util::future::join_all;
use group::{Group, Leadership};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use types::ShardId;

/// What a replica set is opened with.
pub struct ReplicaSetConfig {
    /// The shards, in the same order on all voters. All have the same `voter`, one log replica and one store replica.
    /// A voter that has run without peers may keep its several replicas, but takes no snapshot while it does.
    pub shards: Vec<ShardConfig>,
    /// This voter id has never run: whatever an earlier voter left in log and store is erased. A shard that
    /// this voter has set up already is kept, so an interrupted first start can be repeated.
    /// If false, a missing or blank log is an error: a wiped voter must never vote under its old id.
    pub fresh: bool,
    /// The cluster's first membership, the same on all nodes for ever. A fresh voter that is not among them
    /// waits to be added.
    pub founders: Vec<u64>,
    /// The groups to begin with. It must not be older than any that this voter has had.
    pub grouping: Grouping,
    /// The way to the other voters.
    pub transport: Arc<dyn RaftTransport>,
}

impl ReplicaSetConfig {
    /// Checks the configuration and returns the voter's id.
    fn check(&self) -> Result<u64, MetadataError> {
        let refuse = |why: &str| Err(MetadataError::Config(why.to_owned()));
        let Some(anchor) = self.shards.first() else { return refuse("a replica set without shards") };
        if self.founders.is_empty() || self.founders.contains(&0) {
            return refuse("no founders, or voter 0 among them");
        }
        let mut ids = BTreeSet::new();
        for shard in &self.shards {
            shard.check()?;
            if shard.voter != anchor.voter || !ids.insert(shard.id) {
                return refuse("a replica set needs distinct shards with the same voter");
            }
            if shard.log_count > 1 {
                shard.check_log_count()?;
            } else if (shard.log_count, shard.log_replicas.len(), shard.stores.len()) != (1, 1, 1) {
                return refuse(
                    "a replicated shard needs one log replica and one store replica on each voter",
                );
            }
        }
        self.grouping.check(&self.shards.iter().map(|shard| shard.id).collect::<Vec<_>>())?;
        Ok(anchor.voter)
    }
}

/// One node's voter of a set of shards. Clones are handles of the same; it closes when the last is dropped.
#[derive(Clone)]
pub struct ReplicaSet(Arc<CloseOnDrop>);

struct CloseOnDrop(Arc<Voter>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.closing.set();
    }
}

/// This voter in one shard.
struct ShardReplica {
    shard: Shard,
    replica: Arc<Replica>,
}

/// The state that the handles and all groups share.
struct Voter {
    id: u64,
    shards: Vec<Arc<ShardReplica>>,
    peers: Arc<Peers>,
    clock: Arc<dyn Clock>,
    /// The newest division, which `groups` follows.
    grouping: watch::Sender<Grouping>,
    /// Empty while the voter may neither vote nor promise.
    groups: watch::Sender<Vec<Arc<Group>>>,
    /// Shared while a peer's request may cast a vote, and exclusive while the groups are replaced.
    voting: tokio::sync::RwLock<()>,
    /// The supervisors' runtime, which no client's work delays.
    runtime: Handle,
    /// Held while gaps are opened or closed.
    marking: tokio::sync::Mutex<()>,
    gap_opened: Notify,
    /// See [`ReplicaSet::begin_leaving`].
    is_leaving: AtomicBool,
    closing: EndFlag,
    /// Why the set no longer takes part.
    stopped: watch::Sender<Option<MetadataError>>,
    /// The outcome of closing the shards.
    closed: watch::Sender<Option<Result<(), MetadataError>>>,
}

impl Voter {
    fn new(
        shards: Vec<ShardReplica>,
        peers: Arc<Peers>,
        clock: Arc<dyn Clock>,
        grouping: Grouping,
    ) -> Arc<Voter> {
        Arc::new(Voter {
            id: peers.voter,
            shards: shards.into_iter().map(Arc::new).collect(),
            peers,
            clock,
            grouping: watch::Sender::new(grouping),
            groups: watch::Sender::default(),
            voting: tokio::sync::RwLock::default(),
            runtime: Handle::current(),
            marking: tokio::sync::Mutex::default(),
            gap_opened: Notify::new(),
            is_leaving: AtomicBool::new(false),
            closing: EndFlag::default(),
            stopped: watch::Sender::new(None),
            closed: watch::Sender::new(None),
        })
    }

    fn replicas(&self) -> impl Iterator<Item = &Arc<Replica>> {
        self.shards.iter().map(|it| &it.replica)
    }

    fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    fn wake_supervisors(&self) {
        self.groups.borrow().iter().for_each(|group| group.changed.notify_one());
    }

    /// Takes the set out of service; the first reason stands.
    fn stop(&self, reason: MetadataError) {
        self.stopped.send_if_modified(|stopped| stopped.is_none() && stopped.replace(reason).is_none());
        self.wake_supervisors();
    }

    fn stop_reason(&self) -> Option<MetadataError> {
        self.stopped.borrow().clone()
    }
}

/// Waits until `value` is set.
async fn once_set<T: Clone>(value: &watch::Sender<Option<T>>) -> T {
    let mut value = value.subscribe();
    loop {
        if let Some(value) = value.borrow_and_update().clone() {
            return value;
        }
        // The sender is borrowed, so this cannot fail.
        let _ = value.changed().await;
    }
}

impl ReplicaSet {
    /// Opens all shards as followers. Does not wait for peers or for a leader.
    ///
    /// # Errors
    /// [`MetadataError::Damaged`] if log or store is damaged, missing or another voter's; those of
    /// [`Shard::open`].
    #[env::boxed]
    pub async fn open(config: ReplicaSetConfig) -> Result<ReplicaSet, MetadataError> {
        ReplicaSet::open_on(config, Arc::new(BootClock), None).await
    }

    pub(crate) async fn open_on(
        config: ReplicaSetConfig,
        clock: Arc<dyn Clock>,
        bug: Option<ReplicationBug>,
    ) -> Result<ReplicaSet, MetadataError> {
        let peers = Arc::new(Peers::new(config.check()?, config.transport.clone(), bug));
        let workers = config.shards[0].workers.clone();
        let (opened, opening) = oneshot::channel();
        let run = async move {
            match open_voter(config, peers, clock).await {
                Ok((voter, may_have_promised)) => {
                    // If the caller has gone, dropping the set closes it.
                    drop(opened.send(Ok(ReplicaSet(Arc::new(CloseOnDrop(voter.clone()))))));
                    grouping::run(voter, may_have_promised).await;
                }
                Err(error) => drop(opened.send(Err(error))),
            }
        };
        let cannot_start =
            |why: String| MetadataError::Stopped(format!("cannot start the replica set: {why}"));
        workers.start_with_sockets("replica-set", run).map_err(|error| cannot_start(error.to_string()))?;
        opening.await.map_err(|_| cannot_start("its thread has ended".to_owned()))?
    }

    /// The status of each shard's log and store replicas on this voter.
    #[must_use]
    pub fn replica_status(&self) -> Vec<ReplicaStatus> {
        self.0.0.shards.iter().map(|it| it.shard.status().borrow().clone()).collect()
    }

    /// Answers a message of another voter. A malformed one, or one for another voter id, gets an error reply.
    #[env::boxed]
    pub async fn handle(&self, message: Bytes) -> Bytes {
        wire::encode(&inbox::answer(&self.0.0, &message).await.unwrap_or_else(Reply::Error))
    }

    /// Ends any earlier tenure of the group with this index. Then waits until there is such a group, and this voter
    /// leads its shards and has applied everything that was logged before. Cancel-safe.
    ///
    /// # Errors
    /// The reason why the set has stopped.
    #[env::boxed]
    pub async fn tenure(&self, index: usize) -> Result<Tenure, MetadataError> {
        let mut groups = self.0.0.groups.subscribe();
        loop {
            let group = groups.borrow_and_update().iter().find(|group| group.index == index).cloned();
            let begun = async {
                match &group {
                    Some(group) => tenure::begin(group).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                reason = self.stopped() => return Err(reason),
                _ = groups.changed() => {}
                tenure = begun => return Ok(tenure),
            }
        }
    }

    /// Ends all tenures soon and goes on with other groups, unless it has their generation or a later one.
    ///
    /// The caller must have stored `grouping` for the next [`ReplicaSet::open`]. A generation may be created only
    /// while all shards [have the same voters](Tenure::has_voters), and no earlier one may change those afterwards.
    ///
    /// # Errors
    /// [`MetadataError::Config`] if it does not fit the shards.
    pub fn regroup(&self, grouping: Grouping) -> Result<(), MetadataError> {
        grouping.check(&self.0.0.replicas().map(|replica| replica.shard).collect::<Vec<ShardId>>())?;
        self.0.0.grouping.send_if_modified(|known| {
            let is_newer = grouping.generation > known.generation;
            if is_newer {
                *known = grouping;
            }
            is_newer
        });
        Ok(())
    }

    /// Waits until a shard has failed for good, or the set is closed ([`MetadataError::Closed`]). The set then
    /// hands over, closes its shards and refuses all messages.
    pub async fn stopped(&self) -> MetadataError {
        once_set(&self.0.0.stopped).await
    }

    /// Ends the tenures, hands the groups that it leads to other voters (waiting at most a few seconds),
    /// syncs the stores and stops. The drive stays in use until all handles and tenures are dropped.
    ///
    /// # Errors
    /// Those of [`Shard::close`].
    #[env::boxed]
    pub async fn close(&self) -> Result<(), MetadataError> {
        self.0.0.closing.set();
        once_set(&self.0.0.closed).await
    }
}

/// Also returns whether the voter may have given a promise before it restarted.
async fn open_voter(
    config: ReplicaSetConfig,
    peers: Arc<Peers>,
    clock: Arc<dyn Clock>,
) -> Result<(Arc<Voter>, bool), MetadataError> {
    let prepared = join_all(config.shards.iter().map(|it| prepare(it, config.fresh, &config.founders))).await;
    let is_new = prepared.into_iter().collect::<Result<Vec<bool>, _>>()?[0];
    let opened =
        join_all(config.shards.into_iter().map(|shard| Shard::open_replica(shard, peers.clone()))).await;
    let failure = opened.iter().find_map(|outcome| outcome.as_ref().err().cloned());
    let shards: Vec<ShardReplica> =
        opened.into_iter().flatten().map(|(shard, replica)| ShardReplica { shard, replica }).collect();
    if let Some(error) = failure {
        join_all(shards.iter().map(|it| it.shard.close())).await;
        return Err(error);
    }
    let has_peers = shards.iter().any(|it| it.replica.members().nodes != BTreeSet::from([peers.voter]));
    Ok((Voter::new(shards, peers, clock, config.grouping), !is_new && has_peers))
}
