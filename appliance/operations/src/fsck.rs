//! `plexus fsck`: runs the independent checker on the drives and the metadata while they are in use.

mod owners;
mod repairs;

pub use owners::answer_checks;
pub(crate) use repairs::{Scope, free_orphans, parse_ids, rebuild_shared_records};

use admin::{ControlError, ErrorKind, FsckReport};
use bytes::Bytes;
use data::ChunkPeer;
use drive::service::LIST_MAX;
use drive::{ChunkInfo, ChunkKey, DriveError, DriveReply, DriveRequest};
use frontend::Frontend;
use fsck::{Chunks, Report};
use map::{MapError, OrderedMap, Visit};
use node::cluster_node::Ownership;
use node::drives::DriveManager;
use node::shards::{ShardHandle, Shards};
use placement::{ClusterMap, SlotTable};
use repair::LostStripes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use telemetry::alerts;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use types::{DriveId, ShardId};

/// How often doubtful chunks are checked again, and at what interval. Together they exceed the time from a
/// stripe's first chunk to its commit.
const RECHECKS: usize = 30;
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long `status` checks whether lost stripes still exist.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The shards and drives of a single node, or of a cluster.
pub(crate) trait Subject: Send + Sync {
    fn shards(&self) -> &Shards;
    fn slots(&self) -> SlotTable;
    fn map(&self) -> ClusterMap;
    fn peers(&self) -> BTreeMap<DriveId, Arc<dyn ChunkPeer>>;
    fn lost_stripes(&self) -> LostStripes;

    /// This node's part, if the cluster has several owners.
    fn shared(&self) -> Option<&Ownership> {
        None
    }
}

impl Subject for DriveManager {
    fn shards(&self) -> &Shards {
        DriveManager::shards(self)
    }

    fn slots(&self) -> SlotTable {
        self.current().layout.slots.clone()
    }

    fn map(&self) -> ClusterMap {
        self.store().map()
    }

    fn peers(&self) -> BTreeMap<DriveId, Arc<dyn ChunkPeer>> {
        self.current().peers()
    }

    fn lost_stripes(&self) -> LostStripes {
        DriveManager::lost_stripes(self)
    }
}

impl Subject for Ownership {
    fn shards(&self) -> &Shards {
        Ownership::shards(self)
    }

    fn slots(&self) -> SlotTable {
        Ownership::slots(self).clone()
    }

    fn map(&self) -> ClusterMap {
        self.store().map()
    }

    fn peers(&self) -> BTreeMap<DriveId, Arc<dyn ChunkPeer>> {
        Ownership::peers(self)
    }

    fn lost_stripes(&self) -> LostStripes {
        Ownership::lost_stripes(self)
    }

    fn shared(&self) -> Option<&Ownership> {
        (!self.owners().is_alone()).then_some(self)
    }
}

/// Runs one check at a time, and remembers the result of the last.
pub(crate) struct Checker {
    parts: Arc<dyn Subject>,
    one: Mutex<()>,
    /// Records that the check under way has read.
    read: Arc<AtomicU64>,
    /// The unrecorded stripes that the last check found lost, and whether it could list all drives.
    lost: parking_lot::Mutex<(LostStripes, bool)>,
}

impl Checker {
    /// A checker of these shards and drives.
    pub(crate) fn new(parts: Arc<dyn Subject>) -> Checker {
        Checker { parts, one: Mutex::new(()), read: Arc::default(), lost: parking_lot::Mutex::default() }
    }

    /// The stripes that are recorded as lost, or that the last check found lost. A check that missed drives counts
    /// only while `is_degraded`, since the drives may have brought the chunks back.
    pub(crate) async fn lost(&self, files: &Frontend, is_degraded: bool) -> LostStripes {
        let (mut lost, (found, saw_all_drives)) = (self.parts.lost_stripes(), self.last_found());
        // A stripe whose owner is absent stays lost.
        let deadline = tokio::time::Instant::now() + LOOKUP_TIMEOUT;
        for stripe in found {
            // The record keeps itself up to date, so it takes a stripe over.
            if (saw_all_drives || is_degraded)
                && !lost.contains(&stripe)
                && !matches!(tokio::time::timeout_at(deadline, files.live_stripe(stripe)).await, Ok(Ok(None)))
            {
                lost.insert(stripe);
            } else {
                self.lost.lock().0.remove(&stripe);
            }
        }
        lost
    }

    fn last_found(&self) -> (LostStripes, bool) {
        self.lost.lock().clone()
    }

    fn remember(&self, damage: &[fsck::Damage], unrecorded: LostStripes, saw_all_drives: bool) {
        let count = |kind| damage.iter().filter(|damage| damage.kind == kind).count();
        *self.lost.lock() = (unrecorded, saw_all_drives);
        let (all, lost, degraded) = (damage.len(), count(fsck::Kind::Lost), count(fsck::Kind::Degraded));
        // The health covers these two kinds.
        match all - lost - degraded {
            0 => alerts::clear("damage_found", "fsck"),
            other => {
                let message = format!(
                    "the last `plexus fsck` found {all} damaged (lost stripes: {lost}, degraded stripes: {degraded}, \
                     other inconsistencies: {other}); run `plexus fsck --repair`"
                );
                alerts::raise("damage_found", "fsck", alerts::Severity::Critical, message);
            }
        }
    }

    /// The current cluster map.
    pub(crate) fn map(&self) -> ClusterMap {
        self.parts.map()
    }

    /// Records that the check under way has read, if there is one.
    pub(crate) fn reading(&self) -> Option<u64> {
        // A running check holds the other references.
        (Arc::strong_count(&self.read) > 1).then(|| self.read.load(Ordering::Relaxed))
    }

    /// Checks everything; only what is still wrong when checked again is damage. With `expects_copies`, data
    /// are being moved, and chunks that no stripe names are not reported.
    pub(crate) async fn run(&self, expects_copies: bool) -> Result<FsckReport, ControlError> {
        let _one = self.one.lock().await;
        self.read.store(0, Ordering::Relaxed);
        let (parts, read) = (self.parts.clone(), self.read.clone());
        let (mut checked, shards, saw_all_drives) = blocking(move || {
            let (mut chunks, saw_all_drives) = listing(&*parts);
            if expects_copies {
                chunks.expect_copies();
            }
            let shards = snapshot(&*parts, &read)?;
            let mut checked = fsck::check(&shards, chunks)?;
            checked.look_at_shards(&shards)?;
            Ok((checked, shards, saw_all_drives))
        })
        .await?;
        for _ in 0..RECHECKS {
            if !checked.has_doubts() {
                break;
            }
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let (parts, read) = (self.parts.clone(), self.read.clone());
            checked = blocking(move || {
                let present = |drive: DriveId, key: ChunkKey| has(&*parts, drive, key);
                checked.reconsider(present, || snapshot(&*parts, &read))?;
                Ok(checked)
            })
            .await?;
        }
        let lost = self.parts.lost_stripes();
        let recorded = lost.clone();
        let Report { inodes, entries, chunks, removing, receiving, given_up, damage, lost } =
            blocking(move || {
                checked.add_lost(&shards, &lost)?;
                checked.finish(&shards)
            })
            .await?;
        self.remember(&damage, &lost - &recorded, saw_all_drives);
        let damage = damage
            .into_iter()
            .map(|d| admin::Damage { kind: d.kind.word().to_owned(), what: d.what })
            .collect();
        Ok(FsckReport { inodes, entries, chunks, removing, receiving, given_up, damage })
    }
}

/// A node that is no longer the owner cannot learn of a later, clean check.
impl Drop for Checker {
    fn drop(&mut self) {
        alerts::clear("damage_found", "fsck");
    }
}

/// A shard's metadata store, and the count of records read from it.
struct Stored(Store, Arc<AtomicU64>);

type Store = Box<dyn OrderedMap + Send + Sync>;

impl Stored {
    fn counted<'a>(&'a self, visit: &'a mut Visit<'_>) -> impl FnMut(&[u8], &[u8]) -> bool + 'a {
        |key, value| {
            self.1.fetch_add(1, Ordering::Relaxed);
            visit(key, value)
        }
    }
}

impl OrderedMap for Stored {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.0.scan(from, to, &mut self.counted(visit))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.0.scan_back(from, to, &mut self.counted(visit))
    }
}

/// All shards at one moment. Blocks until transactions under way have ended.
fn snapshot(parts: &dyn Subject, read: &Arc<AtomicU64>) -> Result<fsck::Shards<Stored>, MapError> {
    let away = |error: metadata::MetadataError| MapError::Away(error.to_string());
    if let Some(ownership) = parts.shared() {
        let views = Handle::current().block_on(owners::views(ownership)).map_err(away)?;
        let stored = views.into_iter().map(|(id, view)| (id, Stored(view, read.clone())));
        return fsck::Shards::new(parts.slots(), stored.collect());
    }
    let view = |(id, shard): (ShardId, &ShardHandle)| {
        Ok((id, Stored(Box::new(shard.local_view()?.into_stored()), read.clone())))
    };
    let still = parts.shards().still(|| parts.shards().members().map(view).collect());
    let stored = Handle::current().block_on(still).map_err(away)?;
    fsck::Shards::new(parts.slots(), stored)
}

fn has(parts: &dyn Subject, drive: DriveId, key: ChunkKey) -> bool {
    let listed = parts.peers().get(&drive).and_then(|peer| page(&**peer, key, 1).ok());
    listed.is_some_and(|listed| listed.first().is_some_and(|first| first.key == key))
}

/// The chunks of all drives; one that cannot be listed counts as away. Also returns whether none is away.
fn listing(parts: &dyn Subject) -> (Chunks, bool) {
    let mut away: Vec<DriveId> =
        parts.map().groups.iter().flat_map(|it| &it.cells).map(|it| it.drive).collect();
    let mut chunks = Chunks::new(parts.map());
    let map = parts.map();
    let is_in_service = |id: DriveId| map.drive(id).is_some_and(|drive| drive.state.is_in_service());
    for (drive, peer) in parts.peers().into_iter().filter(|(id, _)| is_in_service(*id)) {
        match list(drive, &*peer, &mut chunks) {
            Ok(()) => {
                away.retain(|other| *other != drive);
                chunks.listed(drive);
            }
            Err(error) => tracing::warn!(drive = drive.0, %error, "chunks not listed"),
        }
    }
    (chunks, away.is_empty())
}

fn list(id: DriveId, drive: &dyn ChunkPeer, chunks: &mut Chunks) -> Result<(), DriveError> {
    let mut from = Some(ChunkKey::FIRST);
    while let Some(at) = from {
        let listed = page(drive, at, LIST_MAX as u32)?;
        chunks.add(id, &listed);
        from = listed.last().and_then(|last| last.key.next());
    }
    Ok(())
}

/// Lists chunks from `from` on. Blocks until the drive answers.
fn page(drive: &dyn ChunkPeer, from: ChunkKey, limit: u32) -> Result<Vec<ChunkInfo>, DriveError> {
    match Handle::current().block_on(drive.call(DriveRequest::List { from, limit }))? {
        DriveReply::Chunks(listed) => Ok(listed),
        _ => Err(DriveError::Failed("unexpected reply to a listing".to_owned())),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MapError> + Send + 'static,
) -> Result<T, ControlError> {
    let failed = |why: String| ControlError::new(ErrorKind::Failed, format!("fsck: {why}"));
    let done = tokio::task::spawn_blocking(work).await.map_err(|error| failed(error.to_string()))?;
    done.map_err(|error| failed(error.to_string()))
}
