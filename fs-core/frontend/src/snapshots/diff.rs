//! The paths that differ between a snapshot and a later one, or the live filesystem.
//!
//! The index of copies names the entries and inodes that changed. A changed entry is compared in full, with all
//! that is below it, if its directory has the same path on both sides; otherwise a changed entry further up covers
//! it. A modified file with one name is searched for in its primary parent. An inode does not record other names,
//! so these are searched for slot by slot, first in its own.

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
/// The limit on changed inodes, on changed entries, and on reported paths.
const CHANGES_MAX: usize = 1_000_000;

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

/// What has changed of an inode.
#[derive(Clone, Copy, Default)]
struct Touched {
    record: bool,
    extents: bool,
    attributes: bool,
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
    /// The paths of directories; `None` if it is not the same on both sides. The root's is empty.
    paths: HashMap<InodeId, Option<Vec<u8>>>,
    /// The names of the subdirectories of the directories listed so far, on the newer side.
    names: HashMap<InodeId, Name>,
    listed: BTreeSet<InodeId>,
    changes: BTreeSet<PathChange>,
}

impl Snapshots<'_> {
    /// The paths that differ between the snapshot `from` and the later snapshot `to`, or the live files, in order.
    ///
    /// # Errors
    /// [`FsError::NotFound`]; [`FsError::Invalid`] if `to` is older; [`FsError::FileTooLarge`] beyond a million
    /// changes; [`FsError::Busy`] during a restore.
    #[env::boxed]
    pub async fn diff_snapshots(
        &self,
        fs: FsId,
        from: &str,
        to: Option<&str>,
    ) -> Result<Vec<PathChange>, FsError> {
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
            paths: HashMap::from([(InodeId::ROOT, Some(Vec::new()))]),
            names: HashMap::new(),
            listed: BTreeSet::new(),
            changes: BTreeSet::new(),
        };
        diff.run(first, end).await?;
        // Reads take the files of a snapshot that is deleted meanwhile for missing.
        for side in [diff.old, diff.new] {
            self.state.live_of(side).map_err(|_| FsError::NotFound)?;
        }
        Ok(diff.changes.into_iter().collect())
    }
}

fn joined(dir: &[u8], name: &Name) -> Vec<u8> {
    [dir, b"/", name.as_bytes()].concat()
}

/// The attributes that count as a modification.
fn compared(inode: &Inode) -> Attr {
    let (attr, never) = (inode::attr_of(FileId::root(FsId(0)), inode), Time::default());
    Attr { links: 0, used: 0, change: 0, project: 0, atime: never, ctime: never, device: attr.rdev(), ..attr }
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

    /// All entries of `target`, if it is a directory.
    async fn entries(&self, fs: FsId, target: Target) -> Result<Vec<(Name, InodeId, FileKind)>, FsError> {
        let (mut all, mut after) = (Vec::new(), Cookie::START);
        let Some((ino, FileKind::Directory)) = target else { return Ok(all) };
        loop {
            let (dir, root) = (FileId { fs, ino }, Cred::root());
            let page = self.query(|map| directory::list(map, &root, dir, after, PAGE, |_, _| false)).await?;
            let Some((page, end)) = page else { return Ok(all) };
            after = page.last().map_or(after, |last| last.cookie);
            all.extend(page.into_iter().map(|entry| (entry.name, entry.file.ino, entry.kind)));
            if end {
                return Ok(all);
            }
        }
    }

    fn report(&mut self, path: &[u8], change: ChangeKind, kind: FileKind) -> Result<(), FsError> {
        let path = if path.is_empty() { b"/".to_vec() } else { path.to_vec() };
        self.changes.insert(PathChange { path, change, kind });
        if self.changes.len() > CHANGES_MAX { Err(FsError::FileTooLarge) } else { Ok(()) }
    }

    async fn run(&mut self, first: u32, end: u32) -> Result<(), FsError> {
        let (entries, inodes) = self.read_index(first, end).await?;
        for (ino, touched) in inodes {
            let (old, new) = (self.inode(self.old, ino).await?, self.inode(self.new, ino).await?);
            // Moving data changes extents, but not their inode.
            let differs = touched.attributes || touched.extents && touched.record;
            if let Some((old, new)) = old.zip(new)
                && (differs || compared(&old) != compared(&new))
            {
                self.modified.insert(ino, (new.kind, new.links, new.parent()));
            }
        }
        self.attribute_streams().await?;
        for (dir, name) in entries {
            if let Some(path) = self.path(dir).await? {
                let old = self.target(self.old, dir, &name).await?;
                let new = self.target(self.new, dir, &name).await?;
                if old != new {
                    self.compare(joined(&path, &name), old, new).await?;
                }
            }
        }
        self.report_modified().await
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

    /// The entries and inodes that have a copy with a number in `first..end`.
    async fn read_index(
        &self,
        first: u32,
        end: u32,
    ) -> Result<(BTreeSet<(InodeId, Name)>, BTreeMap<InodeId, Touched>), FsError> {
        let (mut entries, mut inodes) = (BTreeSet::new(), BTreeMap::<InodeId, Touched>::new());
        for &slot in &self.slots {
            let mut position = Some(Bytes::new());
            while let Some(from) = position {
                let page = |map: &dyn OrderedMap| {
                    let found = changed_keys(map, (self.live, slot), first..end, &from, PAGE)?;
                    let mut subjects = Vec::new();
                    for changed in &found {
                        let Some(subject) = changed.subject() else { continue };
                        let differs =
                            value_in(map, &changed.key, first)? != value_in(map, &changed.key, end)?;
                        subjects.push((subject, differs));
                    }
                    Ok((subjects, found.get(PAGE - 1).map(|last| last.next())))
                };
                let (subjects, next) = self.query(page).await?.ok_or(FsError::Stale)?;
                for (subject, differs) in subjects {
                    match subject {
                        Subject::Inode(ino) => inodes.entry(ino).or_default().record = true,
                        Subject::Extent(ino) => inodes.entry(ino).or_default().extents |= differs,
                        Subject::Attribute(ino) => inodes.entry(ino).or_default().attributes |= differs,
                        Subject::Entry(dir, name) => entries.extend(differs.then_some((dir, name))),
                    }
                }
                if entries.len().max(inodes.len()) > CHANGES_MAX {
                    return Err(FsError::FileTooLarge);
                }
                position = next;
            }
        }
        Ok((entries, inodes))
    }

    /// The path of a directory, if it is the same on both sides.
    async fn path(&mut self, dir: InodeId) -> Result<Option<Vec<u8>>, FsError> {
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
            let Some(Some(above)) = self.paths.get(&parent).cloned() else { break };
            if self.listed.insert(parent) {
                let entries = self.entries(self.new, Some((parent, FileKind::Directory))).await?;
                let subdirectories = entries.into_iter().filter(|(.., kind)| *kind == FileKind::Directory);
                self.names.extend(subdirectories.map(|(name, ino, _)| (ino, name)));
            }
            if let Some(name) = self.names.remove(&ino)
                && self.target(self.old, parent, &name).await? == Some((ino, FileKind::Directory))
            {
                self.paths.insert(ino, Some(joined(&above, &name)));
            }
        }
        Ok(self.paths.get(&dir).cloned().flatten())
    }

    /// Compares what a path leads to on both sides, and everything below.
    async fn compare(&mut self, path: Vec<u8>, old: Target, new: Target) -> Result<(), FsError> {
        let mut left = vec![(path, old, new)];
        while let Some((path, old, new)) = left.pop() {
            match (old, new) {
                (Some((one, was)), Some((other, kind))) if was == kind => {
                    if one != other || self.modified.contains_key(&one) {
                        self.report(&path, ChangeKind::Modified, kind)?;
                    }
                }
                _ => {
                    for (side, change) in [(old, ChangeKind::Removed), (new, ChangeKind::Added)] {
                        side.map_or(Ok(()), |(_, kind)| self.report(&path, change, kind))?;
                    }
                }
            }
            let mut children = BTreeMap::<Name, (Target, Target)>::new();
            for (name, ino, kind) in self.entries(self.old, old).await? {
                children.entry(name).or_default().0 = Some((ino, kind));
            }
            for (name, ino, kind) in self.entries(self.new, new).await? {
                children.entry(name).or_default().1 = Some((ino, kind));
            }
            left.extend(children.into_iter().map(|(name, (old, new))| (joined(&path, &name), old, new)));
        }
        Ok(())
    }

    /// Reports the modified inodes under the paths that they have on both sides.
    async fn report_modified(&mut self) -> Result<(), FsError> {
        let (mut unnamed, mut parents) = (HashMap::new(), BTreeSet::new());
        for (ino, (kind, links, parent)) in std::mem::take(&mut self.modified) {
            if kind != FileKind::Directory {
                unnamed.extend((links > 0).then_some((ino, links)));
                parents.extend(parent.filter(|_| links == 1));
            } else if let Some(path) = self.path(ino).await? {
                self.report(&path, ChangeKind::Modified, kind)?;
            }
        }
        for dir in parents {
            for (name, ino, kind) in self.entries(self.new, Some((dir, FileKind::Directory))).await? {
                if unnamed.get(&ino) == Some(&1) {
                    unnamed.remove(&ino);
                    self.report_name(dir, &name, (ino, kind)).await?;
                }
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
        match self.path(dir).await? {
            Some(path) if self.target(self.old, dir, name).await? == Some(file) => {
                self.report(&joined(&path, name), ChangeKind::Modified, file.1)
            }
            _ => Ok(()),
        }
    }
}
