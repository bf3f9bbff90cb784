//! The witness's messages and file before groups have voters of their own. A node has one voter then, whose
//! shards they list in order.

use crate::cluster_node::ClusterNode;
use bytes::Bytes;
use control::snapshot::CONTROL_SHARD;
use fabric::{Handler, Query};
use metadata::ShardProgress;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::ShardId;

pub(super) const SERVICE: &str = "witness/1";
pub(super) const FILE: &str = "voters-seen";

#[derive(Serialize, Deserialize)]
pub(super) struct Seen {
    voter: u64,
    applied: Vec<u64>,
}

impl Query for Seen {}

#[derive(Serialize, Deserialize)]
pub(super) struct Testimony {
    of_caller: Seen,
    voter: Option<(u64, Vec<ShardProgress>)>,
    up: BTreeSet<u32>,
}

fn by_shard<T>((voter, values): (u64, Vec<T>)) -> BTreeMap<ShardId, (u64, T)> {
    (0..=CONTROL_SHARD.0).map(ShardId).zip(values).map(|(shard, value)| (shard, (voter, value))).collect()
}

/// The values of the voter of shard 0, up to the first shard that it lacks.
fn in_order<T: Copy>(values: &BTreeMap<ShardId, (u64, T)>) -> Option<(u64, Vec<T>)> {
    let voter = values.get(&ShardId(0))?.0;
    let own = (0..=CONTROL_SHARD.0).map_while(|shard| values.get(&ShardId(shard)).filter(|it| it.0 == voter));
    Some((voter, own.map(|it| it.1).collect()))
}

impl Seen {
    pub(super) fn of(seen: &super::Seen) -> Seen {
        let (voter, applied) = in_order(&seen.0).unwrap_or_default();
        Seen { voter, applied }
    }

    pub(super) fn by_shard(self) -> super::Seen {
        super::Seen(by_shard((self.voter, self.applied)))
    }
}

impl Testimony {
    pub(super) fn by_shard(self) -> super::Testimony {
        let replicas = by_shard(self.voter.unwrap_or_default());
        super::Testimony { of_caller: self.of_caller.by_shard(), replicas, up: self.up }
    }
}

pub(super) struct Service(pub(super) Arc<ClusterNode>);

impl Handler<Seen, Testimony> for Service {
    async fn handle(&self, peer: &fabric::Peer, seen: Seen, _: Bytes) -> (Testimony, Bytes) {
        let seen = seen.by_shard();
        let super::Testimony { of_caller, replicas, up } = super::testify(&self.0, peer, seen).await;
        (Testimony { of_caller: Seen::of(&of_caller), voter: in_order(&replicas), up }, Bytes::new())
    }
}
