//! The sizes of directories, with all that is below them.
//!
//! Each command *marks* the inodes whose size or entries it may have changed. `recount` then counts their directories
//! again, and the ancestors of those. Marks are kept in memory. Where some may have been lost, a *sweep* recounts
//! all directories.

mod recount;

pub(crate) use recount::run;

use crate::{Frontend, OwnerCall, Topic};
use bytes::Bytes;
use map::OrderedMap;
use namespace::arrival::ArrivalAction;
use namespace::queries::directory::{self, Listed};
use namespace::queries::{Answer, inode};
use namespace::recycle::Recycle;
use namespace::replica::ReplicaAction;
use namespace::sizes::{self, Size};
use namespace::snapshots::SnapshotAction;
use namespace::{Action, BatchStep, Command};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use types::{AccessMask, Cookie, Cred, Feature, FileId, FileKind, FsError, FsId, InodeId, Name, XattrName};
use vfs::{FsResult, OwnerId};

/// The most marks that wait for a round. A sweep stands in for further ones.
const MARKS_MAX: usize = 1 << 17;
/// The entries that are read at once.
const PAGE: usize = 512;
/// The pages of one directory that a round or a request reads.
const PAGES_MAX: usize = 32;
/// The most subdirectories in a report.
const SUBDIRECTORIES_MAX: usize = 1000;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

crate::core::service! {
    /// The sizes of directories.
    pub Sizes(SizeState)
}

/// Why an inode is marked. `Wanted` includes `Changed`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Mark {
    /// A clone's directory without a record is passed over, so that a clone stores nothing until it is asked.
    Changed,
    /// The directory is counted in any case.
    Wanted,
}

type Marks = BTreeMap<FileId, Mark>;

fn add(marks: &mut Marks, file: FileId, mark: Mark) {
    let known = marks.entry(file).or_insert(mark);
    *known = mark.max(*known);
}

#[derive(Default)]
pub struct SizeState {
    work: Mutex<Work>,
    /// Whether a change of owners starts no sweep: a deliberate bug that tests inject.
    pub(crate) skips_sweeps: AtomicBool,
}

/// The work for the next round.
#[derive(Default)]
struct Work {
    /// Inodes of any owner.
    marks: Marks,
    /// The filesystems that have changed without marks, so that all owners must sweep them.
    unmarked: BTreeSet<FsId>,
    /// The filesystems that this owner must sweep.
    sweeps: BTreeSet<FsId>,
}

/// Needs [`Feature::DirectorySizes`]. Only the reply to `Measure` has a meaning.
#[derive(Serialize, Deserialize)]
enum SizeCall {
    /// Sums up entries that lead to inodes of the receiver.
    Measure(Vec<(FileId, FileKind)>),
    Mark(Vec<(FileId, Mark)>),
    Sweep(BTreeSet<FsId>),
}

impl OwnerCall for SizeCall {
    const TOPIC: Topic = Topic::Sizes;
    type Reply = Size;
}

/// Begins to answer the other owners.
pub(crate) fn answer(fe: &Frontend) {
    let weak = Arc::downgrade(&fe.0);
    fe.owners().handle(move |call: SizeCall| {
        let fe = weak.upgrade().map(Frontend);
        async move { answer_call(&fe.ok_or(FsError::Delay)?, call).await }
    });
}

async fn answer_call(fe: &Frontend, call: SizeCall) -> FsResult<Size> {
    match call {
        SizeCall::Measure(entries) => {
            let (size, uncounted) = read(fe, |map| sizes::of_entries(map, &entries)).await?;
            uncounted.into_iter().for_each(|dir| fe.sizes().mark(dir, Mark::Wanted));
            return Ok(size);
        }
        SizeCall::Mark(marks) => marks.into_iter().for_each(|(file, mark)| fe.sizes().mark(file, mark)),
        SizeCall::Sweep(filesystems) => fe.sizes().state.work.lock().sweeps.extend(filesystems),
    }
    Ok(Size::default())
}

/// Calls an owner, which may be this one. Any call may be repeated.
async fn call(fe: &Frontend, owner: OwnerId, call: SizeCall) -> FsResult<Size> {
    if owner == fe.owners().own() {
        return Box::pin(answer_call(fe, call)).await;
    }
    let reply = tokio::time::timeout(CALL_TIMEOUT, fe.owners().call(owner, call)).await;
    reply.unwrap_or(Err(FsError::Delay)).map_err(crate::owners::holds::without_effect)
}

/// A read that sees every acknowledged change.
async fn read<T>(fe: &Frontend, query: impl Fn(&dyn OrderedMap) -> Answer<T>) -> FsResult<T> {
    Box::pin(fe.unlocked(|| fe.query_page(&query))).await
}

/// One page of entries, and the cookie at which the next one begins.
async fn list(fe: &Frontend, dir: FileId, after: Cookie) -> FsResult<(Vec<Listed>, Option<Cookie>)> {
    let (entries, end) =
        read(fe, |map| directory::list(map, &Cred::root(), dir, after, PAGE, |_, _| false)).await?;
    let next = entries.last().filter(|_| !end).map(|last| last.cookie);
    Ok((entries, next))
}

/// Like [`list`], and returns the sum of the entries. Each owner reads its own inodes.
async fn count_page(fe: &Frontend, dir: FileId, after: Cookie) -> FsResult<(Size, Option<Cookie>)> {
    let (entries, next) = list(fe, dir, after).await?;
    let mut by_owner = BTreeMap::<OwnerId, Vec<(FileId, FileKind)>>::new();
    for Listed { file, kind, .. } in entries {
        by_owner.entry(fe.owners().map().of_file(file)).or_default().push((file, kind));
    }
    let mut sum = Size::default();
    for (owner, entries) in by_owner {
        sum = sum.plus(call(fe, owner, SizeCall::Measure(entries)).await?);
    }
    Ok((sum, next))
}

impl Sizes<'_> {
    fn are_kept(self) -> bool {
        !self.core.options.size_period.is_zero() && self.core.supports(Feature::DirectorySizes)
    }

    fn mark(self, file: FileId, mark: Mark) {
        let mut work = self.state.work.lock();
        if work.marks.len() < MARKS_MAX || work.marks.contains_key(&file) {
            add(&mut work.marks, file, mark);
        } else {
            work.unmarked.insert(file.fs);
        }
    }

    /// Marks what a command may have changed. Call after it has been submitted, whatever its outcome.
    pub(crate) fn note(self, command: &Command) {
        if !self.are_kept() {
            return;
        }
        let mark = |ino: InodeId| self.mark(FileId { fs: command.fs, ino }, Mark::Changed);
        command.action.names().into_iter().flatten().for_each(|(dir, _)| mark(dir));
        match &command.action {
            Action::Commit { ino, .. }
            | Action::Space { ino, .. }
            | Action::CloneRange { to: ino, .. }
            | Action::Drain { ino }
            | Action::Arrival(ArrivalAction::Declare { ino, .. } | ArrivalAction::Holes { ino, .. })
            | Action::Remove { directory: true, seen: ino, .. }
            | Action::Recycle(Recycle { directory: true, seen: ino, .. })
            | Action::Rename { seen: Some(ino), .. } => mark(*ino),
            Action::SetAttr { ino, set, .. } if set.size.is_some() => mark(*ino),
            Action::Batch { steps, .. } => {
                steps.iter().flat_map(|(_, step)| changed_by(step)).flatten().for_each(mark)
            }
            Action::Snapshot(SnapshotAction::Thaw { .. })
            | Action::Replica { action: ReplicaAction::Transition(_), .. } => {
                self.state.work.lock().unmarked.insert(command.fs);
            }
            _ => {}
        }
    }

    /// The size of a directory, as it was last counted.
    ///
    /// # Errors
    /// [`FsError::NotSupported`] in a snapshot and without `DirectorySizes`; [`FsError::NotDirectory`];
    /// [`FsError::AccessDenied`] unless `cred` may list the directory.
    #[env::boxed]
    pub async fn of(&self, cred: &Cred, dir: FileId) -> FsResult<Size> {
        if !self.are_kept() || !dir.fs.is_live() {
            return Err(FsError::NotSupported);
        }
        if let Some(size) = read(self.core, |map| stored_for(map, cred, dir)).await? {
            return Ok(size);
        }
        self.mark(dir, Mark::Wanted);
        let (size, next) = count_page(self.core, dir, Cookie::START).await?;
        Ok(if next.is_some() { size.plus(Size::UNCOUNTED) } else { size })
    }

    /// The sizes of the subdirectories of `dir`, which [`Self::of`] has accepted, and whether these are all.
    ///
    /// # Errors
    /// Any error from reading the metadata.
    #[env::boxed]
    pub async fn of_subdirectories(&self, dir: FileId) -> FsResult<(Vec<(Name, Size)>, bool)> {
        let expected = self.core.inode(dir).await?.links.saturating_sub(2) as usize;
        let (mut found, mut after) = (Vec::new(), Cookie::START);
        for _ in 0..PAGES_MAX {
            let (mut entries, next) = list(self.core, dir, after).await?;
            entries.retain(|entry| entry.kind == FileKind::Directory);
            for Listed { name, file, .. } in entries {
                if found.len() == SUBDIRECTORIES_MAX {
                    return Ok((found, false));
                }
                let size = read(self.core, |map| sizes::stored(map, file)).await?;
                found.push((name, size.unwrap_or(Size::UNCOUNTED)));
            }
            match next {
                Some(next) if found.len() < expected => after = next,
                _ => return Ok((found, true)),
            }
        }
        Ok((found, false))
    }

    /// The value of an extended attribute that shows a size, in decimal digits.
    pub(crate) async fn attribute(self, cred: &Cred, dir: FileId, name: &XattrName) -> FsResult<Bytes> {
        let field: fn(Size) -> u64 = match name.as_bytes() {
            b"user.plexus.bytes" => |size| size.bytes,
            b"user.plexus.used" => |size| size.used,
            b"user.plexus.files" => |size| size.files,
            b"user.plexus.directories" => |size| size.directories,
            b"user.plexus.uncounted" => |size| size.uncounted,
            _ => return Err(FsError::NoAttribute),
        };
        match self.of(cred, dir).await {
            Err(FsError::NotSupported | FsError::NotDirectory) => Err(FsError::NoAttribute),
            size => Ok(field(size?).to_string().into()),
        }
    }
}

fn stored_for(map: &dyn OrderedMap, cred: &Cred, dir: FileId) -> Answer<Option<Size>> {
    let found = inode::base(map, dir)?;
    if found.kind != FileKind::Directory {
        return Err(FsError::NotDirectory.into());
    }
    inode::require(cred, &found, AccessMask::READ)?;
    sizes::stored(map, dir)
}

fn changed_by(step: &BatchStep) -> [Option<InodeId>; 3] {
    match *step {
        BatchStep::Create { dir: ino, .. } | BatchStep::Append { ino, .. } => [Some(ino), None, None],
        BatchStep::Remove { dir, directory, seen, .. } => [Some(dir), directory.then_some(seen), None],
        BatchStep::Rename { from_dir, to_dir, seen, .. } => [Some(from_dir), Some(to_dir), seen],
        BatchStep::SetAttr { .. } => [None; 3],
    }
}
