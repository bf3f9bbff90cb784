//! Decides whether a request is answered locally, and orders the others behind the log.

use super::local::{Local, Stop};
use super::{CONFIRMED_FOR, State};
use crate::opens::OpenFile;
use crate::session::Shared;
use std::time::Duration;
use tokio::time::Instant;
use types::{FileId, Mode};
use vfs::Route;
use vfs::Target;
use vfs::*;

/// How long a removal waits for the file to be closed: the kernel reports a close only after close(2) has returned.
const CLOSE_WAIT: Duration = Duration::from_millis(20);

/// Defines the functions that return the local result of an operation, or `None` if it is for the daemon.
macro_rules! local {
    ($($name:ident($ctx:pat, $request:ident: $type:ty) -> $reply:ty, at $file:ident = |$state:pat_param| $body:expr;)*) => {
        $(pub(crate) async fn $name(&self, $ctx: &Ctx, $request: &$type) -> Option<FsResult<$reply>> {
            self.locally($request.$file, |$state| $body).await
        })*
    };
}

impl Shared {
    local! {
        local_getattr(_, it: GetAttr) -> GetAttrReply, at file = |state| state.getattr(it.file);
        local_find(ctx, it: Find) -> FindReply, at dir = |state| state.find(ctx, it.dir, &it.name);
        local_readlink(_, it: ReadLink) -> ReadLinkReply, at file = |state| state.readlink(it.file);
        local_getxattr(_, it: GetXattr) -> GetXattrReply, at file = |state| state.getxattr(it);
        local_listxattr(_, it: ListXattr) -> ListXattrReply, at file = |state| state.listxattr(it.file);
        local_access(ctx, it: Access) -> AccessReply, at file = |state| state.access(ctx, it);
        local_read(_, it: Read) -> ReadReply, at file = |state| state.read(it);
        local_write(_, it: Write) -> WriteReply, at file = |state| state.write(it);
        local_setattr(ctx, it: SetAttrOf) -> GetAttrReply, at file = |state| state.setattr(ctx, it);
        local_unlink(ctx, it: Unlink) -> RemoveReply, at dir = |state| state.remove(ctx, (it.dir, &it.name), false);
        local_rmdir(ctx, it: Rmdir) -> RemoveReply, at dir = |state| state.remove(ctx, (it.dir, &it.name), true);
        local_rename(ctx, it: Rename) -> RenameReply, at from_dir = |state| state.rename(ctx, it);
        local_mkdir(ctx, it: Mkdir) -> CreateReply, at dir =
            |state| state.create(ctx, (it.dir, &it.name), NewInode::Directory, (it.mode, &it.set));
        local_symlink(ctx, it: Symlink) -> CreateReply, at dir =
            |state| state.create(ctx, (it.dir, &it.name), NewInode::Symlink(it.target.clone()), (Mode(0o777), &it.set));
    }

    pub(crate) async fn local_open(&self, ctx: &Ctx, request: &Open) -> Option<FsResult<OpenReply>> {
        let &Open { target: OpenTarget::File(at) | OpenTarget::Entry { dir: at, .. }, access, deny, .. } =
            request;
        let register = |file| {
            let (client, there, is_lost, loss) = (ctx.client, None, false, None);
            self.opens.add(OpenFile {
                file,
                client,
                access,
                deny,
                there,
                is_lost,
                is_closing: false,
                loss,
                handle: None,
            })
        };
        self.locally(at, |state| state.open(ctx, request, register)).await
    }

    /// Ends an open that the daemon does not know. Returns `false` for any other.
    pub(crate) fn close_local(&self, open: OpenId) -> bool {
        let mut state = self.trees.state.lock();
        let Some(&(file, _)) = state.opens.get(&open) else { return false };
        // The daemon may have just opened it.
        if self.opens.remove_unless_there(open) {
            state.opens.remove(&open);
            state.nodes.entry(file).and_modify(|node| node.opens.retain(|other| *other != open));
            self.trees.progress.notify_waiters();
        }
        !state.opens.contains_key(&open)
    }

    /// Gives an entry that the daemon has found its local attributes, if it has any.
    pub(crate) async fn overlay_found(&self, found: &mut LookupReply) {
        let file = found.attr.file;
        if let Some(Ok(local)) = self.locally(file, |state| state.getattr(file)).await {
            (found.attr, found.trust) = (local.attr, local.trust);
        }
    }

    /// Runs `operation` if `file` is local.
    async fn locally<T>(
        &self,
        file: FileId,
        operation: impl Fn(&mut State) -> Local<T>,
    ) -> Option<FsResult<T>> {
        if self.trees.is_enabled() { Box::pin(self.try_locally(file, operation)).await } else { None }
    }

    async fn try_locally<T>(
        &self,
        file: FileId,
        operation: impl Fn(&mut State) -> Local<T>,
    ) -> Option<FsResult<T>> {
        let (trees, mut closed_by) = (&self.trees, None);
        loop {
            let progress = trees.progress.notified();
            match self.attempt(file, &operation) {
                Ok(Ok(reply)) => return Some(Ok(reply)),
                Ok(Err(Stop::Error(error))) => return Some(Err(error)),
                Ok(Err(Stop::Forward)) => break,
                Ok(Err(Stop::Wait(position))) => trees.reach(position).await,
                Ok(Err(Stop::InUse)) => {
                    let deadline = *closed_by.get_or_insert_with(|| Instant::now() + CLOSE_WAIT);
                    if tokio::time::timeout_at(deadline, progress).await.is_err() {
                        break;
                    }
                }
                Err(root) => self.confirm_tree(root).await,
            }
        }
        // The mount's caches may be older than what was released.
        let barrier = trees.state.lock().barrier;
        trees.reach(barrier).await;
        None
    }

    /// Fails with the root of a tree that the daemon has to confirm first.
    fn attempt<T>(
        &self,
        file: FileId,
        operation: impl Fn(&mut State) -> Local<T>,
    ) -> Result<Local<T>, FileId> {
        let (mut state, now) = (self.trees.state.lock(), Instant::now());
        let Some(root) = state.nodes.get(&file).map(|node| node.root) else { return Ok(Err(Stop::Forward)) };
        let tree = state.trees.get_mut(&root).filter(|tree| now < tree.confirmed + CONFIRMED_FOR);
        tree.ok_or(root)?.used = now;
        let tasks = state.log.tasks();
        let result = operation(&mut state);
        if state.log.tasks() != tasks {
            self.trees.work.notify_one();
        }
        Ok(result)
    }

    /// Releases what a request for the daemon changes, and waits for the buffered changes that it must not overtake.
    ///
    /// # Errors
    /// For a change that would build on lost ones.
    pub(crate) async fn follow_log(&self, request: &Request, places: &[Target]) -> FsResult<()> {
        let mut files: Vec<FileId> = Vec::with_capacity(4);
        let (position, losses) = {
            let mut state = self.trees.state.lock();
            match request.route() {
                Route::File(file) => files.push(file),
                Route::Id(open) => files.extend(state.opens.get(&OpenId(open)).map(|(file, _)| *file)),
                _ => {}
            }
            if let Request::CloneRange(clone) = request {
                files.push(clone.from);
            }
            if let Request::Rename(Rename { from_dir, to_dir, how, .. }) = request
                && from_dir != to_dir
            {
                // Another client may know a directory that enters a tree, and its ".." would lead past the root.
                let entered = state.trees.iter().filter(|(_, tree)| {
                    let [has_from, has_to] = [from_dir, to_dir].map(|dir| tree.directories.contains(dir));
                    has_from != has_to && (has_to || *how == RenameHow::Exchange)
                });
                files.extend(entered.map(|(root, _)| *root));
            }
            for place in places {
                match place {
                    Target::File(file) | Target::Directory(file) => files.push(*file),
                    Target::Entry(dir, name) => {
                        let is_named = |entry: &(FileId, types::Name)| entry.0 == *dir && entry.1 == *name;
                        let named =
                            state.trees.iter().filter(|(_, tree)| tree.entry.as_ref().is_some_and(is_named));
                        files.extend(named.map(|(root, _)| *root));
                    }
                    Target::New(..) => {}
                }
            }
            let is_buffered = |file| state.nodes.contains_key(file) || state.removed.contains(file);
            let needs_all = is_ordered(request, places) || files.iter().any(is_buffered);
            if !only_looks(request) {
                files.iter().for_each(|file| state.release(*file));
            }
            (if needs_all { state.log.end() } else { state.barrier }, state.losses.latest())
        };
        self.trees.reach(position).await;
        // A write may have been acknowledged already.
        if places.is_empty() || matches!(request, Request::Write(_) | Request::WriteDirect(_)) {
            return Ok(());
        }
        self.trees.state.lock().losses.admit((request, places), &files, losses)
    }
}

/// Whether a request makes something durable, which a crash must not leave without the changes before it.
fn is_ordered(request: &Request, places: &[Target]) -> bool {
    match request {
        Request::Write(write) => write.durability != Durability::Unstable,
        Request::WriteDirect(_) | Request::NoteRead(_) => false,
        Request::Commit(_) => true,
        _ => !places.is_empty(),
    }
}

/// Whether a request leaves its inodes as they are, and needs no open at the daemon.
fn only_looks(request: &Request) -> bool {
    match request {
        Request::Read(Read { open, .. }) | Request::ReadLayout(ReadLayout { open, .. }) => open.is_none(),
        Request::GrantWrite(_) => false,
        _ => request.is_read_only(),
    }
}
