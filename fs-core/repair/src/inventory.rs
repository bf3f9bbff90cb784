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
use types::ChunkId;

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
    let (store, observed) = (ownership.store(), ownership.observe(&ownership.node().reports()));
    if !observed.up.contains(&node) {
        return Err("it is down".into());
    }
    let mut present = BTreeMap::new();
    for (drive, peer) in ownership.peers() {
        // A drive that is out of service counts as damage, and returns only with another run.
        if node_of_drive(drive) == node && observed.serving.contains(&drive) {
            present.insert(drive, list(&*peer).await?);
        }
    }
    let (map, mut rewritten, mut lacking) = (store.map(), 0, 0);
    let mut lost = LostStripes::new();
    let mut walk = StripeWalk::new(files).await?;
    while !present.is_empty()
        && let Some((fs, stripes)) = walk.next().await?
    {
        for stripe in stripes {
            let is_missing = |&(cell, index): &(usize, u8)| {
                let key = ChunkKey { group: stripe.group, chunk: ChunkId { stripe: stripe.stripe, index } };
                let cell = map.row(stripe.group, stripe.stripe).and_then(|group| group.cells.get(cell));
                let keys = cell
                    .filter(|cell| cell.state == CellState::Serving)
                    .and_then(|cell| present.get(&cell.drive));
                keys.is_some_and(|keys: &Vec<ChunkKey>| keys.binary_search(&key).is_err())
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

/// The keys of all chunks of a drive, in order.
async fn list(drive: &dyn ChunkPeer) -> Result<Vec<ChunkKey>, Failure> {
    let (mut keys, mut from) = (Vec::new(), Some(ChunkKey::FIRST));
    while let Some(at) = from {
        let request = DriveRequest::List { from: at, limit: LIST_MAX as u32 };
        let DriveReply::Chunks(listed) = timeout(LIST_TIMEOUT, drive.call(request)).await?? else {
            return Err("unexpected reply to a listing".into());
        };
        keys.extend(listed.iter().map(|chunk| chunk.key));
        from = listed.last().and_then(|last| last.key.next());
    }
    Ok(keys)
}
