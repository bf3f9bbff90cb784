//! Commands that change names go to the part of a directory that has them; a directory that has grown large is split on the way.

use crate::{Frontend, Shards, Stripes};
use map::{MapError, OrderedMap};
use metadata::Locking;
use namespace::queries::route::{Route, route};
use namespace::queries::{Answer, QueryError, inode};
use namespace::{Action, Command, DirChange, Outcome, Place, Reply};
use types::{Cred, FileId, FsError};

/// The change attributes of the directories of a command's names, of those that are split and can be read at once: nobody waits for
/// parts that the command does not need.
type Changes = [Option<u64>; 2];

impl<S: Shards, D: Stripes> Frontend<S, D> {
    /// Proposes a command that changes names once; `again`: finds its first answer.
    pub(crate) async fn routed(&self, mut command: Command, again: bool) -> Result<Outcome, FsError> {
        let (mut route, mut before) = self.route(&command, again).await?;
        if let Some(ino) = route.outgrown {
            Box::pin(self.split(FileId { fs: command.fs, ino })).await;
            (route, before) = self.route(&command, again).await?;
        }
        command.places = route.places;
        let mut outcome = self.submit(&command, again).await?;
        if let Ok(reply) = &mut outcome
            && route.places != [Place::Whole; 2]
        {
            let now = |map: &dyn OrderedMap| changes(map, &command, route.places);
            let exact = self.look_at_each(Locking::AllOthers(None), now).await.unwrap_or_default();
            let is_exact = (0..2).all(|at| exact[at].is_some() || route.places[at] == Place::Whole);
            let after = if is_exact { exact } else { self.past(now).await.unwrap_or_default() };
            of_whole(reply, &command, [before, after], is_exact && !route.answered);
        }
        Ok(outcome)
    }

    async fn route(&self, command: &Command, again: bool) -> Result<(Route, Changes), FsError> {
        let entries_max = match self.0.options.split_entries {
            entries @ 1.. if self.0.shards.count() > 1 => entries,
            _ => u64::MAX,
        };
        let look = |map: &dyn OrderedMap| {
            let route = route(map, command, again, entries_max)?;
            Ok((route, changes(map, command, route.places)?))
        };
        // Locks are for the command to queue at: no transaction brings a name back to the base, and all else the shard checks.
        self.unlocked(|| self.look_at_each(Locking::Nobody, look)).await
    }

    /// One at a time; others go on meanwhile, and the next name tries again where this fails.
    async fn split(&self, dir: FileId) {
        let Ok(_alone) = self.0.splitting.try_lock() else { return };
        let action = Action::SplitDirectory { dir: dir.ino };
        match self.submit(&Command::new(self.0.clock.now(), Cred::root(), dir.fs, action), false).await {
            Ok(Ok(_)) => tracing::info!(%dir, "a directory is split over shards"),
            outcome => tracing::debug!(%dir, ?outcome, "a directory is not split yet"),
        }
    }
}

fn changes(map: &dyn OrderedMap, command: &Command, places: [Place; 2]) -> Answer<Changes> {
    let mut changes = Changes::default();
    // Its reply says nothing of the directory.
    if matches!(command.action, Action::Put(_)) {
        return Ok(changes);
    }
    for (at, (ino, _)) in command.action.names().into_iter().flatten().enumerate() {
        if places[at] != Place::Whole {
            changes[at] = match inode::inode(map, FileId { fs: command.fs, ino }) {
                Err(QueryError::Fs(_) | QueryError::Map(MapError::Locked(_) | MapError::Away(_))) => None,
                found => Some(found?.change),
            };
        }
    }
    Ok(changes)
}

/// Makes of what a reply says of parts what it is for the whole directories. The change attribute of one is the sum of those of its
/// parts: where it has grown by what the command has added, nothing else has come between. `is_sure`: it has added that
/// now, and `after` is exact.
fn of_whole(reply: &mut Reply, command: &Command, [before, after]: [Changes; 2], is_sure: bool) {
    let grown = |change: &DirChange| change.after.saturating_sub(change.before);
    let whole = |at: usize, own: u64, change: &mut DirChange| {
        if command.places[at] == Place::Whole {
            return;
        }
        let alone = before[at].map(|before| before.saturating_add(own));
        let with_others = !is_sure || after[at] != alone;
        let after = after[at].unwrap_or(0);
        // What a transaction has not written yet is not in what was read; more than is true must never be said.
        // Where nothing was changed both are the same: Linux tells by that whether an open has made the file.
        let before = before[at].filter(|_| own > 0).unwrap_or(after).min(after.saturating_sub(own));
        *change = DirChange { before, after, with_others };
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
