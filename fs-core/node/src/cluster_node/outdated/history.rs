//! Makes a fork of the only voter show in the documents, however far either side has gone since.
//!
//! The first change of each tenure adds a random id to a history. So a copy has an id at the revision at which its
//! original has made its next change. An original that only changes files makes such a change too: [`publish_progress`].
//!
//! Format: docs/formats/cluster.md.

use crate::cluster_node::documents::ControlStore;
use crate::cluster_node::{ClusterNode, groups};
use bytes::Bytes;
use control::documents::DocumentError;
use control::recovery::REVISION_GAP;
use control::snapshot::{self, CONTROL_SHARD, Snapshot};
use std::time::Duration;

pub(super) const DOCUMENT: &str = "tenures";
pub(super) const PROGRESS_DOCUMENT: &str = "log-progress";
/// A full history takes at most 80 KiB.
pub(super) const TENURES_MAX: usize = 4096;
/// Each change of a document makes every node rewrite its file `node`.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// For each tenure, oldest first: the revision that recorded it, and its id.
type History = Vec<(u64, u64)>;

/// `None` if the document cannot be decoded.
fn read(documents: &Snapshot) -> Option<History> {
    let Some(document) = documents.documents.get(DOCUMENT) else { return Some(History::new()) };
    // A writer cannot know which revision its change will get, so the newest id is stored without one.
    let (mut history, newest) = snapshot::decode::<(History, u64)>(&document.content).ok()?;
    history.push((document.version, newest));
    Some(history)
}

/// The content of the document with one more tenure.
pub(super) fn extended(documents: &Snapshot, id: u64) -> Option<Bytes> {
    let history = read(documents)?;
    let kept = &history[history.len().saturating_sub(TENURES_MAX - 1)..];
    Some(snapshot::encode(&(kept, id)))
}

/// Whether the two disagree on the tenures up to the revision of `earlier`. A tenure of a release that records none is
/// absent from both.
pub(super) fn has_forked(later: &Snapshot, earlier: &Snapshot) -> bool {
    let (Some(mut new), Some(mut old)) = (read(later), read(earlier)) else { return false };
    let complete_from = |history: &History| if history.len() < TENURES_MAX { 0 } else { history[0].0 };
    // A recovery can merge the documents of both sides of a fork.
    let recovered_at = earlier.revision - earlier.revision % REVISION_GAP;
    let shared = recovered_at.max(complete_from(&new)).max(complete_from(&old))..=earlier.revision;
    new.retain(|(revision, _)| shared.contains(revision));
    old.retain(|(revision, _)| shared.contains(revision));
    new != old
}

/// Records a tenure of the only voter, and returns whether it did. Call it before the tenure changes another document.
pub(in crate::cluster_node) async fn record_tenure(
    node: &ClusterNode,
    control: &ControlStore,
) -> Result<bool, DocumentError> {
    if node.is_standalone() || !super::is_only_voter(node) {
        return Ok(false);
    }
    let own = node.snapshot.read().clone();
    let version = own.documents.get(DOCUMENT).map_or(0, |document| document.version);
    let Some(content) = extended(&own, node.settings.random.next()) else { return Ok(false) };
    match control.put(DOCUMENT, version, content).await {
        // After a recovery, the shard may have a history that this node only loads with the next change.
        Err(DocumentError::Conflict) => Ok(false),
        done => done.map(|()| true),
    }
}

/// The number of entries that the metadata shards have applied, if this is their only voter and another node is up.
fn progress(node: &ClusterNode) -> Option<u64> {
    let set = node.replicas.borrow().first().cloned().filter(super::is_alone)?;
    let has_witness = node.topology().members().any(|member| member.id != node.id && node.is_up(member.id));
    let shards = set.assignment.shards.iter().zip(set.replicas.progress());
    let applied: u64 = shards.filter(|(shard, _)| **shard != CONTROL_SHARD).map(|(_, now)| now.applied).sum();
    has_witness.then_some(applied)
}

/// Changes a document whenever the only voter's files have changed. Never returns.
pub(in crate::cluster_node) async fn publish_progress(node: &ClusterNode, control: &ControlStore) {
    let mut published = 0_u64;
    loop {
        env::ticks::tick(PROGRESS_INTERVAL).await;
        let Some(applied) = progress(node).filter(|applied| *applied != published) else { continue };
        let version = groups::version_of(node, PROGRESS_DOCUMENT);
        match control.put(PROGRESS_DOCUMENT, version, snapshot::encode(&applied)).await {
            Ok(()) => published = applied,
            Err(error) => tracing::debug!(%error, "cannot publish the only voter's progress; will retry"),
        }
    }
}
