//! Makes requests with the rights that the kernel has granted.
//!
//! The mount uses `default_permissions`, so the kernel checks each call against the caller's groups,
//! capabilities and user namespace. A request carries only a user and a group, and the server checks again with
//! those. If the server refuses what the kernel has allowed, the request is repeated:
//!
//! 1. as the caller, with the groups of the inodes involved, since procfs may not show the caller's groups;
//! 2. as root, for a caller with capabilities. New inodes still belong to the caller.
//!
//! Both are ordinary credentials. A server that squashes or replaces credentials does so here too, and its
//! refusal stands. A request is not repeated if the kernel may have judged another owner or mode ([`Owners`]) or
//! another file, or only an approximation of the ACL.

use crate::owners::Owners;
use std::future::Future;
use std::sync::Arc;
use types::limits::GROUPS_MAX;
use types::{Attr, Cred, FileId, FileKind, Flags, FsError, Mode, Name, SetAttr};
use vfs::*;

const SETUID: u16 = 0o4000;
const SETGID: u16 = 0o2000;
const STICKY: u16 = 0o1000;
const GROUP_EXECUTE: u16 = 0o010;

/// What the kernel has checked for a request.
#[derive(Clone, Copy)]
enum Check<'a> {
    /// The mode of an inode.
    Mode(FileId),
    /// The owner of an inode, and perhaps its mode.
    Owner(FileId),
    /// The mode of a directory, and the right to remove or replace an entry.
    Entry(FileId, &'a Name),
    /// The right to give a file to this group.
    Group(u32),
}

/// The file system as one request's caller may use it.
pub(crate) struct Rights {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) ctx: Ctx,
    pub(crate) owners: Arc<Owners>,
}

impl Clone for Rights {
    fn clone(&self) -> Rights {
        Rights { vfs: self.vfs.clone(), ctx: self.ctx.clone(), owners: self.owners.clone() }
    }
}

pub(crate) fn is_refusal<T>(result: &FsResult<T>) -> bool {
    matches!(result, Err(FsError::AccessDenied | FsError::NotPermitted))
}

/// Defines operations whose request is repeated unchanged.
macro_rules! repeat {
    ($($method:ident($request:ident: $type:ty) -> $reply:ty = $checks:expr;)*) => {
        $(pub(crate) async fn $method(&self, $request: $type) -> FsResult<$reply> {
            let $request = &$request;
            let attempt = |ctx| async move { self.vfs.$method(&ctx, $request.clone()).await };
            self.run(self.ctx.clone(), &$checks, attempt).await
        })*
    };
}

impl Rights {
    repeat! {
        find(request: Find) -> FindReply = [Check::Mode(request.dir)];
        lookup_parent(request: LookupParent) -> LookupReply = [Check::Mode(request.dir)];
        readdir(request: ReadDir) -> ReadDirReply = [Check::Mode(request.dir)];
        link(request: Link) -> LinkReply = [Check::Mode(request.dir)];
        unlink(request: Unlink) -> RemoveReply = [Check::Entry(request.dir, &request.name)];
        rmdir(request: Rmdir) -> RemoveReply = [Check::Entry(request.dir, &request.name)];
        rename(request: Rename) -> RenameReply =
            [Check::Entry(request.from_dir, &request.from_name), Check::Entry(request.to_dir, &request.to_name)];
        getxattr(request: GetXattr) -> GetXattrReply = [Check::Mode(request.file)];
        setxattr(request: SetXattr) -> SetXattrReply = [Check::Owner(request.file)];
        removexattr(request: RemoveXattr) -> SetXattrReply = [Check::Owner(request.file)];
    }

    pub(crate) async fn mkdir(&self, request: Mkdir) -> FsResult<CreateReply> {
        let request = &request;
        let attempt = |ctx| async move {
            let set = self.first_attributes(&ctx, None, &request.set);
            self.vfs.mkdir(&ctx, Mkdir { set, ..request.clone() }).await
        };
        self.run(self.ctx.clone(), &[Check::Mode(request.dir)], attempt).await
    }

    pub(crate) async fn symlink(&self, request: Symlink) -> FsResult<CreateReply> {
        let request = &request;
        let attempt = |ctx| async move {
            let set = self.first_attributes(&ctx, None, &request.set);
            self.vfs.symlink(&ctx, Symlink { set, ..request.clone() }).await
        };
        self.run(self.ctx.clone(), &[Check::Mode(request.dir)], attempt).await
    }

    pub(crate) async fn mknod(&self, request: Mknod) -> FsResult<CreateReply> {
        let request = &request;
        let attempt = |ctx| async move {
            let set = self.first_attributes(&ctx, Some(request.mode), &request.set);
            self.vfs.mknod(&ctx, Mknod { set, ..request.clone() }).await
        };
        self.run(self.ctx.clone(), &[Check::Mode(request.dir)], attempt).await
    }

    pub(crate) async fn tmpfile(&self, request: Tmpfile) -> FsResult<OpenReply> {
        let request = &request;
        let attempt = |ctx: Ctx| async move {
            let uid = Some(self.ctx.cred.uid).filter(|uid| *uid != ctx.cred.uid);
            self.vfs.tmpfile(&ctx, Tmpfile { uid, ..request.clone() }).await
        };
        self.run(self.ctx.clone(), &[Check::Mode(request.dir)], attempt).await
    }

    pub(crate) async fn open(&self, request: Open) -> FsResult<OpenReply> {
        let request = &request;
        match (&request.target, &request.create) {
            (OpenTarget::Entry { dir, .. }, Some(create)) => self.create(request, *dir, create).await,
            (OpenTarget::File(file) | OpenTarget::Entry { dir: file, .. }, _) => {
                let attempt = |ctx| async move { self.vfs.open(&ctx, request.clone()).await };
                self.run(self.ctx.clone(), &[Check::Mode(*file)], attempt).await
            }
        }
    }

    async fn create(&self, request: &Open, dir: FileId, create: &Create) -> FsResult<OpenReply> {
        // The kernel has just found the name missing. An exclusive create spares the server another search.
        let guarded = Some(Create { how: CreateHow::Guarded, ..create.clone() });
        let mut first = self.vfs.open(&self.ctx, Open { create: guarded, ..request.clone() }).await;
        if create.how == CreateHow::Unchecked {
            match (&first, self.owners.is_idmapped()) {
                // The server does not know the caller, so only the kernel can check a file that exists already.
                (Err(FsError::Exists), true) => return Err(FsError::Stale),
                // Without space, a create is refused before its name is checked.
                (Err(FsError::Exists | FsError::NoSpace), false) => {
                    first = Box::pin(self.vfs.open(&self.ctx, request.clone())).await;
                }
                _ => {}
            }
        }
        if !self.may_repeat(&first) {
            return first;
        }
        // The kernel has checked only the directory, not a file that another client has created meanwhile.
        let attempt = |ctx| async move {
            let set = self.first_attributes(&ctx, Some(create.mode), &create.set);
            let create = Some(Create { how: CreateHow::Guarded, mode: create.mode, set });
            self.vfs.open(&ctx, Open { create, ..request.clone() }).await
        };
        match Box::pin(self.repeat(&[Check::Mode(dir)], attempt)).await {
            // The kernel looks the name up again, and checks the file.
            Some(Err(FsError::Exists)) if create.how == CreateHow::Unchecked => Err(FsError::Stale),
            repeated => repeated.unwrap_or(first),
        }
    }

    /// With `kill_setid`, a truncate clears the setuid and setgid bits whichever credential it needed.
    pub(crate) async fn setattr(&self, request: SetAttrOf, kill_setid: bool) -> FsResult<Attr> {
        let (request, SetAttrOf { file, set, .. }) = (&request, &request);
        if let Some(owner) = self.acting_owner(*file, set) {
            return Box::pin(self.setattr_as(owner, request)).await;
        }
        let mut ctx = self.ctx.clone();
        // The kernel has already dropped the setgid bit if the caller may not set it.
        if set.mode.is_some_and(|mode| mode.0 & SETGID != 0) {
            ctx = self.with_groups(self.owners.group(*file).into_iter().collect());
        }
        let only_truncates = set.size.is_some() && (set.mode, set.uid, set.gid) == (None, None, None);
        let checks = [
            if only_truncates { Check::Mode(*file) } else { Check::Owner(*file) },
            Check::Group(set.gid.unwrap_or(ctx.cred.gid)),
        ];
        let attempt = |ctx| async move { self.vfs.setattr(&ctx, request.clone()).await };
        let mut attr = self.run(ctx, &checks, attempt).await?.attr;
        if kill_setid && only_truncates {
            self.kill_setid(&mut attr).await;
        }
        Ok(attr)
    }

    /// Clears the bits that the server keeps when root truncates a file.
    async fn kill_setid(&self, attr: &mut Attr) {
        let bits = if attr.mode.0 & GROUP_EXECUTE == 0 { SETUID } else { SETUID | SETGID };
        if attr.kind != FileKind::File || attr.mode.0 & bits == 0 {
            return;
        }
        let set = SetAttr { mode: Some(Mode(attr.mode.0 & !bits)), ..SetAttr::default() };
        let request = SetAttrOf { file: attr.file, open: None, set, if_ctime: Some(attr.ctime) };
        match Box::pin(self.vfs.setattr(&self.as_root(), request)).await {
            Ok(reply) => *attr = reply.attr,
            Err(error) => {
                tracing::warn!(%error, file = %attr.file, "a truncated file keeps its setuid or setgid bit")
            }
        }
    }

    /// Gives the caller an inode that root creates in its place. That chown clears setuid and setgid bits, so
    /// a `mode` with them is set again.
    fn first_attributes(&self, ctx: &Ctx, mode: Option<Mode>, set: &SetAttr) -> SetAttr {
        if ctx.cred.uid == self.ctx.cred.uid {
            return set.clone();
        }
        let mode = mode.filter(|mode| mode.0 & (SETUID | SETGID) != 0);
        SetAttr { uid: Some(self.ctx.cred.uid), mode, ..set.clone() }
    }

    /// Root, with the caller's group for new inodes.
    pub(crate) fn as_root(&self) -> Ctx {
        Ctx { cred: Cred::user(0, self.ctx.cred.gid), ..self.ctx.clone() }
    }

    fn with_groups(&self, groups: Vec<u32>) -> Ctx {
        let Cred { uid, gid, groups: known } = &self.ctx.cred;
        let groups = groups.into_iter().chain(known.iter().copied()).take(GROUPS_MAX).collect();
        Ctx { cred: Cred { uid: *uid, gid: *gid, groups }, ..self.ctx.clone() }
    }

    /// Root gains nothing from another credential, unless it is squashed, and then it must not.
    fn may_repeat<T>(&self, result: &FsResult<T>) -> bool {
        is_refusal(result) && self.ctx.cred.uid != 0
    }

    async fn run<T, F>(&self, ctx: Ctx, checks: &[Check<'_>], attempt: impl Fn(Ctx) -> F) -> FsResult<T>
    where
        F: Future<Output = FsResult<T>>,
    {
        let first = attempt(ctx).await;
        if !self.may_repeat(&first) {
            return first;
        }
        Box::pin(self.repeat(checks, attempt)).await.unwrap_or(first)
    }

    /// Repeats a refused request. `None` if the refusal stands.
    async fn repeat<T, F>(&self, checks: &[Check<'_>], attempt: impl Fn(Ctx) -> F) -> Option<FsResult<T>>
    where
        F: Future<Output = FsResult<T>>,
    {
        let (mut groups, mut may_be_root) = (Vec::new(), true);
        for check in checks {
            match *check {
                Check::Group(gid) => groups.push(gid),
                Check::Mode(file) | Check::Owner(file) => groups.push(self.as_checked(file).await?.gid),
                Check::Entry(dir, name) => {
                    let parent = self.as_checked(dir).await?;
                    let entry = self.vfs.lookup(&self.as_root(), Lookup { dir, name: name.clone() }).await;
                    let is_current = match &entry {
                        Ok(entry) => self.owners.is_current(&entry.attr),
                        Err(error) => *error == FsError::NotFound,
                    };
                    may_be_root &= is_current || parent.mode.0 & STICKY == 0;
                    if entry.as_ref().is_ok_and(|entry| {
                        entry.attr.kind == FileKind::Directory && !self.owners.kernel_decides(&entry.attr)
                    }) {
                        return None;
                    }
                    groups.push(parent.gid);
                    // Moving a directory needs the right to write it.
                    groups.extend(entry.ok().map(|entry| entry.attr.gid));
                }
            }
        }
        groups.retain(|gid| !self.ctx.cred.in_group(*gid));
        if !groups.is_empty() {
            let as_member = attempt(self.with_groups(groups)).await;
            if !is_refusal(&as_member) {
                return Some(as_member);
            }
        }
        if !may_be_root {
            return None;
        }
        Some(attempt(self.as_root()).await).filter(|as_root| !is_refusal(as_root))
    }

    /// The inode's attributes, if the kernel's check was based on them.
    async fn as_checked(&self, file: FileId) -> Option<Attr> {
        let attr = self.vfs.getattr(&self.ctx, GetAttr { file }).await.ok()?.attr;
        // The kernel does not know the read-only attribute.
        let is_read_only = attr.kind == FileKind::File && attr.flags.has(Flags::READ_ONLY);
        (self.owners.is_current(&attr) && self.owners.kernel_decides(&attr) && !is_read_only).then_some(attr)
    }
}
