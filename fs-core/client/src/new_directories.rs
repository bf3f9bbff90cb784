//! Answers lookups of missing names in directories that this mount has created, and that no other client has changed.
//!
//! The mount records every name that it tries to add, and follows the directory's change attribute through the replies
//! to its changes. A lease on attributes with that very value shows that there is no other name, and that the daemon
//! will announce the next one.

use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::time::Instant;
use types::{Attr, Cred, FileId, Leased, Name, SNAPSHOTS_NAME};
use vfs::{DirChange, Reply, Target};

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

    fn follow(&mut self, dir: FileId, change: &DirChange) {
        if let Some(dir) = self.dirs.get_mut(&dir).filter(|dir| change.atomic && dir.change == change.before)
        {
            dir.change = change.after;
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
        dirs.zip(changes.into_iter().flatten()).for_each(|(dir, change)| state.follow(dir, change));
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
