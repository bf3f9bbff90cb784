//! Checks that a restarted node still has all its chunks, and rewrites those that it lacks.
//!
//! A node that was restored from a backup or a snapshot looks like one that was only switched off. Until its
//! current run has passed this check, its drives do not count towards the redundancy.

use crate::stripes::{StripeWalk, cells_of, repair};
use crate::{Failure, LostStripes, losses};
use cluster::CellState;
use control::topology::node_of_drive;
use data::ChunkPeer;
use drive::service::LIST_MAX;
use drive::{ChunkKey, DriveReply, DriveRequest};
use frontend::Frontend;
use node::cluster_node::Ownership;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::{ChunkId, DriveId};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks each new run of each node, until the task is aborted.
#[env::boxed]
pub async fn run(ownership: Arc<Ownership>, files: Arc<Frontend>) {
    let mut pause = RETRY_PAUSE.0;
    loop {
        sleep(POLL_INTERVAL).await;
        let mut has_failed = false;
        for (node, run) in ownership.unchecked_runs(&ownership.node().reports()) {
            let checked = async {
                check(&ownership, &files, node).await?;
                Ok::<_, Failure>(ownership.record_checked_run(node, run).await?)
            };
            if let Err(error) = checked.await {
                tracing::warn!(node, %error, "this node's chunks are not known to be complete; will retry");
                has_failed = true;
            }
        }
        if has_failed {
            sleep(pause).await;
        }
        pause = if has_failed { (pause * 2).min(RETRY_PAUSE.1) } else { RETRY_PAUSE.0 };
    }
}

async fn check(ownership: &Ownership, files: &Frontend, node: u32) -> Result<(), Failure> {
    // Stripes that were written to the node's earlier run must be committed to be found.
    files.write_back().stripes_landed().await?;
    let observed = ownership.observe(&ownership.node().reports());
    if !observed.up.contains(&node) {
        return Err("it is down".into());
    }
    // A drive that is out of service counts as damage, and returns only with another run.
    let mut unlisted = Unlisted::new();
    for (drive, peer) in ownership.peers() {
        if node_of_drive(drive) == node && observed.serving.contains(&drive) {
            unlisted.push((drive, peer, ChunkKey::FIRST));
        }
    }
    let mut outcome: Result<(), Failure> = Ok(());
    while !unlisted.is_empty() {
        let present = list(&mut unlisted, env::share::index_bytes() / size_of::<ChunkKey>()).await?;
        // A chunk that cannot be rebuilt now must not keep those of later passes from it.
        let compared = compare(ownership, files, node, present).await;
        outcome = outcome.and(compared);
    }
    outcome
}

/// One pass over all stripes.
async fn compare(
    ownership: &Ownership,
    files: &Frontend,
    node: u32,
    present: BTreeMap<DriveId, Listed>,
) -> Result<(), Failure> {
    let store = ownership.store();
    let (map, mut rewritten, mut lacking) = (store.map(), 0, 0);
    let mut lost = LostStripes::new();
    let mut walk = StripeWalk::new(files).await?;
    while let Some((fs, stripes)) = walk.next().await? {
        for stripe in stripes {
            let is_missing = |&(cell, index): &(usize, u8)| {
                let key = ChunkKey { group: stripe.group, chunk: ChunkId { stripe: stripe.stripe, index } };
                let cell = map.row(stripe.group, stripe.stripe).and_then(|group| group.cells.get(cell));
                let keys = cell
                    .filter(|cell| cell.state == CellState::Serving)
                    .and_then(|cell| present.get(&cell.drive));
                keys.is_some_and(|listed| listed.lacks(key))
            };
            // A stripe that is newer than the listing gets here too, and is found to be whole.
            if let Some((_, index)) = cells_of(&stripe).zip(0u8..).find(is_missing) {
                let repaired = repair(store, files, fs, stripe).await;
                rewritten += repaired.written;
                if repaired.is_lost && lost.len() < losses::LOST_MAX {
                    lost.insert(stripe.stripe);
                } else if !(repaired.is_lost && losses::may_overflow(files)) {
                    lacking += u64::from(repaired.away.contains(&index));
                }
            }
        }
    }
    if rewritten > 0 {
        tracing::warn!(
            node,
            rewritten,
            "rewrote chunks that the node had lost; was it restored from an older copy?"
        );
    }
    if !losses::record(ownership, files, &lost).await? {
        return Err(losses::beyond_repair(lost.len()).into());
    }
    if lacking > 0 { Err(format!("{lacking} of them cannot be rebuilt now").into()) } else { Ok(()) }
}

/// Drives, each with the key at which its listing goes on.
type Unlisted = Vec<(DriveId, Arc<dyn ChunkPeer>, ChunkKey)>;

/// The keys that a drive has in a range, in order.
struct Listed {
    from: ChunkKey,
    /// `None` if the range has no end.
    end: Option<ChunkKey>,
    keys: Vec<ChunkKey>,
}

impl Listed {
    fn lacks(&self, key: ChunkKey) -> bool {
        self.from <= key && self.end.is_none_or(|end| key < end) && self.keys.binary_search(&key).is_err()
    }
}

/// Lists the next `budget` keys.
async fn list(unlisted: &mut Unlisted, mut budget: usize) -> Result<BTreeMap<DriveId, Listed>, Failure> {
    let mut present = BTreeMap::new();
    while budget > 0
        && let Some((drive, peer, from)) = unlisted.pop()
    {
        let (mut keys, mut end) = (Vec::new(), Some(from));
        while budget > 0
            && let Some(at) = end
        {
            let request = DriveRequest::List { from: at, limit: LIST_MAX.min(budget) as u32 };
            let DriveReply::Chunks(listed) = timeout(LIST_TIMEOUT, peer.call(request)).await?? else {
                return Err("unexpected reply to a listing".into());
            };
            keys.extend(listed.iter().map(|chunk| chunk.key));
            end = listed.last().and_then(|last| last.key.next());
            budget = budget.saturating_sub(listed.len());
        }
        unlisted.extend(end.map(|end| (drive, peer, end)));
        present.insert(drive, Listed { from, end, keys });
    }
    Ok(present)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use drive::{ChunkInfo, Shape};

    fn key(stripe: u64) -> ChunkKey {
        ChunkKey { chunk: ChunkId { stripe: types::StripeId(stripe), index: 0 }, ..ChunkKey::FIRST }
    }

    struct OddStripes;

    impl ChunkPeer for OddStripes {
        fn call(&self, request: DriveRequest) -> data::PeerFuture {
            let DriveRequest::List { from, limit } = request else { panic!("not a listing") };
            let shape = Shape { data: 1, parity: 0, cells: 1, stripe_length: 1 };
            let keys = (1..20).step_by(2).map(key).filter(|key| *key >= from).take(limit as usize);
            let reply = DriveReply::Chunks(keys.map(|key| ChunkInfo { key, shape, blocks: 1 }).collect());
            Box::pin(std::future::ready(Ok(reply)))
        }
    }

    #[tokio::test]
    async fn each_absent_chunk_is_found_in_one_pass() {
        for budget in [1, 3, 10, 99] {
            let peer: Arc<dyn ChunkPeer> = Arc::new(OddStripes);
            let mut unlisted: Unlisted =
                (0..2).map(|id| (DriveId(id), peer.clone(), ChunkKey::FIRST)).collect();
            let mut passes: Vec<Listed> = Vec::new();
            while !unlisted.is_empty() {
                let present = list(&mut unlisted, budget).await.unwrap();
                assert!(present.values().map(|listed| listed.keys.len()).sum::<usize>() <= budget);
                passes.extend(present.into_values());
            }
            for stripe in 0..=20 {
                let found = passes.iter().filter(|listed| listed.lacks(key(stripe))).count();
                assert_eq!(found, if stripe % 2 == 1 { 0 } else { 2 }, "stripe {stripe}, budget {budget}");
            }
        }
    }
}
