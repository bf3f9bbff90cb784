//! A restore that is served before its data have arrived: first the names and attributes, then the data.
//!
//! Its stage is stored, because users may change the filesystem from the moment that the root has its permissions.
//! A restore that went through the names again after that would bring back what they have deleted.

use crate::format::Table;
use crate::record::{self, Restore};
use crate::repository::Repository;
use crate::restore::{self, Data};
use crate::{ArchiveError, Progress, Result};
use frontend::{ArrivalError, Frontend};
use namespace::arrival::{Archived, Position, Stage};
use std::collections::VecDeque;
use types::{FsError, FsId, InodeId};
use vfs::Vfs;

/// Archived extents that are sorted at a time; each takes 32 bytes.
const BATCH_EXTENTS: usize = 1 << 20;

/// Runs what is left of a restore, and removes it from the record. `files` reaches all owners.
pub(crate) async fn run(
    (frontend, files): (&Frontend, &dyn Vfs),
    fs: FsId,
    (restore, repository): (&Restore, &Repository),
    progress: &Progress,
) -> Result<()> {
    let set = |stage| set_stage(frontend, fs, restore, stage);
    let stage = frontend.archive_restore().restore_stage(fs).await?;
    if stage.is_none() {
        set(Some(Stage::Names)).await?;
    }
    if stage < Some(Stage::Data) {
        let table: Table = repository.table(restore.summary.upload).await?;
        let (archive, data) = ((repository, &table), Data::Declared(frontend));
        if stage < Some(Stage::Root) {
            restore::Restorer::new((files, data), archive, progress).below_root(fs).await?;
            set(Some(Stage::Root)).await?;
        }
        restore::Restorer::new((files, data), archive, progress).root(fs).await?;
        set(Some(Stage::Data)).await?;
        tracing::info!(fs = fs.0, "a filesystem is served while its data are restored");
    }
    fill(frontend, fs, progress).await?;
    set(None).await
}

async fn set_stage(frontend: &Frontend, fs: FsId, restore: &Restore, stage: Option<Stage>) -> Result<()> {
    let (mut record, revision) = record::read(frontend, fs).await?;
    // A delayed command may have ended the restore since this job read the record.
    if record.restore.as_ref() != Some(restore) {
        return Err(FsError::Stale.into());
    }
    record.restore.take_if(|_| stage.is_none());
    match frontend.archive_restore().set_restore_stage(fs, (revision, record.to_bytes()?.into()), stage).await
    {
        Err(FsError::Busy) => Err(FsError::Delay.into()),
        set => Ok(set?),
    }
}

/// Moves all archived extents to the drives. Damaged data do not stop the others, but fail the job at its end.
async fn fill(frontend: &Frontend, fs: FsId, progress: &Progress) -> Result<()> {
    let mut before = None;
    loop {
        let (mut missing, firsts) = frontend.archive_restore().count_archived(fs).await?;
        *progress.missing.lock() = Some(missing);
        if firsts.is_empty() {
            return Ok(());
        }
        // A pass leaves only what a client has changed meanwhile, and any such change lowers the count.
        if before.replace(missing).is_some_and(|before| missing >= before) {
            return Err(ArchiveError::Conflict(format!("the restore cannot store the last {missing} bytes")));
        }
        // The last damaged file, their number, and what is wrong with the first.
        let mut damage: Option<(InodeId, u64, String)> = None;
        let mut positions = VecDeque::from(firsts);
        while !positions.is_empty() {
            let mut extents = next_batch(frontend, fs, &mut positions).await?;
            while !extents.is_empty() {
                let filled = frontend.archive_restore().fill_archived(fs, &mut extents).await?;
                progress.note_store(Ok(()));
                for (ino, why) in filled.damaged {
                    if damage.as_ref().is_none_or(|(last, ..)| *last != ino) {
                        tracing::warn!(fs = fs.0, inode = ino.0, why, "cannot restore a damaged file");
                        let (last, count, _) = damage.get_or_insert((ino, 0, why));
                        (*last, *count) = (ino, *count + 1);
                    }
                }
                missing = missing.saturating_sub(filled.bytes);
                *progress.missing.lock() = Some(missing);
            }
        }
        if let Some((_, count, first)) = damage {
            return Err(restore::damaged_files(count, &first));
        }
    }
}

/// Takes extents from these positions in the slots, and sorts them as an upload has written their data.
async fn next_batch(
    frontend: &Frontend,
    fs: FsId,
    positions: &mut VecDeque<Position>,
) -> Result<VecDeque<Archived>> {
    let mut extents = Vec::new();
    while extents.len() < BATCH_EXTENTS
        && let Some(from) = positions.pop_front()
    {
        let (found, next) = frontend.archive_restore().archived_from(fs, from).await?;
        extents.extend(found);
        if let Some(next) = next {
            positions.push_front(next);
        }
    }
    extents.sort_unstable_by_key(|it| (it.origin, it.range.offset));
    Ok(extents.into())
}

impl From<ArrivalError> for ArchiveError {
    fn from(error: ArrivalError) -> ArchiveError {
        match error {
            ArrivalError::Unavailable(why) => objects::StoreError::Failed(why).into(),
            ArrivalError::Damaged(why) => ArchiveError::Damaged(why),
            ArrivalError::Fs(error) => error.into(),
        }
    }
}
