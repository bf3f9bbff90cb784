//! Applies the batches of a delegated tree, and reserves inode numbers for them.

use crate::maintenance::Work;
use crate::propose::unexpected;
use crate::{Frontend, metrics};
use bytes::BytesMut;
use namespace::{Action, BatchStep, Changed, Extent, Failure, NewStripe, NodeSpec, Reply};
use std::collections::HashSet;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use types::limits::INLINE_FILE_BYTES_MAX;
use types::{Feature, FileId, FsError, InodeId, Name, Time};
use vfs::*;

/// The free space below which no tree is delegated: several times what a mount buffers.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// How far before and after the server's clock the time of a change may be.
const AGE_SECONDS_MAX: i64 = 600;
const LEAD_SECONDS_MAX: i64 = 5;
/// How long the report of a loss waits for the path of the tree.
const PATH_TIMEOUT: Duration = Duration::from_secs(1);

impl Frontend {
    /// Whether the cluster version allows trees in existing directories.
    #[must_use]
    pub fn buffers_in_existing(&self) -> bool {
        self.supports(Feature::WriteBehindInExisting)
    }

    /// Whether a change below `root` is unlikely to be refused. Quotas are left
    /// to [`crate::Quotas::refill_credit`].
    pub(crate) async fn may_buffer(&self, root: FileId) -> bool {
        self.snapshots().writable(root.fs).is_ok()
            && self.write_back().has_space_for(FREE_BYTES_MIN)
            && !self.recycle_bins().may_be_on(root.fs).await
    }
}

pub(crate) async fn reserve_inodes(
    fe: &Frontend,
    ctx: &Ctx,
    root: FileId,
    extends: bool,
) -> FsResult<Vec<FileId>> {
    reserve(fe, ctx, root, Action::ReserveInodes { root: root.ino, extends }).await
}

/// Reserves the first inode numbers of a tree in an existing directory. Also returns the entry that leads to it.
///
/// # Errors
/// The caller may not add to the directory, it is split, or its name is not found.
#[env::boxed]
pub async fn reserve_in_existing(
    fe: &Frontend,
    ctx: &Ctx,
    root: FileId,
) -> FsResult<(Vec<FileId>, (FileId, Name))> {
    let action = Action::ReserveInExisting { root: root.ino };
    fe.recycle_bins().refuse_additions(root.fs, &action).await?;
    let entry = fe.audit().entry_of(root).await.ok_or(FsError::Busy)?;
    Ok((reserve(fe, ctx, root, action).await?, entry))
}

async fn reserve(fe: &Frontend, ctx: &Ctx, root: FileId, action: Action) -> FsResult<Vec<FileId>> {
    let extends = matches!(action, Action::ReserveInodes { extends: true, .. });
    match fe.propose(ctx, root.fs, || Ok(action.clone())).await? {
        Reply::Reserved { reservation, .. } if reservation.root == root.ino => {
            let (first, length) = *reservation.ranges.last().ok_or(FsError::Io)?;
            // The cached reply to an earlier request would revive a tree whose inodes have moved elsewhere.
            if !extends && (reservation.ranges.len() > 1 || reservation.next != first) {
                return Err(FsError::Invalid);
            }
            Ok((first.0..first.0 + length).map(|ino| FileId { ino: InodeId(ino), ..root }).collect())
        }
        // The request ID has been used for something else.
        _ => Err(FsError::Invalid),
    }
}

pub(crate) async fn apply_batch(fe: &Frontend, ctx: &Ctx, mut batch: Batch) -> FsResult<()> {
    check(&batch)?;
    let root = batch.root;
    // A batch that is sent again must not write its data again, or fail for lack of space.
    let empty = Action::Batch { root: root.ino, steps: Vec::new() };
    match fe.outcome(&Ctx { again: true, ..ctx.clone() }, root.fs, empty).await {
        Err(FsError::NotDone) => {}
        first => return first.map(drop),
    }
    let now = fe.clock.now();
    let earliest = Time { seconds: now.seconds - AGE_SECONDS_MAX, ..now };
    let latest = Time { seconds: now.seconds + LEAD_SECONDS_MAX, ..now };
    for (time, _) in &mut batch.changes {
        *time = (*time).clamp(earliest, latest);
    }
    let records = fe.audit().begin_batch(ctx, &batch).await;
    let result = apply(fe, ctx, &batch).await;
    fe.audit().end_batch(records, result);
    match result {
        Ok(()) => {
            metrics::BATCHES.fetch_add(1, Ordering::Relaxed);
            metrics::BATCH_CHANGES.fetch_add(batch.changes.len() as u64, Ordering::Relaxed);
        }
        Err(FsError::Delay | FsError::Uncertain) => {}
        Err(error) => report_lost_batch(fe, root, error.to_string()).await,
    }
    result
}

/// Logs and counts the refusal of a batch below `root`, and leaves it for the monitor of alerts.
#[env::boxed]
pub async fn report_lost_batch(fe: &Frontend, root: FileId, cause: String) {
    tracing::warn!(%cause, %root, "refused a batch: changes that its mount has acknowledged are lost");
    metrics::REFUSED_BATCHES.fetch_add(1, Ordering::Relaxed);
    let path = tokio::time::timeout(PATH_TIMEOUT, fe.maintenance().name_of_file(root)).await;
    let path = path.ok().flatten().unwrap_or_else(|| format!("inode {root}"));
    let message = format!("a mount has lost buffered changes below {path:?}: {cause}");
    *metrics::LAST_REFUSED_BATCH.lock() = Some((Instant::now(), message));
}

/// Checks what the command cannot express.
fn check(Batch { root, changes, data }: &Batch) -> FsResult<()> {
    let mut bytes = 0;
    for (time, change) in changes {
        let is_valid = match change {
            TreeChange::Append { length, .. } => {
                bytes += u64::from(*length);
                *length > 0
            }
            TreeChange::SetAttr { set, .. } => !set.is_extended(),
            _ => true,
        };
        if !is_valid || time.nanoseconds >= 1_000_000_000 || change.inodes().any(|file| file.fs != root.fs) {
            return Err(FsError::Invalid);
        }
    }
    if changes.len() > BATCH_CHANGES_MAX || bytes != data.len() as u64 {
        Err(FsError::Invalid)
    } else {
        Ok(())
    }
}

async fn apply(fe: &Frontend, ctx: &Ctx, batch: &Batch) -> FsResult<()> {
    let root = batch.root;
    fe.snapshots().writable(root.fs)?;
    let inline_max = if fe.encodings().is_encrypted(root.fs).await? { 0 } else { INLINE_FILE_BYTES_MAX };
    let Plan { mut steps, shared, places } = Plan::of(batch, inline_max);
    let mut whole = None;
    if !shared.is_empty() {
        let laid = whole
            .insert(fe.write_back().write_whole_file(root, shared.freeze()).await?.ok_or(FsError::NoSpace)?);
        let (mut unclaimed, all) = (laid.stripes.clone(), &laid.extents);
        for (step, range) in places {
            if let BatchStep::Append { offset, stripes, extents, .. } = &mut steps[step].1 {
                *extents = all.iter().filter_map(|extent| part_of(extent, &range, *offset)).collect();
                *stripes = unclaimed.extract_if(.., |stripe| refers_to(extents, stripe)).collect();
            }
        }
    }
    let result = match fe.outcome(ctx, root.fs, Action::Batch { root: root.ino, steps }).await {
        Ok(Ok(Reply::Reserved { drain, .. })) => {
            for file in batch.changes.iter().filter_map(|(_, change)| change.removed()).filter(|_| drain) {
                fe.maintenance().enqueue(Work::Drain(file));
            }
            Ok(())
        }
        Ok(Ok(reply)) => Err(unexpected(&reply)),
        Ok(Err(Failure::Fs(error))) | Err(error) => Err(error),
        Ok(Err(_)) => Err(FsError::Invalid),
    };
    match (&whole, result) {
        (Some(whole), Ok(())) => fe.write_back().whole_file_committed(whole),
        (None, _) => {}
        (Some(whole), Err(_)) => fe.write_back().free_whole_file(whole).await,
    }
    result
}

/// The command of a batch, before its data have a place.
struct Plan {
    steps: Vec<(Time, BatchStep)>,
    /// The data that are not stored in inodes. They are written like one file, so that they share stripes.
    shared: BytesMut,
    /// The steps that need extents, each with its range of `shared`.
    places: Vec<(usize, Range<u64>)>,
}

impl Plan {
    fn of(batch: &Batch, inline_max: usize) -> Plan {
        let mut plan = Plan { steps: Vec::new(), shared: BytesMut::new(), places: Vec::new() };
        let removed: HashSet<FileId> = batch.changes.iter().filter_map(|(_, it)| it.removed()).collect();
        let mut rest = batch.data.clone();
        for (time, change) in batch.changes.iter().cloned() {
            let step = match change {
                TreeChange::Create { dir, name, file, kind, mode } => {
                    let node = match kind {
                        NewInode::File => NodeSpec::File,
                        NewInode::Directory => NodeSpec::Directory,
                        NewInode::Symlink(target) => NodeSpec::Symlink(target),
                    };
                    BatchStep::Create { dir: dir.ino, name, ino: file.ino, node, mode }
                }
                TreeChange::Append { file, offset, length } => {
                    let data = rest.split_to(length as usize);
                    // The removal could free a stripe before a later step refers to it.
                    if removed.contains(&file) {
                        continue;
                    }
                    let inline = (offset == 0 && data.len() <= inline_max).then(|| data.clone());
                    if inline.is_none() {
                        let at = plan.shared.len() as u64;
                        plan.places.push((plan.steps.len(), at..at + u64::from(length)));
                        plan.shared.extend_from_slice(&data);
                    }
                    let (stripes, extents) = Default::default();
                    BatchStep::Append { ino: file.ino, offset: offset.into(), stripes, extents, inline }
                }
                TreeChange::SetAttr { file, set } => BatchStep::SetAttr { ino: file.ino, set },
                TreeChange::Remove { dir, name, file, is_directory } => {
                    BatchStep::Remove { dir: dir.ino, name, directory: is_directory, seen: file.ino }
                }
                TreeChange::Rename { from_dir, from_name, to_dir, to_name, file, replaced } => {
                    let (from_dir, to_dir, seen) = (from_dir.ino, to_dir.ino, replaced.map(|file| file.ino));
                    BatchStep::Rename { from_dir, from_name, to_dir, to_name, moved: file.ino, seen }
                }
            };
            plan.steps.push((time, step));
        }
        plan
    }
}

/// The part of `extent` within `range`, in a file that has that range at `offset`.
fn part_of(extent: &Extent, range: &Range<u64>, offset: u64) -> Option<Extent> {
    let (start, end) = (extent.offset.max(range.start), (extent.offset + extent.length()).min(range.end));
    // Both are within one batch's data.
    let (skipped, length) = ((start - extent.offset) as u32, end.checked_sub(start)? as u32);
    if length == 0 {
        return None;
    }
    let source = match &extent.source {
        Changed::Inline(data) => Changed::Inline(data.slice(skipped as usize..(skipped + length) as usize)),
        Changed::Stripe { stripe, at, .. } => Changed::Stripe { stripe: *stripe, at: at + skipped, length },
    };
    Some(Extent { offset: offset + start - range.start, source })
}

fn refers_to(extents: &[Extent], new: &NewStripe) -> bool {
    extents.iter().any(|it| matches!(it.source, Changed::Stripe { stripe, .. } if stripe == new.stripe))
}
