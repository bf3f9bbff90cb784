//! The anchor's leader shares its tenure: it hands shards to other voters, the members, and grants them sub-leases.
//!
//! A sub-lease ends before the lease that it was cut from. Until all have expired or were returned, the leader
//! neither releases its voters from their promises nor begins another tenure. So at most one tenure is served.
//! Nothing of this is stored: a leader that restarts must win a new term, which waits for its inherited promise.

use super::tenure::Grant;
use super::{Tenure, Voter, membership};
use crate::MetadataError;
use crate::fence::tenure_ended;
use crate::raft::wire::{Renewal, Reply, Request, TenureId};
use crate::sim::ReplicationBug;
use bytes::Bytes;
use env::SpawnOn;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::ShardId;

/// How often a member renews its sub-lease, and the leader checks on it.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// The limits for a member. They are counted in ticks during which the leader ran and had its lease, so that
/// a leader that was starved blames no member.
const SILENT_TICKS: u32 = 16;
const STARTING_TICKS: u32 = 80;
const CATCHING_UP_TICKS: u32 = 20;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RECALL_ATTEMPTS: u32 = 3;

/// The latest tenure that this voter has shared.
#[derive(Default)]
pub(super) struct Sharing {
    id: TenureId,
    grant: Option<Grant>,
    members: BTreeMap<u64, MemberState>,
}

#[derive(Clone, Default)]
struct MemberState {
    /// The latest end of its sub-lease, on this voter's clock.
    until: Duration,
    /// Its last renewal.
    renewal: Option<Renewal>,
    renewals: u64,
}

/// Marks the tenure as shared, and starts a task for each member.
pub(super) fn share(
    tenure: &Tenure,
    parts: &BTreeMap<u64, Vec<ShardId>>,
    note: &Bytes,
) -> Result<(), MetadataError> {
    let (voter, grant) = (&tenure.voter, &tenure.grant);
    let _no_change = voter.changing.try_lock().map_err(|_| MetadataError::Busy)?;
    let voters = voter.anchor().members().voters();
    if !membership::is_settled_on(voter, &voters) {
        return Err(MetadataError::Busy);
    }
    let mut kept: BTreeSet<usize> = (0..voter.groups.len()).collect();
    for (member, shards) in parts {
        let mut give = |shard: &ShardId| voter.position(*shard).is_some_and(|at| at > 0 && kept.remove(&at));
        if *member == voter.id
            || !voters.contains(member)
            || shards.is_empty()
            || !shards.iter().all(&mut give)
        {
            return Err(MetadataError::Config(format!("voter {member} cannot have the shards {shards:?}")));
        }
    }
    let mut sharing = voter.sharing.lock();
    // The record of a later tenure's sub-leases must not be replaced.
    if grant.has_ended() {
        return Err(tenure_ended());
    }
    grant.restrict_to(kept)?;
    let id = TenureId { term: tenure.term(0), number: sharing.id.number + 1 };
    let members = parts.keys().map(|member| (*member, MemberState::default())).collect();
    *sharing = Sharing { id, grant: Some(grant.clone()), members };
    voter.changed.notify_one();
    for (member, shards) in parts {
        voter.runtime.spawn_boxed(supervise(tenure.clone(), id, *member, shards.clone(), note.clone()));
    }
    Ok(())
}

/// Watches over one member until the tenure ends, and then recalls its sub-lease.
async fn supervise(tenure: Tenure, id: TenureId, member: u64, shards: Vec<ShardId>, note: Bytes) {
    let voter = &tenure.voter;
    tokio::select! {
        biased;
        () = tenure.ended() => {}
        why = until_failed(&tenure, id, member, shards, note) => tenure.end_blaming(member, why),
    }
    voter.changed.notify_one();
    for _ in 0..RECALL_ATTEMPTS {
        if let Ok(Reply::Done) = voter.peers.call(member, Request::End { id, blamed: None }).await {
            let mut sharing = voter.sharing.lock();
            if sharing.id == id {
                sharing.members.remove(&member);
            }
            return voter.changed.notify_one();
        }
        sleep(TICK).await;
    }
}

async fn until_failed(
    tenure: &Tenure,
    id: TenureId,
    member: u64,
    shards: Vec<ShardId>,
    note: Bytes,
) -> &'static str {
    let voter = &tenure.voter;
    // With a shorter log it would depose this voter, and then lose the election.
    let given = || voter.replicas().filter(|replica| shards.contains(&replica.shard));
    let caught_up = async {
        while !given().all(|replica| replica.lag(member) == Some(0)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(TICK * CATCHING_UP_TICKS, caught_up).await.is_err() {
        return "a member does not catch up";
    }
    let (mut renewals, mut silent, mut starting) = (0, 0, 0);
    loop {
        if renewals == 0 {
            let offer = Request::Offer { id, shards: shards.clone(), note: note.clone() };
            // Its renewal shows that it has accepted.
            let _ = timeout(TICK, voter.peers.call(member, offer)).await;
        }
        sleep(TICK).await;
        if !tenure.has_lease() {
            continue;
        }
        let state = voter.sharing.lock().members.get(&member).cloned().unwrap_or_default();
        silent = if state.renewals == renewals { silent + 1 } else { 0 };
        starting += u32::from(state.renewal.is_none_or(|renewal| renewal.caught_up.is_none()));
        renewals = state.renewals;
        if silent > SILENT_TICKS {
            return "a member is silent";
        } else if starting > STARTING_TICKS {
            return "a member cannot take over its shards";
        }
    }
}

/// Grants a sub-lease for what is left of the lease.
pub(super) fn on_renew(voter: &Voter, member: u64, renewal: Renewal) -> Reply {
    // Held from the check of the tenure to the record, so that the task that ends it finds the sub-lease.
    let mut sharing = voter.sharing.lock();
    let grant = sharing.grant.clone().filter(|grant| sharing.id == renewal.id && !grant.has_ended());
    let (Some(grant), Some(state)) = (grant, sharing.members.get_mut(&member)) else {
        return Reply::Conflict;
    };
    if state.renewal.as_ref().is_some_and(|last| last.acceptance != renewal.acceptance) {
        grant.end_blaming(Some(member), "a member has restarted");
        return Reply::Conflict;
    }
    let until = grant.lease().until();
    (state.until, state.renewals) = (state.until.max(until), state.renewals + 1);
    state.renewal = Some(renewal);
    // The member's clock may be slower by a factor of 1.25.
    let duration = until.saturating_sub(voter.now()) * 4 / 5;
    Reply::Sublease { duration, returns: voter.returns.load(Ordering::Relaxed) }
}

/// A member reports that the tenure has ended there.
pub(super) fn on_end(voter: &Voter, id: TenureId, blamed: Option<u64>) {
    let sharing = voter.sharing.lock();
    if let Some(grant) = sharing.grant.as_ref().filter(|_| sharing.id == id) {
        grant.end_blaming(blamed, "a member has ended it");
    }
}

/// Whether a member may still serve. The tenure must have ended, or it can get a new sub-lease.
pub(super) fn has_subleases(voter: &Voter) -> bool {
    let (sharing, now) = (voter.sharing.lock(), voter.now());
    sharing.members.values().any(|member| now < member.until)
        && voter.peers.bug != Some(ReplicationBug::Sublease)
}

pub(super) async fn outlive_subleases(voter: &Voter) {
    while has_subleases(voter) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Removes the peers that lag in a member's shards.
pub(super) fn retain_caught_up(voter: &Voter, nodes: &mut BTreeSet<u64>) {
    let sharing = voter.sharing.lock();
    for caught_up in sharing.members.values().filter_map(|member| member.renewal.as_ref()?.caught_up.as_ref())
    {
        nodes.retain(|id| *id == voter.id || caught_up.contains(id));
    }
}
