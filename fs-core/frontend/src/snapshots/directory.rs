//! The `.snapshots` directories, and the refusal of changes below them.
//!
//! For a directory `(fs, ino)`, `.snapshots` is `(fs.listing(), ino)`, and its entries are `(snapshot, ino)`.
//! In a snapshot that is older than the directory, the entry is the directory that had its path.
//! Only the steps between these three are special; everything else is an ordinary query on the snapshot.

use super::Snapshots;
use namespace::Action;
use namespace::queries::{directory, inode, system};
use std::time::Duration;
use types::limits::READDIR_ENTRIES_MAX;
use types::{AccessMask, Attr, Cookie, FileId, FileKind, FsError, FsId, InodeId, Name, SNAPSHOTS_NAME};
use vfs::audit::Protocol;
use vfs::{Access, Ctx, DirEntry, HandleTarget, Open, OpenHandle, OpenTarget, ReadDir, ReadDirReply};

/// No path of 4,096 bytes is deeper.
const DEPTH_MAX: usize = 2048;

impl Snapshots<'_> {
    /// Refuses a change in a snapshot, a `.snapshots` directory or a replica.
    pub(crate) fn writable(self, fs: FsId) -> Result<(), FsError> {
        self.writable_if(fs, true)
    }

    /// Like [`Self::writable`], if the request `changes` anything.
    pub(crate) fn writable_if(self, fs: FsId, changes: bool) -> Result<(), FsError> {
        if changes && (!fs.is_live() || self.is_replica(fs)) { Err(FsError::ReadOnly) } else { Ok(()) }
    }

    /// Ranges cannot be cloned from a snapshot. [`FsError::NotSupported`] makes the heads copy the bytes.
    pub(crate) fn check_clone(self, from: FsId, to: FsId) -> Result<(), FsError> {
        self.writable(to)?;
        if from.is_live() { Ok(()) } else { Err(FsError::NotSupported) }
    }

    /// Refuses a handle that could change what is read-only.
    pub(crate) fn check_handle(self, request: &OpenHandle) -> Result<(), FsError> {
        let access = request.handle.mode.access;
        match &request.target {
            HandleTarget::Existing { file, .. } => self.writable_if(file.fs, access.write || access.delete),
            _ => Ok(()),
        }
    }

    /// Nobody has the right to write what is read-only.
    pub(crate) fn without_changes(self, mut request: Access) -> Access {
        if self.writable(request.file.fs).is_err() {
            request.mask = request.mask.intersection(AccessMask::READ.union(AccessMask::EXECUTE));
        }
        request
    }

    /// Looks up `.snapshots` in a live directory, or a snapshot in `.snapshots`, and returns the name as it is
    /// spelled. `None` for all other lookups, and where a file has the name `.snapshots`.
    pub(crate) async fn lookup_snapshots(
        self,
        ctx: &Ctx,
        dir: FileId,
        name: &Name,
        fold: bool,
    ) -> Result<Option<(Name, Attr)>, FsError> {
        let matches = |other: &str| match fold {
            true => name.as_bytes().eq_ignore_ascii_case(other.as_bytes()),
            false => name.as_bytes() == other.as_bytes(),
        };
        if let Some(live) = dir.fs.listed() {
            Box::pin(self.may_use_directory(ctx, dir, AccessMask::EXECUTE)).await?;
            let catalog = self.state.catalog(live);
            let found = catalog.existing().find(|(_, snapshot)| matches(&snapshot.name));
            let (number, snapshot) = found.ok_or(FsError::NotFound)?;
            let attr = Box::pin(self.version_of(ctx, number, dir)).await?.ok_or(FsError::NotFound)?;
            return Ok(Some((name_of(&snapshot.name)?, attr)));
        }
        if !matches(SNAPSHOTS_NAME) || self.state.catalog(dir.fs).existing().next().is_none() {
            return Ok(None);
        }
        if Box::pin(crate::ops::has_entry(self.core, ctx, dir, name, fold)).await? {
            return Ok(None);
        }
        let attr = Box::pin(self.core.attr(FileId { fs: dir.fs.listing(), ..dir })).await?;
        Ok(Some((name_of(SNAPSHOTS_NAME)?, attr)))
    }

    /// The parent of `.snapshots`, or of a snapshot's root. `None` for other directories.
    pub(crate) async fn parent_of_snapshots(self, ctx: &Ctx, dir: FileId) -> Result<Option<Attr>, FsError> {
        let fs = match dir.fs.listed() {
            Some(live) => live,
            None if !dir.fs.is_live() && dir.ino == InodeId::ROOT => self.state.live_of(dir.fs)?.listing(),
            None => return Ok(None),
        };
        Box::pin(self.may_use_directory(ctx, dir, AccessMask::EXECUTE)).await?;
        Box::pin(self.core.attr(FileId { fs, ..dir })).await.map(Some)
    }

    /// Lists the snapshots in which a directory existed.
    pub(crate) async fn readdir_snapshots(
        self,
        ctx: &Ctx,
        request: ReadDir,
    ) -> Result<ReadDirReply, FsError> {
        let ReadDir { dir, after, limit, attrs } = request;
        self.may_use_directory(ctx, dir, AccessMask::READ).await?;
        let catalog = self.state.catalog(self.state.live_of(dir.fs)?);
        let mut later: Vec<_> = catalog
            .existing()
            .map(|(number, snapshot)| (Cookie::of_snapshot(snapshot.created, number), number, &snapshot.name))
            .filter(|(cookie, ..)| *cookie > after)
            .collect();
        later.sort_unstable();
        let mut entries = Vec::new();
        for (cookie, number, name) in later {
            if entries.len() == (limit as usize).clamp(1, READDIR_ENTRIES_MAX) {
                return Ok(ReadDirReply { entries, end: false });
            }
            if let Some(attr) = Box::pin(self.version_of(ctx, number, dir)).await? {
                let (name, file, kind, trust) = (name_of(name)?, attr.file, attr.kind, Duration::ZERO);
                entries.push(DirEntry { cookie, name, file, kind, attr: attrs.then_some(attr), trust });
            }
        }
        Ok(ReadDirReply { entries, end: true })
    }

    /// Refuses to open a file of a snapshot for writing, and `.snapshots` or its entries as files.
    pub(crate) async fn check_snapshot_open(self, ctx: &Ctx, request: &Open) -> Result<(), FsError> {
        let (OpenTarget::File(file) | OpenTarget::Entry { dir: file, .. }) = &request.target;
        self.writable_if(file.fs, request.access.write || request.truncate || request.create.is_some())?;
        if let (OpenTarget::Entry { dir, name }, None) = (&request.target, &request.create)
            && self.lookup_snapshots(ctx, *dir, name, false).await?.is_some()
        {
            return Err(FsError::IsDirectory);
        }
        Ok(())
    }

    /// Refuses a client's new entry `.snapshots`, which would hide its directory's snapshots from all users, or
    /// imitate them. Administrators may import and restore such entries.
    pub(crate) async fn refuse_hiding(self, ctx: &Ctx, fs: FsId, action: &Action) -> Result<(), FsError> {
        let new_entry = match action {
            Action::Create(_) | Action::Link { .. } | Action::Put(_) => action.names()[0],
            Action::Rename { .. } => action.names()[1],
            _ => None,
        };
        // SMB ignores case.
        if let Some((ino, name)) = new_entry
            && name.as_bytes().eq_ignore_ascii_case(SNAPSHOTS_NAME.as_bytes())
            && ctx.origin.as_ref().is_some_and(|origin| origin.protocol != Protocol::Console)
            && self.state.catalog(fs).existing().next().is_some()
            && Box::pin(self.would_hide(ctx, FileId { fs, ino }, name)).await?
        {
            return Err(FsError::NotPermitted);
        }
        Ok(())
    }

    /// An existing entry stays usable. That includes its old versions, which S3 keeps under the same path in the
    /// system directory.
    async fn would_hide(self, ctx: &Ctx, dir: FileId, name: &Name) -> Result<bool, FsError> {
        if crate::ops::has_entry(self.core, ctx, dir, name, false).await? {
            return Ok(false);
        }
        let find_system = || self.core.query_across(|map| system::directory(map, dir.fs));
        let Some(system) = self.core.unlocked(find_system).await? else { return Ok(true) };
        Ok(self.ancestors(ctx, dir).await?.iter().all(|&(ino, _)| ino != system.ino))
    }

    async fn may_use_directory(self, ctx: &Ctx, dir: FileId, mask: AccessMask) -> Result<(), FsError> {
        let reply = crate::ops::access(self.core, ctx, Access { file: dir, mask }).await?;
        let bypasses =
            mask == AccessMask::EXECUTE && access::may_bypass_traverse(&ctx.cred, &(&reply.attr).into());
        if bypasses || reply.granted.contains(mask) { Ok(()) } else { Err(FsError::AccessDenied) }
    }

    /// The entry of `listing` for a snapshot. If the directory did not exist then, follows its path down from the
    /// nearest ancestor that did, with the caller's permissions.
    async fn version_of(self, ctx: &Ctx, number: u32, listing: FileId) -> Result<Option<Attr>, FsError> {
        let (mut dir, mut names) = (FileId { fs: self.state.live_of(listing.fs)?, ..listing }, Vec::new());
        let mut found = loop {
            if let Some(found) = self.in_snapshot(number, dir.ino).await? {
                break found;
            }
            let parent = self.core.inode(dir).await?.parent();
            let Some(ino) = parent.filter(|ino| *ino != dir.ino && names.len() < DEPTH_MAX) else {
                return Ok(None);
            };
            let Some(name) = self.core.watches().name_in(FileId { ino, ..dir }, dir).await? else {
                return Ok(None);
            };
            names.push(name);
            dir.ino = ino;
        };
        if !Box::pin(self.was_reachable(ctx, found.file, dir)).await? {
            return Ok(None);
        }
        while let Some(name) = names.pop() {
            let dir = found.file;
            let lookup = || self.core.query_across(|map| directory::lookup(map, &ctx.cred, dir, &name));
            found = match self.core.unlocked(lookup).await {
                Ok((ino, child)) if child.kind == FileKind::Directory => {
                    inode::attr_of(FileId { ino, ..dir }, &child)
                }
                Ok(_) | Err(FsError::NotFound | FsError::AccessDenied | FsError::Stale) => return Ok(None),
                Err(error) => return Err(error),
            };
        }
        Ok(Some(found))
    }

    /// Whether the ancestors that a directory had in a snapshot admit the caller.
    ///
    /// An ancestor that also closes the path to the `live` directory does not count: the caller's share, export or
    /// mount begins below it. That may be at any live ancestor in between, so the version must be below them all.
    async fn was_reachable(self, ctx: &Ctx, version: FileId, live: FileId) -> Result<bool, FsError> {
        if ctx.cred.uid == 0 {
            return Ok(true);
        }
        let then = self.ancestors(ctx, version).await?;
        if then.iter().all(|&(_, is_open)| is_open) {
            return Ok(true);
        }
        let now = self.ancestors(ctx, live).await?;
        let is_still_closed = then.iter().all(|&(ino, is_open)| is_open || now.contains(&(ino, false)));
        let mut between = now.iter().take_while(|above| above.1);
        Ok(is_still_closed && between.all(|above| then.contains(above)))
    }

    /// The directories above `dir`, nearest first, and whether the caller may search each.
    async fn ancestors(self, ctx: &Ctx, mut dir: FileId) -> Result<Vec<(InodeId, bool)>, FsError> {
        let (mut ancestors, mut parent) = (Vec::new(), self.core.inode(dir).await?.parent());
        for _ in 0..DEPTH_MAX {
            let Some(ino) = parent.filter(|ino| *ino != dir.ino) else { return Ok(ancestors) };
            dir.ino = ino;
            let above = self.core.inode(dir).await?;
            let is_open = inode::access(&ctx.cred, &above, AccessMask::EXECUTE) == AccessMask::EXECUTE
                || access::may_bypass_traverse(&ctx.cred, &above.object());
            ancestors.push((ino, is_open));
            parent = above.parent();
        }
        Err(FsError::Invalid)
    }

    /// The attributes of a directory in a snapshot, if it existed then.
    async fn in_snapshot(self, number: u32, ino: InodeId) -> Result<Option<Attr>, FsError> {
        let file = FileId { fs: FsId::snapshot(number), ino };
        match self.core.inode(file).await {
            Ok(found) => Ok((found.kind == FileKind::Directory).then(|| inode::attr_of(file, &found))),
            Err(FsError::Stale) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn name_of(text: &str) -> Result<Name, FsError> {
    Name::new(text.as_bytes().to_vec()).map_err(|_| FsError::Io)
}
