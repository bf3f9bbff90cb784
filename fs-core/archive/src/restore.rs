//! Restores an archived snapshot into a filesystem, from the root down, through the VFS interface.
//!
//! A restore can be repeated after any interruption: it takes the inodes that exist, and skips those that have their
//! creation time, which is set last. The root is the last to get its permissions, and so keeps users out until then.
//! Files' data are either copied at once, or declared as archived for `staged` to fill. A file with damaged data does
//! not stop the others, but the restore fails at its end.

use crate::format::{
    Attribute, AttributeKind, BLOCK_BYTES, BLOCK_PAGE_BITS, Block, Entry, INODE_PAGE_BITS, Item, List, Node,
    Stamp, Table, page_at,
};
use crate::packs::{Fetch, PackReader};
use crate::repository::Repository;
use crate::{ArchiveError, Progress, Result};
use bytes::Bytes;
use frontend::Frontend;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use types::{
    AclChange, Attr, ByteRange, Cred, Device, FileId, FileKind, FlagChange, Flags, FsError, FsId, Guard,
    InodeId, Mode, Name, Retention, SetAttr, SetTime, XattrName,
};
use vfs::{Ctx, NodeKind, Vfs};

/// Files of a directory, and blocks of a file, that are restored at a time.
const FILES_AT_ONCE: usize = 16;
const BLOCKS_AT_ONCE: usize = 8;
/// Pages of inodes in memory.
const PAGES_CACHED: usize = 4096;
/// The mode of an inode until it is complete.
const PRIVATE: Mode = Mode(0o700);
/// The system attribute of a bucket's directory, and the entry of the system directory that has the S3 state.
const BUCKET: &[u8] = b"s3.bucket";
const S3: &[u8] = b"s3";

/// What becomes of files' data.
#[derive(Clone, Copy)]
pub(crate) enum Data<'a> {
    /// They are written before a file is complete.
    Copied,
    /// They become archived extents.
    Declared(&'a Frontend),
}

pub(crate) struct Restorer<'a> {
    files: &'a dyn Vfs,
    data: Data<'a>,
    ctx: Ctx,
    packs: PackReader,
    table: &'a Table,
    progress: &'a Progress,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    pages: HashMap<u64, Arc<Vec<Node>>>,
    /// What has become of the files with several names, and of the directories of buckets.
    restored: HashMap<u64, FileId>,
    /// These are set at the end, since they would refuse further names and entries.
    protections: Vec<(FileId, Flags, Retention, Guard)>,
    /// The number of damaged files, and what is wrong with the first.
    damage: Option<(u64, String)>,
}

/// A directory that is being filled.
struct Level {
    node: Node,
    attr: Attr,
    /// The next page of its entries; its `rest` counts as the last.
    page: usize,
    subdirectories: VecDeque<(Name, u64)>,
    /// Its entries are named after the inode numbers of buckets.
    is_of_buckets: bool,
}

fn damaged(what: &str) -> ArchiveError {
    ArchiveError::Damaged(what.to_owned())
}

fn name_of(bytes: &Bytes) -> Result<Name> {
    Name::new(bytes.clone()).map_err(|_| damaged("it has an invalid name"))
}

/// Makes the root of an empty filesystem private, and gives it a creation time that cannot mark it as complete.
pub(crate) async fn close_root(files: &dyn Vfs, fs: FsId) -> Result<()> {
    let acl = Some(AclChange { acl: None, mode: PRIVATE });
    let btime = Some(types::Time { seconds: 0, nanoseconds: 1 });
    let set = SetAttr { uid: Some(0), gid: Some(0), mode: Some(PRIVATE), acl, btime, ..SetAttr::default() };
    let request = vfs::SetAttrOf { file: FileId::root(fs), open: None, set, if_ctime: None };
    Ok(files.setattr(&Ctx::new(Cred::root()), request).await.map(drop)?)
}

pub(crate) fn damaged_files(count: u64, first: &str) -> ArchiveError {
    damaged(&format!("{first}; all files but {count} are restored, and the log names those"))
}

impl<'a> Restorer<'a> {
    pub(crate) fn new(
        (files, data): (&'a dyn Vfs, Data<'a>),
        (repository, table): (&Repository, &'a Table),
        progress: &'a Progress,
    ) -> Restorer<'a> {
        let (ctx, state) = (Ctx::new(Cred::root()), Mutex::default());
        Restorer { files, data, ctx, packs: PackReader::new(repository), table, progress, state }
    }

    /// Restores everything but the attributes of the root.
    pub(crate) async fn below_root(self, fs: FsId) -> Result<()> {
        self.tree(InodeId::ROOT.0, FileId::root(fs)).await?;
        if let Some(ino) = self.table.system {
            let dir = self.files.system(&self.ctx, vfs::System { fs }).await?.dir;
            let (node, attr) = self.tree(ino, dir).await?;
            self.complete(&node, &attr).await?;
        }
        if let Some((count, first)) = self.state.lock().damage.take() {
            return Err(damaged_files(count, &first));
        }
        self.protect().await
    }

    /// Restores the attributes of the root, which lets users in.
    pub(crate) async fn root(self, fs: FsId) -> Result<()> {
        let attr = self.files.getattr(&self.ctx, vfs::GetAttr { file: FileId::root(fs) }).await?.attr;
        self.complete(&self.node(InodeId::ROOT.0).await?, &attr).await?;
        self.protect().await
    }

    async fn node(&self, ino: u64) -> Result<Node> {
        let key = ino >> INODE_PAGE_BITS;
        let known = self.state.lock().pages.get(&key).cloned();
        let nodes = match known {
            Some(nodes) => nodes,
            None => {
                let page = page_at(&self.table.pages, key).ok_or_else(|| damaged("an inode is missing"))?;
                let nodes = Arc::new(self.packs.page::<Node>(page, Fetch::Window).await?);
                let pages = &mut self.state.lock().pages;
                if pages.len() >= PAGES_CACHED {
                    pages.clear();
                }
                pages.insert(key, nodes.clone());
                nodes
            }
        };
        nodes.iter().find(|node| node.stamp.ino == ino).cloned().ok_or_else(|| damaged("an inode is missing"))
    }

    /// The items of a list's page, or of its `rest` after the last page.
    async fn items<T: Item + Clone>(&self, list: &List<T>, page: usize) -> Result<Vec<T>> {
        match list.pages.get(page) {
            Some(page) => self.packs.page(page, Fetch::Window).await,
            None => Ok(list.rest.clone()),
        }
    }

    /// Restores all that is below a directory. Returns the directory, which is not complete yet.
    async fn tree(&self, ino: u64, dir: FileId) -> Result<(Node, Attr)> {
        let level = |node, attr, is_of_buckets| Level {
            node,
            attr,
            page: 0,
            subdirectories: VecDeque::new(),
            is_of_buckets,
        };
        let attr = self.files.getattr(&self.ctx, vfs::GetAttr { file: dir }).await?.attr;
        let (mut levels, mut above) = (vec![level(self.node(ino).await?, attr, false)], HashSet::from([ino]));
        while let Some(mut current) = levels.pop() {
            if let Some((name, ino)) = current.subdirectories.pop_front() {
                if !above.insert(ino) {
                    return Err(damaged("a directory contains itself"));
                }
                let node = self.node(ino).await?;
                let attr = self.create(current.attr.file, &name, &node).await?;
                let is_of_buckets =
                    Some(current.node.stamp.ino) == self.table.system && name.as_bytes() == S3;
                levels.extend([current, level(node, attr, is_of_buckets)]);
            } else if current.page <= current.node.entries.pages.len() {
                self.fill(&mut current).await?;
                levels.push(current);
            } else if levels.is_empty() {
                return Ok((current.node, current.attr));
            } else {
                above.remove(&current.node.stamp.ino);
                self.complete(&current.node, &current.attr).await?;
            }
        }
        Err(FsError::Io.into())
    }

    /// Restores the next page of a directory's entries, except for subdirectories.
    async fn fill(&self, level: &mut Level) -> Result<()> {
        let (dir, entries) = (level.attr.file, self.items(&level.node.entries, level.page).await?);
        level.page += 1;
        for some in entries.chunks(FILES_AT_ONCE) {
            let mut single = Vec::new();
            for Entry { name, ino } in some {
                // The rest of the system directory is about the clients of the cluster that uploaded it.
                if Some(level.node.stamp.ino) == self.table.system && name != S3 {
                    continue;
                }
                let name = if level.is_of_buckets { self.renumbered(name) } else { Some(name.clone()) };
                let Some(name) = name else { continue };
                let (name, node) = (name_of(&name)?, self.node(*ino).await?);
                match (node.stamp.kind, node.stamp.links) {
                    (FileKind::Directory, _) => level.subdirectories.push_back((name, *ino)),
                    (_, 1) => single.push(self.file(dir, name, node)),
                    _ => self.link(dir, name, node).await?,
                }
            }
            try_join_all(single).await?;
        }
        Ok(())
    }

    /// The name of a bucket's state now. `None` for other entries, such as undelivered events.
    fn renumbered(&self, name: &[u8]) -> Option<Bytes> {
        let old = u64::from_str_radix(std::str::from_utf8(name).ok()?, 16).ok()?;
        self.state.lock().restored.get(&old).map(|dir| format!("{:016x}", dir.ino.0).into())
    }

    async fn link(&self, dir: FileId, name: Name, node: Node) -> Result<()> {
        let ino = node.stamp.ino;
        let known = self.state.lock().restored.get(&ino).copied();
        let Some(file) = known else {
            let file = self.file(dir, name, node).await?;
            self.state.lock().restored.insert(ino, file);
            return Ok(());
        };
        if self.existing(dir, &name).await?.is_none() {
            self.files.link(&self.ctx, vfs::Link { file, dir, name }).await?;
        }
        Ok(())
    }

    async fn file(&self, dir: FileId, name: Name, node: Node) -> Result<FileId> {
        let attr = self.create(dir, &name, &node).await?;
        match self.complete(&node, &attr).await {
            Err(ArchiveError::Damaged(why)) => {
                tracing::warn!(?name, inode = attr.file.ino.0, why, "cannot restore a damaged file");
                self.state.lock().damage.get_or_insert((0, why)).0 += 1;
            }
            completed => completed?,
        }
        Ok(attr.file)
    }

    async fn existing(&self, dir: FileId, name: &Name) -> Result<Option<Attr>> {
        match self.files.lookup(&self.ctx, vfs::Lookup { dir, name: name.clone() }).await {
            Err(FsError::NotFound) => Ok(None),
            // `.snapshots` is another filesystem.
            found => Ok(Some(found?.attr).filter(|attr| attr.file.fs == dir.fs)),
        }
    }

    async fn create(&self, dir: FileId, name: &Name, node: &Node) -> Result<Attr> {
        let (files, ctx, Stamp { kind, uid, gid, device: (major, minor), .. }) =
            (self.files, &self.ctx, &node.stamp);
        match self.existing(dir, name).await? {
            Some(attr) if attr.kind == *kind => return Ok(attr),
            Some(_) => return Err(ArchiveError::Conflict(format!("{name} was created during the restore"))),
            None => {}
        }
        let (name, mode, device) = (name.clone(), PRIVATE, Device { major: *major, minor: *minor });
        let set = SetAttr { uid: Some(*uid), gid: Some(*gid), ..SetAttr::default() };
        let kind = match kind {
            FileKind::Directory => {
                return Ok(files.mkdir(ctx, vfs::Mkdir { dir, name, mode, set }).await?.attr);
            }
            FileKind::Symlink => {
                return Ok(files
                    .symlink(ctx, vfs::Symlink { dir, name, target: node.target.clone(), set })
                    .await?
                    .attr);
            }
            FileKind::File => NodeKind::File,
            FileKind::Fifo => NodeKind::Fifo,
            FileKind::Socket => NodeKind::Socket,
            FileKind::CharDevice => NodeKind::CharDevice(device),
            FileKind::BlockDevice => NodeKind::BlockDevice(device),
        };
        Ok(files.mknod(ctx, vfs::Mknod { dir, name, kind, mode, set }).await?.attr)
    }

    async fn set(&self, file: FileId, set: SetAttr) -> Result<()> {
        Ok(self
            .files
            .setattr(&self.ctx, vfs::SetAttrOf { file, open: None, set, if_ctime: None })
            .await
            .map(drop)?)
    }

    /// Gives an inode everything but its entries and its protection.
    async fn complete(&self, node: &Node, attr: &Attr) -> Result<()> {
        let (file, stamp, mut attributes) = (attr.file, &node.stamp, Vec::new());
        for page in 0..=node.attributes.pages.len() {
            attributes.extend(self.items(&node.attributes, page).await?);
        }
        if attr.btime != stamp.btime {
            self.set_attributes(file, &attributes, AttributeKind::Outdated).await?;
            if stamp.kind == FileKind::File {
                self.data(file, node).await?;
            }
            if (attr.uid, attr.gid) != (stamp.uid, stamp.gid) {
                self.set(file, SetAttr { uid: Some(stamp.uid), gid: Some(stamp.gid), ..SetAttr::default() })
                    .await?;
            }
            for stream in &node.streams {
                self.stream(file, stream).await?;
            }
            self.set_attributes(file, &attributes, AttributeKind::System).await?;
            self.set_attributes(file, &attributes, AttributeKind::Extended).await?;
            self.set(file, last_attributes(stamp)).await?;
        }
        let (mut state, flags) = (self.state.lock(), Flags(stamp.flags & Flags::PROTECTING.0));
        if attributes.iter().any(|it| it.kind != AttributeKind::Extended && it.name == BUCKET) {
            state.restored.insert(stamp.ino, file);
        }
        if flags.0 != 0 || node.retention != Retention::default() || node.guard != Guard::default() {
            state.protections.push((file, flags, node.retention, node.guard));
        }
        self.progress.add(stamp.used);
        Ok(())
    }

    async fn set_attributes(&self, file: FileId, all: &[Attribute], kind: AttributeKind) -> Result<()> {
        for Attribute { name, value, .. } in all.iter().filter(|it| it.kind == kind) {
            let value = value.clone();
            if kind == AttributeKind::Extended {
                let name = XattrName::new(name.clone()).map_err(|_| damaged("it has an invalid name"))?;
                self.files
                    .setxattr(&self.ctx, vfs::SetXattr { file, name, value, how: vfs::SetXattrHow::Either })
                    .await?;
            } else {
                let (name, value) = (name_of(name)?, Some(value));
                let request = vfs::SetSystem { file, name, value, if_content: None, if_value: None };
                self.files.setsystem(&self.ctx, request).await?;
            }
        }
        Ok(())
    }

    async fn stream(&self, file: FileId, entry: &Entry) -> Result<()> {
        let name = name_of(&entry.name)?;
        let known =
            self.files.list_streams(&self.ctx, vfs::ListStreams { file, only: Some(name.clone()) }).await?;
        let hidden = match known.into_iter().next() {
            Some(stream) => stream,
            None => self.files.create_stream(&self.ctx, vfs::CreateStream { file, name }).await?,
        };
        let node = self.node(entry.ino).await?;
        self.progress.add(node.stamp.used);
        self.data(hidden.attr.file, &node).await
    }

    /// Gives a file its data and its size. That also counts as a change of an empty file's data.
    async fn data(&self, file: FileId, node: &Node) -> Result<()> {
        let has_size = match self.data {
            Data::Copied => self.copy(file, node).await.map(|()| false)?,
            Data::Declared(frontend) => self.declare(frontend, file, node).await? == Some(node.stamp.size),
        };
        if has_size {
            return Ok(());
        }
        self.set(file, SetAttr { size: Some(node.stamp.size), ..SetAttr::default() }).await
    }

    /// Declares every range that may have data, and returns the end of the last. It may include holes.
    async fn declare(&self, frontend: &Frontend, file: FileId, node: &Node) -> Result<Option<u64>> {
        const PAGE_BYTES: u64 = BLOCK_BYTES << BLOCK_PAGE_BITS;
        let (Stamp { ino, size, used, .. }, pages) = (&node.stamp, &node.blocks.pages);
        let range = |number: u64, bytes: u64| {
            let offset = number.saturating_mul(bytes);
            ByteRange { offset, end: offset.saturating_add(bytes).min(*size) }
        };
        // The pages of a file without holes need not be read.
        if !pages.is_empty() && used >= size && pages.len() as u64 == size.div_ceil(PAGE_BYTES) {
            frontend.archive_restore().declare_archived(file, *ino, &[range(0, *size)]).await?;
            return Ok(Some(*size));
        }
        let mut end = None;
        for page in 0..=pages.len() {
            let mut ranges: Vec<ByteRange> = match (self.items(&node.blocks, page).await, pages.get(page)) {
                // Reads of it will fail.
                (Err(ArchiveError::Damaged(_)), Some(page)) => vec![range(page.key, PAGE_BYTES)],
                (blocks, _) => blocks?.iter().map(|block| range(block.index, BLOCK_BYTES)).collect(),
            };
            ranges.dedup_by(|next, last| {
                let adjoins = last.end == next.offset;
                last.end = if adjoins { next.end } else { last.end };
                adjoins
            });
            frontend.archive_restore().declare_archived(file, *ino, &ranges).await?;
            end = ranges.last().map(|last| last.end).or(end);
        }
        Ok(end)
    }

    async fn copy(&self, file: FileId, node: &Node) -> Result<()> {
        for page in 0..=node.blocks.pages.len() {
            for blocks in self.items(&node.blocks, page).await?.chunks(BLOCKS_AT_ONCE) {
                let reads: Vec<_> = blocks.iter().map(|it| self.packs.block(*it, Fetch::Window)).collect();
                for (Block { index, .. }, runs) in blocks.iter().zip(try_join_all(reads).await?) {
                    for (at, data) in runs {
                        let offset =
                            vfs::WriteOffset::At(index.saturating_mul(BLOCK_BYTES).saturating_add(at.into()));
                        let durability = vfs::Durability::Unstable;
                        self.files
                            .write(&self.ctx, vfs::Write { file, open: None, offset, data, durability })
                            .await?;
                    }
                }
            }
        }
        self.files.commit(&self.ctx, vfs::Commit { file, range: ByteRange::ALL }).await?;
        Ok(())
    }

    async fn protect(&self) -> Result<()> {
        let protections = std::mem::take(&mut self.state.lock().protections);
        for (file, flags, retention, guard) in protections {
            let now = self.files.getsystem(&self.ctx, vfs::GetSystem { file }).await?;
            if Flags(now.attr.flags.0 & Flags::PROTECTING.0) != flags {
                self.set(file, SetAttr { flags: Some(FlagChange::of(flags, true)), ..SetAttr::default() })
                    .await?;
            }
            if now.retention != retention {
                self.files
                    .retain(&self.ctx, vfs::Retain { file, retention, bypass: false, seen: None })
                    .await?;
            }
            if now.guard != guard {
                self.files.set_guard(&self.ctx, vfs::SetGuard { dir: file, guard: Some(guard) }).await?;
            }
        }
        Ok(())
    }
}

/// Permissions, flags and times. The creation time marks the inode as complete.
fn last_attributes(stamp: &Stamp) -> SetAttr {
    let (mode, mask) = (Mode(stamp.mode), Flags::SETTABLE.without(Flags::PROTECTING));
    SetAttr {
        mode: (stamp.kind != FileKind::Symlink).then_some(mode),
        acl: stamp.acl.clone().map(|acl| AclChange { acl: Some(Arc::new(acl)), mode }),
        flags: Some(FlagChange { mask, values: Flags(stamp.flags & mask.0) }),
        atime: Some(SetTime::At(stamp.atime)),
        mtime: Some(SetTime::At(stamp.mtime)),
        btime: Some(stamp.btime),
        ..SetAttr::default()
    }
}
