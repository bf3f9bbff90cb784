//! Files whose data are still in an archive, during a restore from it (`docs/formats/archive.md`).
//!
//! Such data are extents with [`Source::Archived`]. Writes, truncation and deletion treat them as any other extent,
//! and [`crate::Action::Relocate`] replaces them by stripes. They never move to another file or offset, and no
//! snapshot is taken while a filesystem has a [`Stage`]. So one pass over the live extents finds them all.

use crate::commands::drain::refuse_cut;
use crate::extents::{EXTENTS_PER_COMMAND, Run};
use crate::inodes::{Step, Work};
use crate::keys::{self, kind};
use crate::outcome::Reply;
use crate::queries::{Answer, reader};
use crate::records::{Extent, Inode, Record, Source};
use crate::snapshots;
use bytes::Bytes;
use map::{MapError, OrderedMap};
use serde::{Deserialize, Serialize};
use types::limits::FILE_BYTES_MAX;
use types::{ByteRange, FileId, FsError, FsId, InodeId, Slot};

/// The kind of the [`Stage`] record, which is in slot 0 of its filesystem.
pub const KIND: u8 = 0xda;
/// Ranges in one command.
pub const RANGES_MAX: usize = 64;
/// Extents read in one step.
const PAGE: usize = 256;

/// How far a restore is. Snapshots do not preserve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// The inodes are being created. Only the superuser can enter.
    Names,
    /// All but the root are complete. Users can enter once it has its permissions.
    Root,
    /// Only data are missing.
    Data,
}

impl Record for Stage {}

/// A command of a restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ArrivalAction {
    /// As [`crate::Action::SetArchive`], and sets or removes the stage, which never goes back.
    SetStage {
        /// The new revision of the archive record.
        revision: u64,
        /// Its new content.
        value: Bytes,
        /// `None` ends the restore.
        stage: Option<Stage>,
    },
    /// Makes ranges of a file archived extents, and extends the file to hold them.
    Declare {
        /// The file.
        ino: InodeId,
        /// Its change attribute. With another one the command fails with `Busy`, so a delayed one undoes no write.
        if_change: u64,
        /// The file's inode number in the archive.
        origin: u64,
        /// Ascending, and at most [`RANGES_MAX`].
        ranges: Vec<ByteRange>,
    },
    /// Each of these ranges that still lies in one archived extent becomes a hole. No time changes.
    Holes {
        /// The file.
        ino: InodeId,
        /// At most [`RANGES_MAX`].
        ranges: Vec<ByteRange>,
    },
}

impl ArrivalAction {
    pub(crate) fn home(&self) -> Slot {
        match self {
            ArrivalAction::SetStage { .. } => Slot(0),
            ArrivalAction::Declare { ino, .. } | ArrivalAction::Holes { ino, .. } => ino.slot(),
        }
    }
}

/// A range of a file that is still in the archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Archived {
    /// The file.
    pub ino: InodeId,
    /// Its inode number in the archive, where the range has the same offsets.
    pub origin: u64,
    /// The range.
    pub range: ByteRange,
}

/// A file and an offset in it.
pub type Position = (InodeId, u64);

fn key(fs: FsId) -> Vec<u8> {
    snapshots::keys::whole(fs, Slot(0), KIND, &[])
}

pub(crate) fn run(work: &mut Work<'_>, action: ArrivalAction) -> Step<Reply> {
    match action {
        ArrivalAction::SetStage { revision, value, stage } => set_stage(work, revision, value, stage),
        ArrivalAction::Declare { ino, if_change, origin, ranges } => {
            declare(work, ino, if_change, origin, &ranges)
        }
        ArrivalAction::Holes { ino, ranges } => holes(work, ino, &ranges),
    }
}

fn set_stage(work: &mut Work<'_>, revision: u64, value: Bytes, stage: Option<Stage>) -> Step<Reply> {
    let key = key(work.fs);
    match stage {
        Some(_) if stage < work.read().record(&key)? => return Err(FsError::Busy.into()),
        Some(stage) => work.put(&key, &stage),
        None => work.map.delete(&key),
    }
    snapshots::archive::set(work, revision, value)
}

/// Refuses to take or restore a snapshot of a filesystem that may have archived extents.
pub(crate) fn refuse_snapshot(work: &Work<'_>) -> Step<()> {
    if work.map.get(&key(work.fs))?.is_some() { Err(FsError::Busy.into()) } else { Ok(()) }
}

fn check(ranges: &[ByteRange]) -> Step<()> {
    let are_valid = ranges.iter().all(|range| !range.is_empty() && range.end <= FILE_BYTES_MAX);
    let are_ascending = ranges.windows(2).all(|two| two[0].end <= two[1].offset);
    if ranges.len() <= RANGES_MAX && are_valid && are_ascending {
        Ok(())
    } else {
        Err(FsError::Invalid.into())
    }
}

fn declare(
    work: &mut Work<'_>,
    ino: InodeId,
    if_change: u64,
    origin: u64,
    ranges: &[ByteRange],
) -> Step<Reply> {
    check(ranges)?;
    let mut inode = work.read().inode(ino)?;
    if inode.change != if_change {
        return Err(FsError::Busy.into());
    }
    work.spill_inline(ino, &mut inode)?;
    let mut budget = EXTENTS_PER_COMMAND;
    for &range in ranges {
        refuse_cut(&inode, range.end)?;
        budget -= work.punch(ino, &mut inode, range, budget)?;
        let extent = Extent { length: range.len(), source: Source::Archived { origin } };
        work.add_run(ino, &mut inode, &Run { offset: range.offset, extent });
        inode.size = inode.size.max(range.end);
    }
    inode.modify(work.now);
    inode.mark_content();
    work.keep_changed(ino, &inode, if_change)
}

/// The archived extent that has all of `range`.
pub(crate) fn covering(work: &Work<'_>, ino: InodeId, range: ByteRange) -> Step<Option<Run>> {
    let covers = |run: &Run| run.offset <= range.offset && range.end <= run.range().end;
    Ok(work.read().runs(ino, range, 1)?.pop().filter(|run| is_archived(run) && covers(run)))
}

pub(crate) fn is_archived(run: &Run) -> bool {
    matches!(run.extent.source, Source::Archived { .. })
}

fn holes(work: &mut Work<'_>, ino: InodeId, ranges: &[ByteRange]) -> Step<Reply> {
    check(ranges)?;
    // A file that waits for its removal has extents too.
    let Some(mut inode) = work.read().record::<Inode>(&keys::inode(work.file(ino)))? else {
        return Ok(Reply::Done);
    };
    let used = inode.used;
    for &range in ranges {
        if let Some(run) = covering(work, ino, range)? {
            work.punch_run(ino, &mut inode, &run, range)?;
        }
    }
    if inode.used != used {
        work.put_inode(ino, &inode);
    }
    Ok(Reply::Done)
}

/// How far the restore into a filesystem is; `None` if the filesystem has no archived extents.
///
/// # Errors
/// Those of the map.
pub fn stage(map: &dyn OrderedMap, fs: FsId) -> Answer<Option<Stage>> {
    Ok(map.get(&key(fs))?.map(|value| Stage::decode(&value)).transpose()?)
}

/// The archived ranges in some extents of one slot, from a position on, and the position to go on with.
///
/// # Errors
/// Those of the map.
pub fn archived_from(
    map: &dyn OrderedMap,
    fs: FsId,
    (ino, offset): Position,
) -> Answer<(Vec<Archived>, Option<Position>)> {
    let straddling = reader(map, fs).runs(ino, ByteRange::new(offset, 1), 1)?.pop();
    let straddling = straddling.filter(|run| run.offset < offset);
    let rest = straddling.and_then(|run| run.clip(ByteRange { offset, end: u64::MAX }));
    let mut extents: Vec<_> = rest.map(|run| (Some((ino, run.offset)), Ok(run.extent))).into_iter().collect();
    let end = keys::all_of(fs, ino.slot(), kind::EXTENT).1;
    map.scan(&keys::extent(FileId { fs, ino }, offset), &end, &mut |key, value| {
        let position = keys::parse_inode(key).map(|file| file.ino).zip(keys::extent_offset(key));
        extents.push((position, Extent::decode(value)));
        extents.len() <= PAGE
    })?;
    let mut found = Vec::new();
    for (at, (position, extent)) in extents.into_iter().enumerate() {
        let (ino, offset) =
            position.ok_or_else(|| MapError::Inconsistent("an extent's key is too short".into()))?;
        if at == PAGE {
            return Ok((found, Some((ino, offset))));
        }
        if let Extent { length, source: Source::Archived { origin } } = extent? {
            found.push(Archived { ino, origin, range: ByteRange::new(offset, length) });
        }
    }
    Ok((found, None))
}

#[cfg(test)]
mod tests;
