//! Answers lookups of missing names in directories that this mount has created, and that no other client has changed.
//!
//! The mount records every name that it tries to add, and follows the directory's change attribute through the replies
//! to its changes. A lease on attributes with that very value shows that there is no other name, and that the daemon
//! will announce the next one. A split directory reports no exact values, so there the mount counts its changes.

use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::time::Instant;
use types::{Attr, Cred, FileId, Leased, Name, SNAPSHOTS_NAME};
use vfs::{DirChange, OpenReply, Reply, Target};

/// Beyond this many directories, or names in all of them, the mount forgets all.
const DIRECTORIES_MAX: usize = 1 << 12;
const NAMES_MAX: usize = 1 << 17;
/// These come and go without a change of their directory.
const VIRTUAL_NAMES: [&str; 2] = [SNAPSHOTS_NAME, ".recycle-bin"];

#[derive(Default)]
pub(crate) struct NewDirectories(Mutex<State>);

#[derive(Default)]
struct State {
    dirs: HashMap<FileId, Directory>,
    /// The hashes of all names that may exist in `dirs`.
    names: HashSet<Leased>,
}

struct Directory {
    /// The only user whose right to search is known.
    creator: Cred,
    created: Instant,
    /// The change attribute, if only this mount has changed the directory.
    change: u64,
    /// When a change was last counted. In older attributes, another client's change could pass for that one.
    counted: Option<Instant>,
    leased_until: Instant,
}

impl State {
    fn add_names(&mut self, targets: &[Target]) {
        for target in targets {
            if let Target::File(file) = target {
                // Its permissions may change.
                self.dirs.remove(file);
            }
            self.names.extend(target.name().filter(|name| self.dirs.contains_key(&name.file())));
        }
        if self.dirs.len() >= DIRECTORIES_MAX || self.names.len() >= NAMES_MAX {
            *self = State::default();
        }
    }

    /// Never adds more than the change has added, so that another client's change always leaves a difference.
    fn follow(&mut self, dir: FileId, change: &DirChange, may_count: bool) {
        let Some(dir) = self.dirs.get_mut(&dir) else { return };
        if change.atomic && dir.change == change.before {
            dir.change = change.after;
        } else if may_count && change.before < change.after {
            // A change adds one in a part, and at least one elsewhere.
            (dir.change, dir.counted) = (dir.change.saturating_add(1), Some(Instant::now()));
        }
    }
}

impl NewDirectories {
    /// Call before a change is sent.
    pub(crate) fn changing(&self, targets: &[Target]) {
        if !targets.is_empty() {
            self.0.lock().add_names(targets);
        }
    }

    /// Call with the reply to a change.
    pub(crate) fn changed(&self, cred: &Cred, targets: &[Target], reply: &Reply) {
        let changes = match reply {
            Reply::Mkdir(made) | Reply::Symlink(made) | Reply::Mknod(made) => [Some(&made.dir), None],
            Reply::Unlink(removed) | Reply::Rmdir(removed) => [Some(&removed.dir), None],
            Reply::Link(linked) => [Some(&linked.dir), None],
            Reply::Open(opened) => [opened.dir.as_ref(), None],
            Reply::Rename(renamed) => [Some(&renamed.from_dir), Some(&renamed.to_dir)],
            _ => return,
        };
        let mut state = self.0.lock();
        // The change may have been sent before its directory was recorded.
        state.add_names(targets);
        let dirs =
            targets.iter().filter_map(|it| if let Target::Directory(dir) = it { Some(*dir) } else { None });
        // A rename may report one change twice, and an open may have changed nothing.
        let may_count = !matches!(reply, Reply::Rename(_) | Reply::Open(OpenReply { created: false, .. }));
        dirs.zip(changes.into_iter().flatten())
            .for_each(|(dir, change)| state.follow(dir, change, may_count));
        if let Reply::Mkdir(made) = reply
            && made.attr.size == 0
            && made.attr.acl.is_none()
            && made.attr.mode.0 & 0o100 != 0
        {
            let now = Instant::now();
            let dir = Directory {
                creator: cred.clone(),
                created: now,
                change: made.attr.change,
                counted: None,
                leased_until: now,
            };
            state.dirs.insert(made.attr.file, dir);
        }
    }

    /// Records the lease on attributes that were asked for at `asked`.
    pub(crate) fn leased(&self, asked: Instant, attr: &Attr, ttl: Duration) {
        if let Some(dir) = self.0.lock().dirs.get_mut(&attr.file)
            && dir.change == attr.change
            && dir.created <= asked
            && dir.counted < Some(asked)
        {
            dir.leased_until = dir.leased_until.max(asked + ttl);
        }
    }

    /// Forgets a directory that another client is about to change.
    pub(crate) fn invalidate(&self, what: Leased) {
        self.0.lock().dirs.remove(&what.file());
    }

    /// Whether `dir` is certain to have no entry `name`.
    pub(crate) fn lacks(&self, cred: &Cred, dir: FileId, name: &Name) -> bool {
        let state = self.0.lock();
        state.dirs.get(&dir).is_some_and(|dir| dir.creator == *cred && Instant::now() < dir.leased_until)
            && !state.names.contains(&Leased::missing(dir, name))
            && !VIRTUAL_NAMES.iter().any(|it| it.as_bytes() == name.as_bytes())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use rpc::example;
    use types::{FsId, Mode};
    use vfs::CreateReply;

    #[tokio::test(start_paused = true)]
    async fn only_the_mounts_own_changes_of_a_split_directory_keep_its_names_known() {
        let (dirs, cred, dir) = (NewDirectories::default(), Cred::root(), FileId::root(FsId(1)));
        let attr = |change| Attr { change, size: 0, acl: None, mode: Mode(0o755), ..example::attr(dir) };
        let made = CreateReply { attr: attr(1), dir: DirChange { before: 7, after: 8, atomic: false } };
        dirs.changed(&cred, &[], &Reply::Mkdir(made.clone()));
        let (earlier, name) = (Instant::now(), Name::new("missing").unwrap());
        dirs.changed(&cred, &[Target::Directory(dir)], &Reply::Mknod(made));
        tokio::time::advance(Duration::from_millis(1)).await;
        for (asked, change, is_known) in
            [(earlier, 2, false), (Instant::now(), 3, false), (Instant::now(), 2, true)]
        {
            dirs.leased(asked, &attr(change), Duration::from_secs(1));
            assert_eq!(dirs.lacks(&cred, dir, &name), is_known, "{change}");
        }
    }
}
