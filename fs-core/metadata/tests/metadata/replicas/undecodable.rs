//! An undecodable record costs its commands if all voters have it, and otherwise their stores.

use crate::replicas::cluster::Cluster;
use crate::replicas::journal;
use bytes::Bytes;
use drive::log::DriveLog;
use drive::map::DriveMap;
use env::Workers;
use futures_util::FutureExt;
use map::{Machine, MapError, OrderedMapMut};
use metadata::{Member, MetadataError, ShardConfig, Tenure};
use std::sync::Arc;
use std::time::Duration;
use types::{NEWEST_VERSION, ShardId};

const VOTERS: [u64; 3] = [1, 2, 3];
const REFUSED: &[u8] = b"refused";
const UNCONFIRMED: &[u8] = b"unconfirmed";

/// The command `[key]` increments a counter of one byte. `[key, mask]` clears it, but leaves it undecodable on the
/// voters whose bits are in the mask.
struct Counters {
    voter: u64,
}

impl Machine for Counters {
    fn apply(&self, map: &mut dyn OrderedMapMut, command: &Bytes) -> Result<Bytes, MapError> {
        let key = &command[..1];
        let value: Vec<u8> = match (command.get(1), map.get(key)?.as_deref()) {
            (Some(mask), _) if *mask & (1_u8 << self.voter) != 0 => Vec::new(),
            (Some(_), _) => vec![0],
            (None, None) => vec![1],
            (None, Some([count])) => vec![count + 1],
            (None, Some(_)) => return Err(MapError::Inconsistent("no counter".to_owned())),
        };
        map.put(key, value.clone().into());
        Ok(value.into())
    }

    fn refusal(&self) -> Option<Bytes> {
        Some(Bytes::from_static(REFUSED))
    }

    /// The key `p` stands for a repair's probe.
    fn unconfirmed_refusal(&self, command: &Bytes) -> Option<Bytes> {
        command.starts_with(b"p").then(|| Bytes::from_static(UNCONFIRMED))
    }

    fn newest_version(&self) -> u32 {
        NEWEST_VERSION
    }
}

fn configs(voter: u64, shards: u16, drive: (&DriveLog, &DriveMap), workers: &Workers) -> Vec<ShardConfig> {
    let mut configs = journal::configs(voter, shards, drive, workers);
    for config in &mut configs {
        config.machine = Arc::new(Counters { voter });
    }
    configs
}

type Owner = (u64, Tenure);

fn started() -> (Cluster, Owner) {
    let mut cluster = Cluster::new(1, 3, 1, configs);
    for voter in VOTERS {
        cluster.start(voter, true).unwrap();
    }
    let owner = cluster.tenure();
    let shard = owner.1.member(ShardId(0)).unwrap();
    cluster.run(owner.0, async move { shard.raise_cluster_version(NEWEST_VERSION).await }).unwrap();
    (cluster, owner)
}

fn submit(cluster: &mut Cluster, (voter, tenure): &Owner, command: &[u8]) -> Result<Vec<u8>, MetadataError> {
    let (shard, command) = (tenure.member(ShardId(0)).unwrap(), Bytes::copy_from_slice(command));
    cluster.run(*voter, async move { shard.submit(command, false).await }).map(|reply| reply.to_vec())
}

fn stopped_voters(cluster: &mut Cluster) -> Vec<u64> {
    cluster.wait(Duration::from_secs(3));
    let has_stopped = |voter: &u64| {
        let set = cluster.set(*voter);
        set.stopped().now_or_never().is_some()
    };
    VOTERS.into_iter().filter(has_stopped).collect()
}

#[test]
fn a_record_that_is_damaged_on_all_voters_stops_none_and_no_restart() {
    let (mut cluster, owner) = started();
    submit(&mut cluster, &owner, &[b'a', 0xff]).unwrap();
    assert_eq!(submit(&mut cluster, &owner, b"a").unwrap(), REFUSED);
    assert_eq!(submit(&mut cluster, &owner, b"b").unwrap(), [1]);
    assert!(stopped_voters(&mut cluster).is_empty());
    drop(owner);
    VOTERS.into_iter().for_each(|voter| cluster.crash(voter));
    VOTERS.into_iter().for_each(|voter| cluster.start(voter, false).unwrap());
    let owner = cluster.tenure();
    assert_eq!(submit(&mut cluster, &owner, b"a").unwrap(), REFUSED);
    assert_eq!(submit(&mut cluster, &owner, b"b").unwrap(), [2]);
    assert!(stopped_voters(&mut cluster).is_empty());
}

#[test]
fn a_follower_that_alone_has_the_damage_stops_and_skips_no_command() {
    let (mut cluster, owner) = started();
    let follower = owner.0 % 3 + 1;
    submit(&mut cluster, &owner, &[b'a', 1 << follower]).unwrap();
    assert_eq!(submit(&mut cluster, &owner, b"a").unwrap(), [1]);
    assert_eq!(stopped_voters(&mut cluster), [follower]);
    assert_eq!(submit(&mut cluster, &owner, b"a").unwrap(), [2]);
}

#[test]
fn a_probe_is_confirmed_only_if_all_voters_answer_and_have_the_damage() {
    let (mut cluster, owner) = started();
    let follower = owner.0 % 3 + 1;
    submit(&mut cluster, &owner, &[b'p', 0xff]).unwrap();
    assert_eq!(submit(&mut cluster, &owner, b"p").unwrap(), REFUSED);
    cluster.crash(follower);
    assert_eq!(submit(&mut cluster, &owner, b"p").unwrap(), UNCONFIRMED);
    assert_eq!(submit(&mut cluster, &owner, b"b").unwrap(), [1]);
}

#[test]
fn no_voter_leaves_while_another_is_leaving() {
    let (mut cluster, _owner) = started();
    cluster.wait(Duration::from_secs(3));
    let mut begin_leaving = |voter: u64| {
        let set = cluster.set(voter);
        cluster.run(voter, async move { set.begin_leaving().await })
    };
    assert!(begin_leaving(1));
    assert!(!begin_leaving(2));
}

#[test]
fn a_voter_can_be_spared_only_while_the_others_are_a_quorum() {
    let (mut cluster, (leader, _tenure)) = started();
    cluster.wait(Duration::from_secs(3));
    let can_be_spared = |cluster: &mut Cluster| {
        let set = cluster.set(leader);
        cluster.run(leader, async move { set.can_be_spared().await })
    };
    assert!(can_be_spared(&mut cluster));
    cluster.crash(leader % 3 + 1);
    assert!(!can_be_spared(&mut cluster));
}

#[test]
fn a_leader_that_alone_has_the_damage_leaves_the_record_to_the_others() {
    let (mut cluster, owner) = started();
    let leader = owner.0;
    submit(&mut cluster, &owner, &[b'a', 1 << leader]).unwrap();
    assert!(submit(&mut cluster, &owner, b"a").is_err());
    assert_eq!(stopped_voters(&mut cluster), [leader]);
    let others: Vec<u64> = VOTERS.into_iter().filter(|voter| *voter != leader).collect();
    let successor = cluster.tenure_among(&others);
    assert_eq!(submit(&mut cluster, &successor, b"a").unwrap(), [1]);
}

#[test]
fn a_damaged_majority_is_replaced_one_voter_at_a_time() {
    let (mut cluster, owner) = started();
    let leader = owner.0;
    submit(&mut cluster, &owner, &[b'a', 0b1110 & !(1_u8 << leader)]).unwrap();
    assert_eq!(submit(&mut cluster, &owner, b"a").unwrap(), [1]);
    let stopped = stopped_voters(&mut cluster);
    assert_eq!(stopped.len(), 1);
    assert_eq!(submit(&mut cluster, &owner, b"a").unwrap(), [2]);

    let second = VOTERS.into_iter().find(|voter| ![leader, stopped[0]].contains(voter)).unwrap();
    cluster.start(4, true).unwrap();
    let tenure = owner.1.clone();
    cluster.run(leader, async move { tenure.set_voters(&[leader, second, 4]).await }).unwrap();
    assert!(stopped_voters(&mut cluster).contains(&second));
    assert_eq!(submit(&mut cluster, &owner, b"a").unwrap(), [3]);
}

#[test]
fn a_probe_hands_the_shard_to_the_only_intact_voter() {
    let (mut cluster, owner) = started();
    // Without a preference, the successor would have the lower id.
    let intact = if owner.0 == 3 { 2 } else { 3 };
    submit(&mut cluster, &owner, &[b'p', !(1_u8 << intact)]).unwrap();
    assert!(submit(&mut cluster, &owner, b"p").is_err());
    let successor = cluster.tenure_among(&[intact]);
    assert_eq!(submit(&mut cluster, &successor, b"p").unwrap(), [1]);
    assert_eq!(stopped_voters(&mut cluster).len(), 1);
    assert_eq!(submit(&mut cluster, &successor, b"p").unwrap(), [2]);
}
