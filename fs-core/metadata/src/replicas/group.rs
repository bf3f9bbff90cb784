//! A shard group as one voter runs it: shards that have one leader, one lease and one tenure at a time.

use super::lease::{Lease, PROMISE, Promises};
use super::stalls::FollowerWatch;
use super::{ShardReplica, Voter, tenure};
use crate::fence::EndFlag;
use crate::raft::Replica;
use crate::raft::wire::{self, Reply, Request};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use types::ShardId;

/// This voter leads every shard of a group.
#[derive(Clone)]
pub(super) struct Leadership {
    /// The term of each shard.
    pub(super) terms: Arc<[u64]>,
    pub(super) lease: Arc<Lease>,
}

/// The state that a group's supervisor and tenures share.
pub(super) struct Group {
    pub(super) voter: Arc<Voter>,
    pub(super) generation: u64,
    pub(super) index: usize,
    /// The anchor first.
    pub(super) shards: Vec<Arc<ShardReplica>>,
    pub(super) promises: Mutex<Promises>,
    /// The send time of the last ping that each peer answered.
    pub(super) answered: Mutex<BTreeMap<u64, Duration>>,
    pub(super) followers: Mutex<FollowerWatch>,
    /// Wakes the supervisor.
    pub(super) changed: Notify,
    pub(super) leadership: watch::Sender<Option<Leadership>>,
    /// The latest tenure, which may not have passed its barrier yet.
    pub(super) tenure: Mutex<Option<tenure::Grant>>,
    /// Held while a tenure begins.
    pub(super) beginning: tokio::sync::Mutex<()>,
    /// Held while the membership changes.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Asks the supervisor to hand the anchor, if it leads in this term, to one of these voters.
    pub(super) successors: Mutex<Option<(u64, BTreeSet<u64>)>>,
    /// Set when a later generation is to replace it.
    pub(super) dissolved: EndFlag,
}

impl Group {
    pub(super) fn new(
        voter: Arc<Voter>,
        (generation, index): (u64, usize),
        shards: Vec<Arc<ShardReplica>>,
        promises: Promises,
    ) -> Arc<Group> {
        Arc::new(Group {
            voter,
            generation,
            index,
            shards,
            promises: Mutex::new(promises),
            answered: Mutex::default(),
            followers: Mutex::default(),
            changed: Notify::new(),
            leadership: watch::Sender::new(None),
            tenure: Mutex::new(None),
            beginning: tokio::sync::Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            successors: Mutex::new(None),
            dissolved: EndFlag::default(),
        })
    }

    pub(super) fn anchor(&self) -> &Replica {
        &self.shards[0].replica
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &Arc<Replica>> {
        self.shards.iter().map(|it| &it.replica)
    }

    pub(super) fn position(&self, shard: ShardId) -> Option<usize> {
        self.replicas().position(|replica| replica.shard == shard)
    }

    pub(super) fn now(&self) -> Duration {
        self.voter.now()
    }

    /// The peers that answered a ping lately. Only the anchor's leader sends pings.
    pub(super) fn live_peers(&self) -> BTreeSet<u64> {
        let (now, answered) = (self.now(), self.answered.lock());
        answered.iter().filter(|(_, sent)| now < **sent + PROMISE).map(|(peer, _)| *peer).collect()
    }

    pub(super) fn end_tenure(&self, why: &str) {
        if let Some(grant) = self.tenure.lock().take() {
            grant.end(why);
        }
    }

    /// Sends a ping, a release or a poll to this group on another voter.
    pub(super) fn call(
        &self,
        peer: u64,
        request: Request,
    ) -> impl Future<Output = io::Result<Reply>> + Send + use<> {
        let request = match self.generation {
            0 => request,
            generation => Request::InGroup { generation, index: self.index, request: wire::encode(&request) },
        };
        let peers = self.voter.peers.clone();
        async move { peers.call(peer, request).await }
    }
}
