//! The paths that differ between a snapshot and a later one, or the live filesystem.
//!
//! The index of copies names the entries and inodes that changed, and is read page by page. A changed entry is compared
//! in full, with all that is below it, if its directory has the same path on both sides; otherwise a changed entry
//! further up covers it. A modified file with one name is searched for in its primary parent. An inode does not record
//! other names, so these are searched for slot by slot, first in its own. Only the paths of one [`DiffWindow`] are kept.

use super::Snapshots;
use crate::Frontend;
use crate::View;
use crate::metadata_read::read;
use bytes::Bytes;
use map::OrderedMap;
use namespace::clones::CloneView;
use namespace::queries::{Answer, directory, inode};
use namespace::records::{Body, Inode};
use namespace::snapshots::queries::{Subject, changed_keys, entries_in, streams_in, value_in};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use types::{Attr, Cookie, Cred, FileId, FileKind, FsError, FsId, InodeId, Name, Slot, Time};

/// Records read in one step.
const PAGE: usize = 256;
/// Modified inodes whose names are searched for together, and directories whose paths are cached.
const BATCH: usize = 1 << 18;
/// What a change counts in a window, besides its path.
const CHANGE_BYTES: usize = 16;

/// How a path differs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ChangeKind {
    /// It exists only on the older side, or has another kind on the newer.
    Removed,
    /// It exists only on the newer side, or had another kind on the older.
    Added,
    /// Its content or attributes differ, or it is another file.
    Modified,
}

/// A path that differs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PathChange {
    /// From the root, beginning with `/`.
    pub path: Vec<u8>,
    /// How it differs.
    pub change: ChangeKind,
    /// What it is.
    pub kind: FileKind,
}

/// What a name leads to.
type Target = Option<(InodeId, FileKind)>;

/// The part of a diff to return. Each part takes a pass over all changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiffWindow {
    /// Only paths after this one; empty at first.
    pub after: Vec<u8>,
    /// About the length of the paths together. At least one path is returned, and all changes of each.
    pub bytes: usize,
}

impl DiffWindow {
    /// Everything.
    pub const ALL: DiffWindow = DiffWindow { after: Vec::new(), bytes: usize::MAX };
}

/// A directory's path on the newer side, and the directory at that path on the older.
type Placed = Option<(Vec<u8>, InodeId)>;

/// Different things at one path, whose entries are being compared: first those of the older, then of the newer.
struct Level {
    path: Vec<u8>,
    targets: [Target; 2],
    side: usize,
    after: Cookie,
}

struct Diff<'a> {
    frontend: &'a Frontend,
    /// One view for all reads, in which no sweep renumbers copies.
    view: View,
    live: FsId,
    old: FsId,
    new: FsId,
    slots: Vec<Slot>,
    /// Modified inodes that exist on both sides, as they are on the newer: kind, links and primary parent.
    modified: BTreeMap<InodeId, (FileKind, u32, Option<InodeId>)>,
    /// The root's path is empty.
    paths: HashMap<InodeId, Placed>,
    /// The names of the subdirectories of the directories listed so far, on the newer side.
    names: HashMap<InodeId, Name>,
    listed: BTreeSet<InodeId>,
    window: &'a DiffWindow,
    changes: BTreeSet<PathChange>,
    bytes: usize,
    /// The first path that has not fitted into the window.
    ceiling: Option<Vec<u8>>,
}

impl Snapshots<'_> {
    /// The paths that differ between the snapshot `from` and the later snapshot `to`, or the live files, in order,
    /// and whether more follow.
    ///
    /// # Errors
    /// [`FsError::NotFound`]; [`FsError::Invalid`] if `to` is older; [`FsError::Busy`] during a restore.
    #[env::boxed]
    pub async fn diff_snapshots(
        &self,
        fs: FsId,
        from: &str,
        to: Option<&str>,
        window: &DiffWindow,
    ) -> Result<(Vec<PathChange>, bool), FsError> {
        let first = self.snapshot(fs, from)?.0;
        let end = to.map(|to| self.snapshot(fs, to)).transpose()?.map_or(u32::MAX, |(number, _)| number);
        if end < first {
            return Err(FsError::Invalid);
        }
        if to.is_none() {
            self.flush_filesystem(fs).await?;
        }
        self.core.shards.settled().await;
        let view = self.core.view_of_all().await?;
        if !self.core.removals().has_files(fs) {
            return Err(FsError::Busy);
        }
        let mut diff = Diff {
            frontend: self.core,
            slots: self.used_slots(&view).await?,
            view,
            live: fs,
            old: FsId::snapshot(first),
            new: if to.is_some() { FsId::snapshot(end) } else { fs },
            modified: BTreeMap::new(),
            paths: HashMap::new(),
            names: HashMap::new(),
            listed: BTreeSet::new(),
            window,
            changes: BTreeSet::new(),
            bytes: 0,
            ceiling: None,
        };
        diff.run(first, end).await?;
        // Reads take the files of a snapshot that is deleted meanwhile for missing.
        for side in [diff.old, diff.new] {
            self.state.live_of(side).map_err(|_| FsError::NotFound)?;
        }
        Ok((diff.changes.into_iter().collect(), diff.ceiling.is_some()))
    }
}

fn joined(dir: &[u8], name: &Name) -> Vec<u8> {
    [dir, b"/", name.as_bytes()].concat()
}

/// The attributes that count as a modification.
fn compared(inode: &Inode) -> Attr {
    let (attr, never) = (inode::attr_of(FileId::root(FsId(0)), inode), Time::default());
    Attr {
        links: 0,
        used: 0,
        change: 0,
        project: 0,
        atime: never,
        ctime: never,
        windows_ctime_ticks: None,
        ..attr
    }
}

impl Diff<'_> {
    /// Runs a query. `None` if its file does not exist.
    async fn query<T>(&self, query: impl Fn(&dyn OrderedMap) -> Answer<T>) -> Result<Option<T>, FsError> {
        tokio::task::consume_budget().await;
        // A view of another owner's shard can keep only so much.
        self.view.forget();
        match read(&self.view, |map| self.frontend.snapshots().query(&CloneView::new(map), &query)).await {
            Err(FsError::Stale) => Ok(None),
            found => found.map(Some),
        }
    }

    async fn inode(&self, fs: FsId, ino: InodeId) -> Result<Option<Inode>, FsError> {
        self.query(|map| inode::inode(map, FileId { fs, ino })).await
    }

    async fn target(&self, fs: FsId, dir: InodeId, name: &Name) -> Result<Target, FsError> {
        let found = self.query(|map| directory::named(map, FileId { fs, ino: dir }, name)).await?;
        Ok(found.flatten().map(|(ino, inode)| (ino, inode.kind)))
    }

    /// Some entries of a directory, and the cookie to go on after.
    async fn entries(
        &self,
        fs: FsId,
        ino: InodeId,
        after: Cookie,
    ) -> Result<(Vec<directory::Listed>, Option<Cookie>), FsError> {
        let (dir, root) = (FileId { fs, ino }, Cred::root());
        let page = self.query(|map| directory::list(map, &root, dir, after, PAGE, |_, _| false)).await?;
        let Some((page, end)) = page else { return Ok((Vec::new(), None)) };
        let next = page.last().map_or(after, |last| last.cookie);
        Ok((page, (!end).then_some(next)))
    }

    fn is_beyond(&self, path: &[u8]) -> bool {
        self.ceiling.as_deref().is_some_and(|ceiling| path >= ceiling)
    }

    /// Whether neither this path nor any below it is in the window. `0` follows `/`.
    fn is_outside(&self, path: &[u8]) -> bool {
        self.is_beyond(path) || [path, b"0"].concat() <= self.window.after
    }

    fn report(&mut self, path: &[u8], change: ChangeKind, kind: FileKind) {
        let path = if path.is_empty() { b"/".to_vec() } else { path.to_vec() };
        let bytes = path.len() + CHANGE_BYTES;
        if path > self.window.after
            && !self.is_beyond(&path)
            && self.changes.insert(PathChange { path, change, kind })
        {
            self.bytes += bytes;
        }
        while let Some((first, last)) = self.changes.first().zip(self.changes.last())
            && ((self.bytes > self.window.bytes && first.path != last.path) || self.is_beyond(&last.path))
        {
            self.bytes -= last.path.len() + CHANGE_BYTES;
            self.ceiling = self.changes.pop_last().map(|last| last.path);
        }
    }

    async fn run(&mut self, first: u32, end: u32) -> Result<(), FsError> {
        for slot in self.slots.clone() {
            let mut position = Some(Bytes::new());
            while let Some(from) = position {
                let page = |map: &dyn OrderedMap| {
                    let found = changed_keys(map, (self.live, slot), first..end, &from, PAGE)?;
                    let mut subjects = Vec::new();
                    for changed in &found {
                        if let Some(subject) = changed.subject().filter(|it| subjects.last() != Some(it))
                            && value_in(map, &changed.key, first)? != value_in(map, &changed.key, end)?
                        {
                            subjects.push(subject);
                        }
                    }
                    Ok((subjects, found.get(PAGE - 1).map(|last| last.next())))
                };
                let (subjects, next) = self.query(page).await?.ok_or(FsError::Stale)?;
                for subject in subjects {
                    self.examine(subject).await?;
                }
                if self.modified.len() >= BATCH {
                    self.report_modified().await?;
                }
                position = next;
            }
        }
        self.report_modified().await
    }

    /// `subject` has a record that differs.
    async fn examine(&mut self, subject: Subject) -> Result<(), FsError> {
        let (Subject::Inode(ino) | Subject::Extent(ino) | Subject::Attribute(ino) | Subject::Entry(ino, _)) =
            subject;
        if let Subject::Entry(_, name) = &subject {
            let Some((path, _)) = self.path(ino).await?.filter(|(_, old)| *old == ino) else { return Ok(()) };
            let path = joined(&path, name);
            if !self.is_outside(&path) {
                let targets =
                    [self.target(self.old, ino, name).await?, self.target(self.new, ino, name).await?];
                self.compare(path, targets).await?;
            }
        } else if !self.modified.contains_key(&ino)
            && let Some(old) = self.inode(self.old, ino).await?
            && let Some(new) = self.inode(self.new, ino).await?
        {
            let is_modified = match subject {
                Subject::Inode(_) => compared(&old) != compared(&new),
                // Background work moves and trims extents. It may rewrite the inode, but never these two fields.
                Subject::Extent(_) => (old.change, old.ctime) != (new.change, new.ctime),
                _ => true,
            };
            self.modified.extend(is_modified.then_some((ino, (new.kind, new.links, new.parent()))));
        }
        Ok(())
    }

    /// Takes a modified named stream for a modification of its file. Both are in one slot.
    async fn attribute_streams(&mut self) -> Result<(), FsError> {
        let parentless = self.modified.iter().filter(|(_, (.., parent))| parent.is_none());
        for slot in parentless.map(|(ino, _)| ino.slot()).collect::<BTreeSet<Slot>>() {
            let mut position = Some(Vec::new());
            while let Some(from) = position {
                let page = self.query(|map| streams_in(map, (self.new, slot), &from, PAGE)).await?;
                let page = page.unwrap_or_default();
                position = page.get(PAGE - 1).map(|(.., next)| next.clone());
                for (hidden, file, _) in page {
                    if self.modified.remove(&hidden).is_some()
                        && let Some(inode) = self.inode(self.new, file).await?
                    {
                        self.modified.insert(file, (inode.kind, inode.links, inode.parent()));
                    }
                }
            }
        }
        Ok(())
    }

    async fn path(&mut self, dir: InodeId) -> Result<Placed, FsError> {
        if self.paths.is_empty() || self.paths.len() > BATCH {
            self.paths = HashMap::from([(InodeId::ROOT, Some((Vec::new(), InodeId::ROOT)))]);
            (self.names, self.listed) = Default::default();
        }
        let (mut below, mut at) = (Vec::new(), dir);
        while !self.paths.contains_key(&at) {
            // Also ends a loop, which a view of the live files during renames can show.
            self.paths.insert(at, None);
            let Some(Inode { body: Body::Directory(body), .. }) = self.inode(self.new, at).await? else {
                break;
            };
            below.push((at, body.parent));
            at = body.parent;
        }
        for (ino, parent) in below.into_iter().rev() {
            let Some(Some((above, old_parent))) = self.paths.get(&parent).cloned() else { break };
            let mut position = self.listed.insert(parent).then_some(Cookie::START);
            while let Some(after) = position {
                let (entries, next) = self.entries(self.new, parent, after).await?;
                let subdirectories = entries.into_iter().filter(|entry| entry.kind == FileKind::Directory);
                self.names.extend(subdirectories.map(|entry| (entry.file.ino, entry.name)));
                position = next;
            }
            if let Some(name) = self.names.remove(&ino)
                && let Some((old, FileKind::Directory)) = self.target(self.old, old_parent, &name).await?
            {
                self.paths.insert(ino, Some((joined(&above, &name), old)));
            }
        }
        Ok(self.paths.get(&dir).cloned().flatten())
    }

    /// Reports a path that leads to different things. The index has the changes of what is the same on both sides.
    fn enter(&mut self, path: Vec<u8>, targets: [Target; 2]) -> Option<Level> {
        match targets {
            [old, new] if old == new => return None,
            [Some((_, was)), Some((_, kind))] if was == kind => {
                self.report(&path, ChangeKind::Modified, kind)
            }
            _ => {
                for (target, change) in targets.into_iter().zip([ChangeKind::Removed, ChangeKind::Added]) {
                    if let Some((_, kind)) = target {
                        self.report(&path, change, kind);
                    }
                }
            }
        }
        Some(Level { path, targets, side: 0, after: Cookie::START })
    }

    /// Compares what a path leads to on both sides, and everything below.
    async fn compare(&mut self, path: Vec<u8>, targets: [Target; 2]) -> Result<(), FsError> {
        let (mut levels, sides) = (Vec::from_iter(self.enter(path, targets)), [self.old, self.new]);
        while let Some(Level { path, targets, side, after }) = levels.pop() {
            let (entries, next) = match targets[side] {
                _ if self.is_outside(&path) => continue,
                Some((dir, FileKind::Directory)) => self.entries(sides[side], dir, after).await?,
                _ => (Vec::new(), None),
            };
            let rest = next.map(|after| (side, after)).or((side == 0).then_some((1, Cookie::START)));
            levels.extend(rest.map(|(side, after)| Level { path: path.clone(), targets, side, after }));
            for entry in entries {
                let mut below = [None; 2];
                below[side] = Some((entry.file.ino, entry.kind));
                if let Some((dir, FileKind::Directory)) = targets[1 - side] {
                    below[1 - side] = self.target(sides[1 - side], dir, &entry.name).await?;
                }
                if side == 0 || below[0].is_none() {
                    levels.extend(self.enter(joined(&path, &entry.name), below));
                }
            }
        }
        Ok(())
    }

    /// Reports the modified inodes under the paths that they have on both sides.
    async fn report_modified(&mut self) -> Result<(), FsError> {
        self.attribute_streams().await?;
        let (mut unnamed, mut parents) = (HashMap::new(), BTreeSet::new());
        for (ino, (kind, links, parent)) in std::mem::take(&mut self.modified) {
            if kind != FileKind::Directory {
                unnamed.extend((links > 0).then_some((ino, links)));
                parents.extend(parent.filter(|_| links == 1));
            } else if let Some((path, _)) = self.path(ino).await? {
                self.report(&path, ChangeKind::Modified, kind);
            }
        }
        for dir in parents {
            let mut position = Some(Cookie::START);
            while let Some(after) = position {
                let (entries, next) = self.entries(self.new, dir, after).await?;
                for entry in entries {
                    if unnamed.get(&entry.file.ino) == Some(&1) {
                        unnamed.remove(&entry.file.ino);
                        self.report_name(dir, &entry.name, (entry.file.ino, entry.kind)).await?;
                    }
                }
                position = next;
            }
        }
        let own: BTreeSet<Slot> = unnamed.keys().map(|ino| ino.slot()).collect();
        let others = self.slots.iter().filter(|slot| !own.contains(slot));
        let slots: Vec<Slot> = own.iter().chain(others).copied().collect();
        for slot in slots {
            let mut position = Some(Vec::new());
            while let Some(from) = position.filter(|_| !unnamed.is_empty()) {
                let page = self.query(|map| entries_in(map, (self.new, slot), &from, PAGE)).await?;
                let page = page.unwrap_or_default();
                position = page.get(PAGE - 1).map(|(.., next)| next.clone());
                for (dir, entry, _) in page {
                    let Some(links) = unnamed.remove(&entry.ino) else { continue };
                    unnamed.extend((links > 1).then_some((entry.ino, links - 1)));
                    self.report_name(dir, &entry.name, (entry.ino, entry.kind)).await?;
                }
            }
        }
        Ok(())
    }

    /// Reports a name of a modified file, if it has the same path on both sides.
    async fn report_name(
        &mut self,
        dir: InodeId,
        name: &Name,
        file: (InodeId, FileKind),
    ) -> Result<(), FsError> {
        if let Some((path, old)) = self.path(dir).await?
            && self.target(self.old, old, name).await? == Some(file)
        {
            self.report(&joined(&path, name), ChangeKind::Modified, file.1);
        }
        Ok(())
    }
}
