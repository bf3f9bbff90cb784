//! Answers requests from the nodes of a tree, with the results that the daemon will arrive at.
//!
//! Only the common cases are here. Anything else, and every refusal of access, is left to the daemon. No local inode
//! has a flag or a second name, and only an existing root may have extended attributes.

use super::permissions::{self, audits_reads};
use super::{Body, KERNEL_TTL, NODES_MAX, Node, State, Tree};
use bytes::Bytes;
use std::collections::HashMap;
use types::limits::{IO_BYTES_MAX, SYMLINK_BYTES_MAX};
use types::{
    AccessMask, Attr, Cred, Device, FileId, FileKind, FsError, Mode, Name, RECYCLE_BIN_NAME, SNAPSHOTS_NAME,
    SetAttr, SetTime, Time, right,
};
use vfs::*;

/// A larger file is released.
const FILE_BYTES_MAX: u64 = IO_BYTES_MAX as u64;
/// So is one that has been appended to in more steps.
const APPENDS_MAX: usize = 16;
const MODIFY: AccessMask = AccessMask::WRITE.union(AccessMask::EXECUTE);

/// Why a request has no local result.
pub(super) enum Stop {
    /// It fails.
    Error(FsError),
    /// It is for the daemon.
    Forward,
    /// Try again when the log has reached this position.
    Wait(u64),
    /// It would remove a file that is open.
    InUse,
}

pub(super) type Local<T> = Result<T, Stop>;

fn require(condition: bool) -> Local<()> {
    if condition { Ok(()) } else { Err(Stop::Forward) }
}

fn allow(cred: &Cred, attr: &Attr, mask: AccessMask) -> Local<()> {
    require(access::granted(cred, &attr.into()).contains(mask))
}

/// An ACL has a separate right for adding directories.
fn allow_adding(cred: &Cred, dir: &Attr, kind: FileKind) -> Local<()> {
    require(kind != FileKind::Directory || access::rights(cred, &dir.into()) & right::APPEND_DATA != 0)
}

fn touch(attr: &mut Attr, now: Time) {
    (attr.ctime, attr.change) = (now, now.next_change(attr.change));
    attr.set_windows_ctime(None);
}

impl State {
    fn node(&self, file: FileId) -> Local<&Node> {
        self.nodes.get(&file).ok_or(Stop::Forward)
    }

    /// The node of an entry of `dir`, unless that is the root of another tree.
    fn child(&self, dir: FileId, file: FileId) -> Local<&Node> {
        let node = self.node(file)?;
        require(node.root == self.node(dir)?.root)?;
        Ok(node)
    }

    /// Leaves an existing root to the daemon.
    fn require_new(&self, file: FileId) -> Local<()> {
        require(self.trees.get(&file).is_none_or(|tree| tree.is_new))
    }

    fn node_mut(&mut self, file: FileId) -> Local<&mut Node> {
        self.nodes.get_mut(&file).ok_or(Stop::Forward)
    }

    fn tree(&mut self, root: FileId) -> Local<&mut Tree> {
        self.trees.get_mut(&root).ok_or(Stop::Forward)
    }

    /// The root above `file`, and the caller as the daemon sees it, if the tree is the caller's.
    fn caller(&self, ctx: &Ctx, file: FileId) -> Local<(FileId, Cred)> {
        let root = self.node(file)?.root;
        let tree = self.trees.get(&root).filter(|tree| tree.ctx.cred == ctx.cred).ok_or(Stop::Forward)?;
        Ok((root, tree.cred.clone()))
    }

    /// The time for a change, if the log can take one. Nothing may fail after this.
    fn begin_change(&mut self, root: FileId) -> Local<Time> {
        match self.log.first().filter(|_| self.log.is_full()) {
            Some(first) => Err(Stop::Wait(first.position)),
            None => Ok(self.tree(root)?.tick()),
        }
    }

    /// The inode that `name` leads to, for a caller with `mask` on the directory.
    fn entry(&self, cred: &Cred, (dir, name): (FileId, &Name), mask: AccessMask) -> Local<Option<FileId>> {
        let Node { attr, body: Body::Directory(entries), .. } = self.node(dir)? else {
            return Err(Stop::Forward);
        };
        for reserved in [SNAPSHOTS_NAME, RECYCLE_BIN_NAME] {
            require(!name.as_bytes().eq_ignore_ascii_case(reserved.as_bytes()))?;
        }
        allow(cred, attr, mask)?;
        Ok(entries.get(name).copied())
    }

    /// Adds an entry for an inode of this kind, or without `file` removes one.
    fn edit(
        &mut self,
        (dir, name): (FileId, &Name),
        file: Option<FileId>,
        kind: FileKind,
        now: Time,
    ) -> Local<DirChange> {
        let Node { attr, body: Body::Directory(entries), .. } = self.node_mut(dir)? else {
            return Err(Stop::Forward);
        };
        let (before, links) = (attr.change, u32::from(kind == FileKind::Directory));
        if let Some(file) = file {
            entries.insert(name.clone(), file);
            attr.links += links;
        } else {
            entries.remove(name);
            attr.links -= links;
        }
        (attr.size, attr.mtime) = (entries.len() as u64, now);
        touch(attr, now);
        Ok(DirChange { before, after: attr.change, atomic: true })
    }

    pub(super) fn getattr(&self, file: FileId) -> Local<GetAttrReply> {
        Ok(GetAttrReply { attr: self.node(file)?.attr.clone(), trust: KERNEL_TTL })
    }

    pub(super) fn find(&self, ctx: &Ctx, dir: FileId, name: &Name) -> Local<FindReply> {
        let (_, cred) = self.caller(ctx, dir)?;
        let Some(file) = self.entry(&cred, (dir, name), AccessMask::EXECUTE)? else {
            return Ok(FindReply::Missing { trust: KERNEL_TTL });
        };
        let attr = self.child(dir, file)?.attr.clone();
        Ok(FindReply::Entry(LookupReply { attr, trust: KERNEL_TTL, name_trust: KERNEL_TTL }))
    }

    pub(super) fn access(&self, ctx: &Ctx, &Access { file, mask }: &Access) -> Local<AccessReply> {
        let ((_, cred), attr) = (self.caller(ctx, file)?, &self.node(file)?.attr);
        allow(&cred, attr, mask)?;
        Ok(AccessReply { granted: mask, attr: attr.clone() })
    }

    pub(super) fn listxattr(&self, file: FileId) -> Local<ListXattrReply> {
        self.require_new(file)?;
        Ok(ListXattrReply { names: Vec::new() })
    }

    pub(super) fn readlink(&self, file: FileId) -> Local<ReadLinkReply> {
        let Body::Symlink(target) = &self.node(file)?.body else { return Err(Stop::Forward) };
        Ok(ReadLinkReply { target: target.clone() })
    }

    pub(super) fn getxattr(&self, request: &GetXattr) -> Local<GetXattrReply> {
        self.require_new(request.file)?;
        // The kernel asks for these by itself. Others may have to be refused.
        require(request.name.as_bytes().starts_with(b"security."))?;
        Err(Stop::Error(FsError::NoAttribute))
    }

    pub(super) fn create(
        &mut self,
        ctx: &Ctx,
        (dir, name): (FileId, &Name),
        new: NewInode,
        (asked, set): (Mode, &SetAttr),
    ) -> Local<CreateReply> {
        let (root, cred) = self.caller(ctx, dir)?;
        require(*set == SetAttr { mode_before_umask: set.mode_before_umask, ..SetAttr::default() })?;
        require(self.entry(&cred, (dir, name), MODIFY)?.is_none())?;
        let (kind, size, body) = match &new {
            NewInode::File => (FileKind::File, 0, Body::File { content: Some(Vec::new()), appends: 0 }),
            NewInode::Directory => (FileKind::Directory, 0, Body::Directory(HashMap::new())),
            NewInode::Symlink(target) => {
                require((1..=SYMLINK_BYTES_MAX).contains(&target.len()) && !target.contains(&0))?;
                (FileKind::Symlink, target.len() as u64, Body::Symlink(target.clone()))
            }
        };
        let parent = &self.node(dir)?.attr;
        allow_adding(&cred, parent, kind)?;
        let (inherited, mode) =
            permissions::inherit(&cred, parent, kind, asked, set.mode_before_umask).ok_or(Stop::Forward)?;
        if self.nodes.len() >= NODES_MAX {
            self.release(root);
            return Err(Stop::Forward);
        }
        let Some(&file) = self.tree(root)?.numbers.front() else {
            self.log.reserve(root);
            return Err(Stop::Wait(self.log.end()));
        };
        let now = self.begin_change(root)?;
        let tree = self.tree(root)?;
        tree.numbers.pop_front();
        tree.directories.extend((kind == FileKind::Directory).then_some(file));
        let attr = Attr {
            file,
            links: if kind == FileKind::Directory { 2 } else { 1 },
            device: Device::default(),
            size,
            used: 0,
            atime: now,
            mtime: now,
            ctime: now,
            windows_ctime_ticks: None,
            btime: now,
            change: 1,
            content: 1,
            ..inherited
        };
        self.nodes.insert(file, Node { root, attr: attr.clone(), body, opens: Vec::new() });
        let change = TreeChange::Create { dir, name: name.clone(), file, kind: new, mode };
        self.log.add(root, (now, change), &[], 0);
        Ok(CreateReply { attr, dir: self.edit((dir, name), Some(file), kind, now)? })
    }

    /// `register` enters the open in the mount's table.
    pub(super) fn open(
        &mut self,
        ctx: &Ctx,
        request: &Open,
        register: impl Fn(FileId) -> OpenId,
    ) -> Local<OpenReply> {
        let Open { target, access, deny, create, truncate, reclaim, .. } = request;
        require(*deny == OpenAccess::default() && !reclaim)?;
        let (attr, dir) = match (target, create) {
            (OpenTarget::Entry { dir, name }, Some(Create { how, mode, set })) => {
                require(!matches!(how, CreateHow::Exclusive(_)))?;
                let created = self.create(ctx, (*dir, name), NewInode::File, (*mode, set))?;
                (created.attr, Some(created.dir))
            }
            (OpenTarget::File(file), None) => {
                let ((_, cred), attr) = (self.caller(ctx, *file)?, &self.node(*file)?.attr);
                require(attr.kind == FileKind::File && !truncate && !(access.read && audits_reads(attr)))?;
                for (is_wanted, mask) in [(access.read, AccessMask::READ), (access.write, AccessMask::WRITE)]
                {
                    if is_wanted {
                        allow(&cred, attr, mask)?;
                    }
                }
                (attr.clone(), None)
            }
            _ => return Err(Stop::Forward),
        };
        let open = register(attr.file);
        self.opens.insert(open, (attr.file, *access));
        self.node_mut(attr.file)?.opens.push(open);
        Ok(OpenReply { open, attr, created: dir.is_some(), dir, trust: KERNEL_TTL })
    }

    /// What a local open of `file` may do.
    fn access_of(&self, file: FileId, open: Option<OpenId>) -> Local<OpenAccess> {
        let opened = open.and_then(|open| self.opens.get(&open)).filter(|(opened, _)| *opened == file);
        opened.map(|(_, access)| *access).ok_or(Stop::Forward)
    }

    pub(super) fn read(&self, &Read { file, open, offset, length }: &Read) -> Local<ReadReply> {
        require(self.access_of(file, open)?.read && !audits_reads(&self.node(file)?.attr))?;
        let Body::File { content: Some(content), .. } = &self.node(file)?.body else {
            return Err(Stop::Forward);
        };
        let within = |at: u64| at.min(content.len() as u64) as usize;
        let range = within(offset)..within(offset.saturating_add(length.into()));
        Ok(ReadReply { end: range.end == content.len(), data: Bytes::copy_from_slice(&content[range]) })
    }

    pub(super) fn write(
        &mut self,
        Write { file, open, offset, data, durability }: &Write,
    ) -> Local<WriteReply> {
        let &Node { root, attr: Attr { uid, mode, size, .. }, body: Body::File { appends, .. }, .. } =
            self.node(*file)?
        else {
            return Err(Stop::Forward);
        };
        let end = size + data.len() as u64;
        require(self.access_of(*file, *open)?.write && *durability == Durability::Unstable)?;
        require(*offset == WriteOffset::End || *offset == WriteOffset::At(size))?;
        require(end > size && end <= FILE_BYTES_MAX && appends < APPENDS_MAX)?;
        require(
            access::owns(&self.tree(root)?.cred, uid) && mode.0 & (access::SETUID | access::SETGID) == 0,
        )?;
        let now = self.begin_change(root)?;
        let change = TreeChange::Append { file: *file, offset: size as u32, length: data.len() as u32 };
        let is_step = self.log.add(root, (now, change), data, 0);
        let Node { attr, body, .. } = self.node_mut(*file)?;
        (attr.size, attr.used, attr.mtime) = (end, end, now);
        touch(attr, now);
        attr.content = attr.change;
        if let Body::File { content, appends } = body {
            *appends += usize::from(is_step);
            if let Some(content) = content {
                content.extend_from_slice(data);
                self.cached_bytes += data.len();
                self.cached.extend((size == 0).then_some(*file));
                self.trim_cache();
            }
        }
        Ok(WriteReply { offset: size, durability: Durability::Unstable, verifier: Verifier([0; 8]) })
    }

    pub(super) fn setattr(
        &mut self,
        ctx: &Ctx,
        SetAttrOf { file, set, if_ctime, .. }: &SetAttrOf,
    ) -> Local<GetAttrReply> {
        let ((root, cred), old) = (self.caller(ctx, *file)?, &self.node(*file)?.attr);
        let &SetAttr { mode, uid, gid, atime, mtime, .. } = set;
        let is_valid = |time| !matches!(time, Some(SetTime::At(Time { nanoseconds: 1_000_000_000.., .. })));
        require(*set == SetAttr { mode, uid, gid, atime, mtime, ..SetAttr::default() })?;
        require(*set != SetAttr::default() && if_ctime.is_none() && is_valid(atime) && is_valid(mtime))?;
        require(access::owns(&cred, old.uid) && (mode.is_none() || old.kind != FileKind::Symlink))?;
        let keeps_owners = uid.is_none_or(|uid| uid == old.uid)
            && gid.is_none_or(|gid| gid == old.gid || cred.in_group(gid));
        require(cred.uid == 0 || keeps_owners)?;
        self.require_new(*file)?;
        let has_windows_rules = self.trees.get(&root).is_some_and(|tree| tree.has_windows_rules);
        let assigned = permissions::assign(&cred, old, set, has_windows_rules).ok_or(Stop::Forward)?;
        let now = self.begin_change(root)?;
        self.log.add(root, (now, TreeChange::SetAttr { file: *file, set: set.clone() }), &[], 0);
        let attr = &mut self.node_mut(*file)?.attr;
        *attr = assigned;
        let at = |time| if let SetTime::At(time) = time { time } else { now };
        (attr.atime, attr.mtime) = (atime.map_or(attr.atime, at), mtime.map_or(attr.mtime, at));
        touch(attr, now);
        Ok(GetAttrReply::untrusted(attr.clone()))
    }

    /// The node of `file`, if the caller may take its name out of `dir`.
    fn removable(&self, cred: &Cred, dir: FileId, file: FileId) -> Local<&Node> {
        let (dir, node) = (&self.node(dir)?.attr, self.child(dir, file)?);
        require(access::may_delete(cred, &dir.into(), &(&node.attr).into()))?;
        require(access::sticky_allows(cred, dir.mode, dir.uid, node.attr.uid))?;
        Ok(node)
    }

    /// Checks that the inode can go with its name, and returns how many extents it may have.
    fn extents_to_free(node: &Node) -> Local<usize> {
        match &node.body {
            _ if !node.opens.is_empty() => Err(Stop::InUse),
            Body::Directory(entries) if !entries.is_empty() => Err(Stop::Error(FsError::NotEmpty)),
            Body::File { appends, .. } => Ok(appends * 2),
            Body::Directory(_) | Body::Symlink(_) => Ok(0),
        }
    }

    pub(super) fn remove(
        &mut self,
        ctx: &Ctx,
        (dir, name): (FileId, &Name),
        is_directory: bool,
    ) -> Local<RemoveReply> {
        let (root, cred) = self.caller(ctx, dir)?;
        let file = self.entry(&cred, (dir, name), MODIFY)?.ok_or(Stop::Error(FsError::NotFound))?;
        let node = self.removable(&cred, dir, file)?;
        let kind = node.attr.kind;
        require(is_directory == (kind == FileKind::Directory))?;
        let extents = State::extents_to_free(node)?;
        let now = self.begin_change(root)?;
        self.log.add(
            root,
            (now, TreeChange::Remove { dir, name: name.clone(), file, is_directory }),
            &[],
            extents,
        );
        self.removed.insert(file);
        let gone = self.forget(file).filter(|_| is_directory).map(|node| Attr { links: 0, ..node.attr });
        Ok(RemoveReply { dir: self.edit((dir, name), None, kind, now)?, gone })
    }

    pub(super) fn rename(&mut self, ctx: &Ctx, request: &Rename) -> Local<RenameReply> {
        let Rename { from_dir, from_name, to_dir, to_name, how } = request.clone();
        let (from, to) = ((from_dir, &request.from_name), (to_dir, &request.to_name));
        let (root, cred) = self.caller(ctx, from_dir)?;
        require(self.node(to_dir)?.root == root && from != to)?;
        let file = self.entry(&cred, from, MODIFY)?.ok_or(Stop::Forward)?;
        let replaced = self.entry(&cred, to, MODIFY)?;
        let kind = self.removable(&cred, from_dir, file)?.attr.kind;
        allow_adding(&cred, &self.node(to_dir)?.attr, kind)?;
        require(how == RenameHow::Replace || how == RenameHow::NoReplace && replaced.is_none())?;
        // A directory changes its parent under a record in another slot.
        require(kind != FileKind::Directory || from_dir == to_dir && replaced.is_none())?;
        let mut extents = 0;
        if let Some(replaced) = replaced {
            let node = self.removable(&cred, to_dir, replaced)?;
            require(node.attr.kind != FileKind::Directory)?;
            extents = State::extents_to_free(node)?;
        }
        let now = self.begin_change(root)?;
        let change = TreeChange::Rename { from_dir, from_name, to_dir, to_name, file, replaced };
        self.log.add(root, (now, change), &[], extents);
        let (from_before, to_before) = (self.node(from_dir)?.attr.change, self.node(to_dir)?.attr.change);
        if let Some(replaced) = replaced {
            self.removed.insert(replaced);
            self.forget(replaced);
            self.edit(to, None, kind, now)?;
        }
        self.edit(from, None, kind, now)?;
        let to_dir = DirChange { before: to_before, ..self.edit(to, Some(file), kind, now)? };
        let from_dir =
            DirChange { before: from_before, after: self.node(from_dir)?.attr.change, atomic: true };
        touch(&mut self.node_mut(file)?.attr, now);
        Ok(RenameReply { from_dir, to_dir, gone: None })
    }
}
