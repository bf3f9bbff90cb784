//! Cleans up after the previous run: its intents and its uncommitted stripes. Its orphan inodes are deleted
//! at the end of the grace period.

use super::{Recorded, Work};
use crate::Frontend;
use crate::View;
use crate::parts::{ListFrom, ListedStripe};
use namespace::queries::{inode, pending};
use std::time::Duration;
use tokio::time::Instant;
use types::FsError;

/// Stripes per step.
const PAGE: usize = 4096;
/// How long to keep the first view while a drive does not respond, since a view pins the records it sees.
const VIEW_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to retry the scan for leftovers while a drive does not respond, and the shortest pause between tries.
/// After that, the usage audit finds them when it compares the drives with the metadata store.
const TIMEOUT: Duration = Duration::from_secs(600);
const AGAIN: Duration = Duration::from_secs(1);

pub(super) async fn take_over(frontend: &Frontend) -> Result<(), FsError> {
    let born = frontend.stale_view();
    born.ask_own().await.map_err(|error| {
        tracing::error!(%error, "shard cannot be read");
        FsError::Delay
    })?;
    for fs in frontend.query_stale(inode::filesystems).await? {
        for file in frontend.peers().read_owned(&born, |map| pending::intents(map, fs.id)).await? {
            frontend.maintenance().enqueue(Work::Drain(file));
        }
    }
    // Otherwise the usage audit finds them later.
    if frontend.stripes.may_free() {
        env::spawn(uncommitted(frontend.clone(), born));
    }
    Ok(())
}

/// Frees this owner's stripes that are on the drives but were never committed. `born` is a view from before it
/// granted any ID: a stripe that was granted by then and has no record now can no longer be committed, since only a
/// slot's owner commits its stripes, and the log refuses a predecessor.
async fn uncommitted(frontend: Frontend, born: View) {
    let weak = std::sync::Arc::downgrade(&frontend.0);
    drop(frontend);
    let (mut from, mut born, begun) = (None, Some(born), Instant::now());
    loop {
        let Some(core) = weak.upgrade() else { return };
        // Drop the frontend before the pause, as destaging does.
        let freed = free_uncommitted(&Frontend(core), born.as_ref(), from).await;
        match freed {
            Ok(Some(next)) => from = Some(next),
            Ok(None) => break,
            Err(error) if begun.elapsed() < TIMEOUT => {
                tracing::debug!(%error, "scan for uncommitted stripes failed; will retry");
                born.take_if(|_| begun.elapsed() >= VIEW_TIMEOUT);
                tokio::time::sleep(AGAIN.max(begun.elapsed() / 16)).await;
            }
            Err(error) => {
                tracing::warn!(%error, "stripes that were never committed stay until all drives answer");
                return;
            }
        }
        tokio::task::yield_now().await;
    }
    let (Some(core), Some(born)) = (weak.upgrade(), born) else { return };
    let this = Frontend(core);
    let buried = this.peers().read_owned(&born, pending::buried).await;
    drop(born);
    let unburied = async { this.maintenance().delete_tombstones(buried?).await }.await;
    if let Err(error) = unburied {
        tracing::warn!(%error, "cannot delete stripe tombstones; they stay until the next start");
    }
}

/// Processes one page of the drives' listing. Returns the position to resume from. Without `born`, the
/// leftovers are only suspects.
async fn free_uncommitted(
    frontend: &Frontend,
    born: Option<&View>,
    from: Option<ListFrom>,
) -> Result<Option<ListFrom>, String> {
    // A transaction that the predecessor has prepared here may still commit.
    if from.is_none() && !frontend.owners().is_alone() && !frontend.shards.settled_own().await {
        return Err("transactions are pending".to_owned());
    }
    let mut page = frontend.stripes.list(from, PAGE).await.map_err(|error| error.to_string())?;
    page.stripes.retain(|listed| frontend.peers().owns_stripe(listed.place.stripe));
    let mut unknown = Vec::new();
    {
        // Taken after the listing, so that it includes the listed stripes that are committed.
        let view = frontend.stale_view();
        for ListedStripe { place, .. } in &page.stripes {
            let recorded = frontend.maintenance().recorded(&view, *place).await;
            match (recorded.map_err(|error| error.to_string())?, born) {
                (Recorded::Here, _) => {}
                (Recorded::MayMoveHere, _) | (_, None) => frontend.maintenance().suspect(&[*place]),
                (recorded, Some(born)) => {
                    let proof = frontend.maintenance().prove_leftover(born, *place, recorded).await;
                    unknown.extend(proof.map_err(|error| error.to_string())?);
                }
            }
        }
    }
    if let Some(born) = born {
        born.forget();
    }
    if !unknown.is_empty() {
        tracing::info!(stripes = unknown.len(), "freeing stripes that were never committed");
        let freed: Result<(), _> = frontend.maintenance().free_chunks(&unknown).await.into_iter().collect();
        freed.map_err(|error| error.to_string())?;
    }
    Ok(page.next)
}
