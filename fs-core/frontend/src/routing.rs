//! Routes commands that change directory entries to the part of the directory that holds them, and splits a
//! directory that has grown too large or too busy.

use crate::Frontend;
use crate::owners::holds::{ExclusiveOpen, submit_at};
use crate::spread::{self, LARGE_ENTRIES};
use map::{MapError, OrderedMap};
use metadata::Locking;
use namespace::queries::route::{Route, route};
use namespace::queries::{Answer, QueryError, inode};
use namespace::{Action, Command, Create, DirChange, DirectoryParts, Outcome, Place, Reply};
use types::{Attr, Cred, FileId, FsError, InodeId, Name, Time};
use vfs::OwnerId;

/// The change attributes of a command's directories, for those that are split and can be read without
/// waiting: a command never waits for parts that it does not need.
type Changes = [Option<u64>; 2];

impl Frontend {
    /// Proposes, once, a command that changes directory entries. With `again`, only looks up its original
    /// reply. If the command goes to another owner, `open` goes with it.
    pub(crate) async fn routed(
        &self,
        mut command: Command,
        again: bool,
        open: Option<&ExclusiveOpen<'_>>,
    ) -> Result<Outcome, FsError> {
        if !again && self.recycle_bins().apply_to(command.fs) {
            Box::pin(self.recycle_bins().refuse_additions(command.fs, &command.action)).await?;
        }
        let (mut route, mut before) = self.route(&command, again).await?;
        if let Some(ino) = route.outgrown
            && is_due(self, &command, ino, route.outgrown_entries)
        {
            Box::pin(self.split(FileId { fs: command.fs, ino })).await;
            (route, before) = self.route(&command, again).await?;
        }
        command.places = route.places;
        let mut outcome = match part_owner(self, &command).filter(|_| !again) {
            Some(owner) => Box::pin(submit_at(self, owner, &command, open)).await?,
            None => self.submit(&command, again).await?,
        };
        if let Ok(Reply::Created { attr, dir, created: true }) = &mut outcome {
            dir.is_replayed = is_replayed(&command, attr);
        }
        if let Ok(reply) = &mut outcome
            && route.places != [Place::Whole; 2]
        {
            if !sums_parts(self, &route) {
                of_whole(reply, &command, [before; 2], false);
                return Ok(outcome);
            }
            let now = |map: &dyn OrderedMap| changes(map, &command, route.places, true);
            let exact = self.query_each_shard(Locking::AllOthers(None), now).await.unwrap_or_default();
            let is_exact = (0..2).all(|at| exact[at].is_some() || route.places[at] == Place::Whole);
            let past = |map: &dyn OrderedMap| now(&namespace::clones::CloneView::new(map));
            let after = if is_exact { exact } else { self.query_stale(past).await.unwrap_or_default() };
            of_whole(reply, &command, [before, after], is_exact && !route.answered);
        }
        Ok(outcome)
    }

    async fn route(&self, command: &Command, again: bool) -> Result<(Route, Changes), FsError> {
        let entries_max = match self.options.split_entries {
            entries @ 1.. if spread::applies(self) => entries.min(LARGE_ENTRIES),
            entries @ 1.. if self.shards.count() > 1 => entries,
            _ => u64::MAX,
        };
        let look = |map: &dyn OrderedMap| {
            let route = route(map, command, again, entries_max, |found| sums_parts(self, found))?;
            Ok((route, changes(map, command, route.places, sums_parts(self, &route))?))
        };
        // Ignore locks; the command itself queues for them. No transaction moves an entry back to the base,
        // and the shard checks everything else.
        self.unlocked(|| self.query_each_shard(Locking::Nobody, look)).await
    }

    /// Splits one directory at a time; other commands continue meanwhile. If the split fails, the next new
    /// entry retries it.
    async fn split(&self, dir: FileId) {
        let Ok(_alone) = self.splitting.try_lock() else { return };
        let action = Action::SplitDirectory { dir: dir.ino };
        match self.submit(&Command::new(self.clock.now(), Cred::root(), dir.fs, action), false).await {
            Ok(Ok(_)) => tracing::info!(%dir, "directory split over shards"),
            outcome => tracing::debug!(%dir, ?outcome, "directory not split yet"),
        }
    }
}

/// The attributes of `dir`, if only the entries `changed` have changed since `known` was read. Also returns the
/// parts that a later call can build on. Each shard is read once, so the caller must discard the result if the
/// directory has changed meanwhile. See [`inode::after_change`] for `created`.
///
/// # Errors
/// [`FsError::Stale`] if the directory is gone, and [`FsError::Delay`] if a shard cannot be read.
#[env::boxed]
pub async fn directory_after_change(
    fe: &Frontend,
    dir: FileId,
    known: &DirectoryParts,
    changed: &[Name],
    created: Option<Time>,
) -> Result<(Attr, DirectoryParts), FsError> {
    // A removal may also add the recycle bin, to any part.
    let (none, has_bins) = (DirectoryParts::default(), fe.recycle_bins().apply_to(dir.fs));
    let known = if has_bins { &none } else { known };
    let look = |map: &dyn OrderedMap| inode::after_change(map, dir, known, changed, created);
    let (found, parts) = fe.unlocked(|| fe.query_each_shard(Locking::AllOthers(None), look)).await?;
    Ok((fe.with_dirty_data(inode::attr_of(dir, &found)), parts))
}

/// Whether an earlier attempt of `command` has created the inode. A new inode has the time of its command.
pub(crate) fn is_replayed(command: &Command, created: &Attr) -> bool {
    command.request.is_some() && created.ctime != command.now
}

/// Whether a large directory is to be split before `command` adds a name. Subdirectories spread without a split,
/// and a rename adds no inode.
fn is_due(fe: &Frontend, command: &Command, ino: InodeId, entries: u64) -> bool {
    let adds_file = match &command.action {
        Action::Create(create) => !create.node.is_directory(),
        action => matches!(action, Action::Put(put) if put.dir == ino),
    };
    entries >= fe.options.split_entries
        || (adds_file && fe.spread.note_entries(FileId { fs: command.fs, ino }, entries))
}

/// The other owner that is to submit a command, because it has the part of the directory.
fn part_owner(fe: &Frontend, command: &Command) -> Option<OwnerId> {
    let (Action::Create(Create { dir, .. }) | Action::Remove { dir, .. }) = command.action else {
        return None;
    };
    let part = FileId { fs: command.fs, ino: command.places[0].of(dir) };
    fe.holds.foreign(part).filter(|_| part.ino != dir && spread::applies(fe))
}

/// Whether a reply has the exact change attributes of split directories. That costs two reads of every part, so
/// among several owners a large directory reports that of its base, which is a lower bound.
fn sums_parts(fe: &Frontend, route: &Route) -> bool {
    route.base_entries < LARGE_ENTRIES || !spread::applies(fe)
}

fn changes(map: &dyn OrderedMap, command: &Command, places: [Place; 2], with_parts: bool) -> Answer<Changes> {
    let mut changes = Changes::default();
    // The reply to a put does not describe the directory.
    if matches!(command.action, Action::Put(_)) {
        return Ok(changes);
    }
    for (at, (ino, _)) in command.action.names().into_iter().flatten().enumerate() {
        if places[at] != Place::Whole {
            let dir = FileId { fs: command.fs, ino };
            let found = if with_parts { inode::inode(map, dir) } else { inode::base(map, dir) };
            changes[at] = match found {
                Err(QueryError::Fs(_) | QueryError::Map(MapError::Locked(_) | MapError::Away(_))) => None,
                found => Some(found?.change),
            };
        }
    }
    Ok(changes)
}

/// Converts the change attributes in a reply from those of parts to those of the whole directories. A
/// directory's change attribute is the sum over its parts, so if it grew by exactly what the command added,
/// no other change intervened. `is_sure`: the command took effect just now, and `after` is exact.
fn of_whole(reply: &mut Reply, command: &Command, [before, after]: [Changes; 2], is_sure: bool) {
    let grown = |change: &DirChange| change.after.saturating_sub(change.before);
    let whole = |at: usize, own: u64, change: &mut DirChange| {
        if command.places[at] == Place::Whole {
            return;
        }
        let alone = before[at].map(|before| before.saturating_add(own));
        let with_others = !is_sure || after[at] != alone;
        // If a part cannot be read, the command's own change is a lower bound.
        let after = after[at].or(alone).unwrap_or(own);
        // The read omits what a transaction has not written yet; never report more than the true value. If
        // nothing changed, both values are equal: Linux uses that to tell whether an open created the file.
        let before = before[at].filter(|_| own > 0).unwrap_or(after).min(after.saturating_sub(own));
        *change = DirChange { before, after, with_others, ..*change };
    };
    match (reply, &command.action) {
        (Reply::Created { dir, .. } | Reply::Removed { dir, .. }, _) => whole(0, grown(dir), dir),
        (Reply::Renamed { from, to, .. }, Action::Rename { from_dir, to_dir, .. }) => {
            let mut own = [grown(from), grown(to)];
            if from_dir == to_dir && command.places[0] != command.places[1] {
                own = [own[0].saturating_add(own[1]); 2];
            }
            whole(0, own[0], from);
            whole(1, own[1], to);
        }
        _ => {}
    }
}
