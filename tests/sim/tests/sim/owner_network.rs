//! Calls between owners in one process. Each owner can be killed alone, and a chosen message can be held back.

use bytes::Bytes;
use frontend::{OwnerLinks, Owners, Topic};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use placement::SlotTable;
use sim::weather::Weather;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::{FsError, ShardId};
use vfs::{OwnerId, OwnerMap};

/// How long a call waits for its group to have an owner.
const OWNER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    /// The others still wait for its replies.
    Dead,
    Disconnected,
}

async fn until(state: &watch::Sender<State>, wanted: State) {
    drop(state.subscribe().wait_for(|now| *now == wanted).await);
}

/// The latest owner of a group.
#[derive(Clone)]
struct Peer {
    owners: Owners,
    epoch: u32,
    state: watch::Sender<State>,
}

/// Dropping it fails the calls that a killed owner has not answered.
pub(crate) struct Connections(watch::Sender<State>);

impl Drop for Connections {
    fn drop(&mut self) {
        self.0.send_replace(State::Disconnected);
    }
}

pub(crate) struct OwnerNetwork {
    map: OwnerMap,
    shards: Vec<ShardId>,
    weather: Weather,
    peers: Mutex<BTreeMap<OwnerId, Peer>>,
    calls: Mutex<HashMap<Topic, u64>>,
    /// Counts the requests and replies of operations on files.
    file_messages: AtomicU64,
    /// The number of the one that is held back.
    held: watch::Sender<Option<u64>>,
}

impl OwnerNetwork {
    /// Deals the shards to as many groups as there are `nodes`. Messages are as slow as `weather` makes them, so
    /// they overtake each other.
    pub(crate) fn new(nodes: Vec<u32>, slots: &SlotTable, weather: Weather) -> Arc<OwnerNetwork> {
        let (shards, count) = (slots.shards(), nodes.len() as u16);
        let runs = slots.runs().map(|(first, _, shard)| (first, OwnerId((shard.0 % count) as u8))).collect();
        let (peers, calls, file_messages, held) = Default::default();
        let map = OwnerMap::new(nodes, runs).unwrap();
        Arc::new(OwnerNetwork { map, shards, weather, peers, calls, file_messages, held })
    }

    pub(crate) fn shards_of(&self, owner: OwnerId) -> BTreeSet<ShardId> {
        self.shards
            .iter()
            .copied()
            .filter(|shard| usize::from(shard.0) % self.map.count() == usize::from(owner.0))
            .collect()
    }

    /// Gives a group a new owner, and returns its view of the others.
    pub(crate) fn join(self: &Arc<Self>, own: OwnerId, epoch: u32) -> Owners {
        let state = watch::Sender::new(State::Running);
        let links = Links { network: Arc::downgrade(self), state: state.clone() };
        let owners = Owners::new(own, self.map.clone(), Arc::new(links));
        let mut peers = self.peers.lock();
        peers.insert(own, Peer { owners: owners.clone(), epoch, state });
        for (other, peer) in peers.iter() {
            peer.owners.note_epoch(own, epoch);
            owners.note_epoch(*other, peer.epoch);
        }
        owners
    }

    /// The owner sends and receives nothing from now on. What it has sent still arrives. `None` if it is dead already.
    pub(crate) fn kill(&self, owner: OwnerId) -> Option<Connections> {
        let state = self.peers.lock().remove(&owner)?.state;
        state.send_replace(State::Dead);
        Some(Connections(state))
    }

    /// The calls so far whose topic `counts`.
    pub(crate) fn calls(&self, counts: impl Fn(Topic) -> bool) -> u64 {
        self.calls.lock().iter().filter(|(topic, _)| counts(**topic)).map(|(_, count)| count).sum()
    }

    /// Lets so many messages of operations on files pass, and holds back the next.
    pub(crate) fn hold_message_after(&self, count: u64) {
        self.held.send_replace(Some(self.file_messages.load(Ordering::Relaxed) + count));
    }

    pub(crate) fn holds_a_message(&self) -> bool {
        self.held.borrow().is_some_and(|number| number < self.file_messages.load(Ordering::Relaxed))
    }

    pub(crate) fn release_message(&self) {
        self.held.send_replace(None);
    }

    async fn carry(&self, topic: Topic) {
        self.weather.wait().await;
        if is_about_files(topic) {
            let number = self.file_messages.fetch_add(1, Ordering::Relaxed);
            drop(self.held.subscribe().wait_for(|held| *held != Some(number)).await);
        }
    }

    async fn find(&self, owner: OwnerId) -> Peer {
        loop {
            let found = self.peers.lock().get(&owner).cloned();
            match found {
                Some(peer) => return peer,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

pub(crate) fn is_about_files(topic: Topic) -> bool {
    matches!(topic, Topic::Holds | Topic::Files)
}

/// The calling end of one owner.
struct Links {
    network: Weak<OwnerNetwork>,
    state: watch::Sender<State>,
}

impl OwnerLinks for Links {
    fn call(&self, to: OwnerId, topic: Topic, message: Bytes) -> BoxFuture<'static, Result<Bytes, FsError>> {
        let (network, own) = (self.network.upgrade(), self.state.clone());
        // A call that has been sent arrives, even if its caller is cancelled.
        let call = tokio::spawn(async move {
            let network = network.ok_or(FsError::Uncertain)?;
            let peer = timeout(OWNER_TIMEOUT, network.find(to)).await.map_err(|_| FsError::Delay)?;
            until(&own, State::Running).await;
            *network.calls.lock().entry(topic).or_default() += 1;
            let exchange = async {
                network.carry(topic).await;
                until(&peer.state, State::Running).await;
                let reply = peer.owners.serve(topic, message).await;
                until(&peer.state, State::Running).await;
                network.carry(topic).await;
                reply
            };
            let reply = tokio::select! {
                biased;
                reply = exchange => reply,
                () = until(&peer.state, State::Disconnected) => Err(FsError::Uncertain),
            };
            until(&own, State::Running).await;
            reply
        });
        Box::pin(async move { call.await.unwrap_or(Err(FsError::Uncertain)) })
    }
}
