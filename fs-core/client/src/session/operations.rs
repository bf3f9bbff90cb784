//! The VFS operations. Each one first waits for the buffered writes that it must not overtake.

use super::{FAREWELL, Shared, VfsClient, all_owners, new_attributes, small_files};
use crate::heads::{delegations, paths, stat_handle};
use crate::links::{Scope, To};
use crate::{callbacks, cancelled_locks, trees};
use futures_util::FutureExt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;
use types::{ByteRange, DelegationId, FileId, FsError, Leased};
use vfs::*;

/// Returns the result of an operation in a delegated tree, if it has one there.
macro_rules! answer_locally {
    ($attempt:expr) => {
        if let Some(result) = $attempt.await {
            return result;
        }
    };
}

/// Implements the VFS interface: the operations that are simply forwarded, some after flushing a file's buffered
/// writes, and then the rest.
macro_rules! operations {
    (forwarded {
        $($how:ident $method:ident($request:ident) -> $reply:ty $([after $file:ident])? $(, unless $local:ident)?;)*
     }
     $($rest:tt)*) => {
        #[env::boxed]
        impl Vfs for VfsClient {
            $(async fn $method(&self, ctx: &Ctx, request: $request) -> FsResult<$reply> {
                $(answer_locally!(self.shared.$local(ctx, &request));)?
                $(self.shared.deliver(request.$file).await;)?
                match self.shared.$how(ctx, request.into()).await? {
                    (Reply::$request(reply), _) => Ok(reply),
                    _ => Err(FsError::Io),
                }
            })*
            $($rest)*
        }
    };
}

impl VfsClient {
    /// Asks the daemon for cache leases from now on. `told` is called before a leased item changes.
    pub fn listen<F, R>(&self, told: F)
    where
        F: Fn(Leased) -> R + Send + Sync + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        self.shared.listens.store(true, Ordering::Release);
        let listening = env::spawn(callbacks::listen(self.shared.clone(), Arc::new(told))).abort_handle();
        let keeping = env::spawn(callbacks::keep_heard(self.shared.clone())).abort_handle();
        self.tasks.lock().extend([listening, keeping]);
    }

    async fn getattr_at_daemon(&self, ctx: &Ctx, request: GetAttr) -> FsResult<GetAttrReply> {
        if let Some(known) = self.shared.beside.take(request.file) {
            return Ok(known);
        }
        let file = request.file;
        if !self.shared.behind.knows(file)
            && let Some(known) = self.shared.known.attr(file)
        {
            return Ok(known);
        }
        let asked = self.shared.known.ask();
        self.shared.deliver(file).await;
        let (Reply::GetAttr(reply), noting) = self.shared.ask(ctx, request.into()).await? else {
            return Err(FsError::Io);
        };
        if noting.lasts {
            self.shared.known.heard_attr(asked, &reply.attr);
        }
        Ok(reply)
    }

    async fn find_at_daemon(&self, ctx: &Ctx, request: Find) -> FsResult<FindReply> {
        let place = (request.dir, request.name.clone());
        let is_written = |file| self.shared.behind.knows(file);
        if !self.shared.trees.may_have_changed(&place)
            && let Some(known) = self.shared.known.find(&ctx.cred, &place, is_written)
        {
            return Ok(FindReply::Entry(known));
        }
        small_files::find(&self.shared, ctx, request, self.shared.small_files.spend()).await
    }
}

operations! {
    forwarded {
        ask statfs(StatFs) -> StatFsReply;
        ask access(Access) -> AccessReply, unless local_access;
        change symlink(Symlink) -> CreateReply, unless local_symlink;
        change mknod(Mknod) -> CreateReply;
        ask readlink(ReadLink) -> ReadLinkReply, unless local_readlink;
        change link(Link) -> LinkReply [after file];
        change unlink(Unlink) -> RemoveReply, unless local_unlink;
        change rmdir(Rmdir) -> RemoveReply, unless local_rmdir;
        ask_of_any lookup_folded(LookupFolded) -> LookupFoldedReply;
        ask read_layout(ReadLayout) -> ReadLayoutReply [after file];
        ask grant_write(GrantWrite) -> GrantWriteReply;
        ask seek(Seek) -> SeekReply [after file];
        ask getxattr(GetXattr) -> GetXattrReply, unless local_getxattr;
        change setxattr(SetXattr) -> SetXattrReply [after file];
        ask listxattr(ListXattr) -> ListXattrReply, unless local_listxattr;
        change create_stream(CreateStream) -> NamedStream;
        ask list_streams(ListStreams) -> Vec<NamedStream>;
        change removexattr(RemoveXattr) -> SetXattrReply;
        ask keep_client(KeepClient) -> ();
        ask list_holders(ListHolders) -> ListHoldersReply;
        ask kept_clients(KeptClients) -> KeptClientsReply;
        ask_of_any list(List) -> ListReply;
        ask check_name(CheckName) -> ();
        ask system(System) -> SystemReply;
        ask getsystem(GetSystem) -> GetSystemReply;
        change setsystem(SetSystem) -> GetAttrReply [after file];
        change retain(Retain) -> GetAttrReply [after file];
        change remove_if(RemoveIf) -> RemoveReply;
        change set_guard(SetGuard) -> GetAttrReply;
        ask note_read(NoteRead) -> ();
    }

    async fn getattr(&self, ctx: &Ctx, request: GetAttr) -> FsResult<GetAttrReply> {
        answer_locally!(self.shared.local_getattr(ctx, &request));
        let asked = Instant::now();
        let reply = self.getattr_at_daemon(ctx, request).await?;
        self.shared.new_dirs.leased(asked, &reply.attr, reply.trust);
        Ok(reply)
    }

    async fn mkdir(&self, ctx: &Ctx, request: Mkdir) -> FsResult<CreateReply> {
        trees::before_create(&self.shared, ctx, request.dir).await;
        answer_locally!(self.shared.local_mkdir(ctx, &request));
        let entry = self.shared.trees.is_enabled().then(|| (request.dir, request.name.clone()));
        let Reply::Mkdir(reply) = self.shared.change(ctx, request.into()).await?.0 else {
            return Err(FsError::Io);
        };
        if let Some(entry) = entry {
            trees::delegate_new(&self.shared, ctx, entry, &reply.attr).await;
        }
        Ok(reply)
    }

    async fn rename(&self, ctx: &Ctx, request: Rename) -> FsResult<RenameReply> {
        answer_locally!(self.shared.local_rename(ctx, &request));
        // The owner commits a file that replaces another, so it must have the file's buffered writes.
        if request.how != RenameHow::NoReplace
            && !self.shared.deliver_most(To::File(request.from_dir)).await.is_empty()
        {
            let mut entries = vec![(request.from_dir, request.from_name.clone())];
            if request.how == RenameHow::Exchange {
                entries.push((request.to_dir, request.to_name.clone()));
            }
            for (dir, name) in entries {
                // A lookup flushes the file that it finds. The rename reports the errors.
                let _ = Box::pin(self.shared.ask_of_any(ctx, Lookup { dir, name }.into())).await;
            }
        }
        let Reply::Rename(reply) = self.shared.change(ctx, request.into()).await?.0 else {
            return Err(FsError::Io);
        };
        Ok(reply)
    }

    async fn lookup(&self, ctx: &Ctx, request: Lookup) -> FsResult<LookupReply> {
        let Reply::Lookup(mut reply) = self.shared.ask_of_any(ctx, request.into()).await?.0 else {
            return Err(FsError::Io);
        };
        self.shared.overlay_found(&mut reply).await;
        Ok(reply)
    }

    async fn lookup_parent(&self, ctx: &Ctx, request: LookupParent) -> FsResult<LookupReply> {
        let Reply::LookupParent(mut reply) = self.shared.ask(ctx, request.into()).await?.0 else {
            return Err(FsError::Io);
        };
        self.shared.overlay_found(&mut reply).await;
        Ok(reply)
    }

    async fn find(&self, ctx: &Ctx, request: Find) -> FsResult<FindReply> {
        answer_locally!(self.shared.local_find(ctx, &request));
        if self.shared.new_dirs.lacks(&ctx.cred, request.dir, &request.name) {
            // The kernel must not cache this: the daemon would not announce this one name.
            return Ok(FindReply::Missing { trust: std::time::Duration::ZERO });
        }
        let asked = Instant::now();
        let mut reply = self.find_at_daemon(ctx, request).await?;
        if let FindReply::Entry(found) = &mut reply {
            self.shared.new_dirs.leased(asked, &found.attr, found.trust);
            self.shared.overlay_found(found).await;
        }
        Ok(reply)
    }

    async fn readdir(&self, ctx: &Ctx, request: ReadDir) -> FsResult<ReadDirReply> {
        let dir = request.dir;
        let Reply::ReadDir(mut reply) = self.shared.ask_of_any(ctx, request.into()).await?.0 else {
            return Err(FsError::Io);
        };
        for entry in reply.entries.iter().filter(|entry| !entry.trust.is_zero()) {
            if let Some(attr) = &entry.attr {
                small_files::saw(&self.shared, &ctx.cred, (dir, &entry.name), attr);
            }
        }
        self.shared.trees.overlay(reply.entries.iter_mut().filter_map(|entry| entry.attr.as_mut()));
        Ok(reply)
    }

    async fn stage(&self, ctx: &Ctx, request: Stage) -> FsResult<OpenReply> {
        if self.shared.head.is_none() {
            return Err(FsError::NotSupported);
        }
        let stage =
            |shared: Arc<Shared>, ctx: Ctx| async move { shared.open_unnamed(&ctx, request.into()).await };
        let staged = self.shared.detached(ctx, stage).await?;
        self.shared.uploads.begin(staged.attr.file);
        Ok(staged)
    }

    async fn put(&self, ctx: &Ctx, request: Put) -> FsResult<PutReply> {
        if let PutSource::Staged(file) = request.source {
            self.shared.flush_upload(file).await?;
            self.shared.uploads.end(file);
        }
        match self.shared.change(ctx, request.into()).await? {
            (Reply::Put(reply), _) => Ok(reply),
            _ => Err(FsError::Io),
        }
    }

    async fn tmpfile(&self, ctx: &Ctx, request: Tmpfile) -> FsResult<OpenReply> {
        // No head has a use for it.
        if self.shared.head.is_some() {
            return Err(FsError::NotSupported);
        }
        self.shared.open_unnamed(ctx, request.into()).await
    }

    async fn use_watcher(&self, ctx: &Ctx, request: UseWatcher) -> FsResult<Vec<WatchEvent>> {
        self.shared.use_watcher(ctx, request).await
    }

    async fn poll_breaks(&self, ctx: &Ctx, request: PollBreaks) -> FsResult<PollBreaksReply> {
        self.breaks.poll(&self.shared, ctx, request).await
    }

    async fn reclaimed(&self, ctx: &Ctx, request: Reclaimed) -> FsResult<()> {
        all_owners::send(&self.shared, ctx, request.into()).await
    }

    async fn forget_requests(&self, ctx: &Ctx, request: ForgetRequests) -> FsResult<()> {
        all_owners::send(&self.shared, ctx, request.into()).await
    }

    async fn adopt_clients(&self, ctx: &Ctx, request: AdoptClients) -> FsResult<()> {
        // An earlier head of this node may have left opens and locks of theirs. They now reclaim by themselves.
        self.shared.lose_clients(&request.clients);
        request.clients.iter().for_each(|client| self.shared.opens.forget_client(*client));
        all_owners::send(&self.shared, ctx, request.into()).await
    }

    async fn open_handle(&self, ctx: &Ctx, request: OpenHandle) -> FsResult<OpenHandleReply> {
        self.shared.detached(ctx, |shared, ctx| async move { shared.open_handle(&ctx, request).await }).await
    }

    async fn lookup_path(&self, ctx: &Ctx, request: LookupPath) -> FsResult<LookupPathReply> {
        paths::lookup_path(&self.shared, ctx, request).await
    }

    async fn query_progress(&self, ctx: &Ctx, request: QueryProgress) -> FsResult<ProgressReply> {
        let (again, request) = (Ctx { again: true, ..ctx.clone() }, Request::from(request));
        rpc::wire::progress_reply(self.shared.send(&again, &request, None).await?.0).ok_or(FsError::Io)
    }

    async fn stat_handle(&self, ctx: &Ctx, request: StatHandle) -> FsResult<StatHandleReply> {
        self.shared.detached(ctx, |shared, ctx| async move { stat_handle(&shared, &ctx, request).await }).await
    }

    async fn use_handle(&self, ctx: &Ctx, request: UseHandle) -> FsResult<HandleState> {
        self.shared
            .run_detached(ctx, |shared, ctx| async move { shared.use_handle(&ctx, request).await })
            .await
    }

    async fn name_handle(&self, ctx: &Ctx, request: NameHandle) -> FsResult<HandleState> {
        self.shared.detached(ctx, |shared, ctx| async move { shared.name_handle(&ctx, request).await }).await
    }

    async fn filesystem(&self, ctx: &Ctx, request: Filesystem) -> FsResult<FilesystemReply> {
        let (Reply::Filesystem(reply), _) = self.shared.ask(ctx, request.into()).await? else {
            return Err(FsError::Io);
        };
        *self.shared.mounted.lock() = Some(reply.root.fs);
        Ok(reply)
    }

    async fn setattr(&self, ctx: &Ctx, request: SetAttrOf) -> FsResult<GetAttrReply> {
        answer_locally!(self.shared.local_setattr(ctx, &request));
        let file = request.file;
        let reply = match request.set.size {
            Some(size) => {
                let gone = ByteRange { offset: size, end: u64::MAX };
                self.shared.cut(ctx, file, gone, request.into()).await?
            }
            None => new_attributes::set(&self.shared, ctx, request).await?,
        };
        if let Reply::SetAttrOf(reply) = reply { Ok(reply) } else { Err(FsError::Io) }
    }

    async fn open(&self, ctx: &Ctx, request: Open) -> FsResult<OpenReply> {
        if let (OpenTarget::Entry { dir, .. }, Some(_)) = (&request.target, &request.create) {
            trees::before_create(&self.shared, ctx, *dir).await;
        }
        answer_locally!(self.shared.local_open(ctx, &request));
        if let Some(reply) = small_files::open(&self.shared, ctx, &request).await {
            return Ok(reply);
        }
        if self.shared.head.is_some() {
            return self
                .shared
                .detached(ctx, |shared, ctx| async move { shared.open(&ctx, request).await })
                .await;
        }
        self.shared.open(ctx, request).await
    }

    async fn reopen(&self, ctx: &Ctx, request: Reopen) -> FsResult<()> {
        let reopen = |shared: Arc<Shared>, ctx: Ctx| async move {
            let Reopen { open, access, deny } = request;
            let (_, _noting) = shared.ask(&ctx, request.into()).await?;
            shared.opens.change(open, access, deny);
            Ok(())
        };
        match self.shared.head {
            Some(_) => self.shared.detached(ctx, reopen).await,
            None => reopen(self.shared.clone(), ctx.clone()).await,
        }
    }

    async fn close(&self, ctx: &Ctx, request: Close) -> FsResult<()> {
        if self.shared.head.is_some() {
            self.shared.opens.file(request.open).into_iter().for_each(|file| self.shared.uploads.end(file));
            return self.shared.close_for_head(ctx, request).await;
        }
        self.shared.close(ctx, request).await
    }

    async fn read(&self, ctx: &Ctx, request: Read) -> FsResult<ReadReply> {
        if let Some(reply) = small_files::read(&self.shared, ctx, &request).await {
            return Ok(reply);
        }
        self.read_uncached(ctx, request).await
    }

    async fn read_uncached(&self, ctx: &Ctx, request: Read) -> FsResult<ReadReply> {
        answer_locally!(self.shared.local_read(ctx, &request));
        self.shared.read(ctx, request).await
    }

    async fn write_direct(&self, ctx: &Ctx, request: WriteDirect) -> FsResult<WriteReply> {
        let reply = self.shared.cut(ctx, request.file, request.range, request.into()).await?;
        if let Reply::WriteDirect(reply) = reply { Ok(reply) } else { Err(FsError::Io) }
    }

    async fn write(&self, ctx: &Ctx, request: Write) -> FsResult<WriteReply> {
        answer_locally!(self.shared.local_write(ctx, &request));
        if let Some(head) = &self.shared.head {
            let verifier = head.verifier(request.file);
            if let (true, WriteOffset::At(offset)) =
                (self.shared.gather(ctx, &request).await?, request.offset)
            {
                return Ok(WriteReply { offset, durability: Durability::Unstable, verifier });
            }
            return self.shared.write_for_head(head, ctx, request).await;
        }
        self.shared.write(ctx, request).await
    }

    async fn commit(&self, _ctx: &Ctx, request: Commit) -> FsResult<CommitReply> {
        if let Some(head) = &self.shared.head {
            self.shared.flush_upload(request.file).await?;
            self.shared.commit(request.file, request.range).await?;
            return Ok(CommitReply { verifier: head.verifier(request.file) });
        }
        if self.shared.trees.sync_local(request.file).await {
            return Ok(CommitReply { verifier: Verifier([0; 8]) });
        }
        match self.shared.deliver_and_commit(request.file).await {
            Some(reply) => Ok(reply),
            None => self.shared.commit(request.file, request.range).await,
        }
    }

    async fn allocate(&self, ctx: &Ctx, request: Allocate) -> FsResult<()> {
        // Reserving space leaves the bytes unchanged; every other mode replaces them.
        let keeps = matches!(request.how, AllocateHow::Reserve | AllocateHow::ReserveKeepSize);
        let (file, range) = (request.file, request.range);
        if keeps {
            let _pause = self.shared.behind.pause(Some(file));
            self.shared.deliver(file).await;
            return self.shared.change(ctx, request.into()).await.map(drop);
        }
        self.shared.cut(ctx, file, range, request.into()).await.map(drop)
    }

    async fn clone_range(&self, ctx: &Ctx, request: CloneRange) -> FsResult<()> {
        let length = if request.length == 0 { u64::MAX } else { request.length };
        let (file, range) = (request.to, ByteRange::new(request.to_offset, length));
        self.shared.deliver(request.from).await;
        let source = || request.from_open.and_then(|open| self.shared.opens.id_there(open));
        loop {
            let sent = source();
            match self.shared.cut(ctx, file, range, request.clone().into()).await {
                // The source has another owner than the target, and its open was reclaimed meanwhile.
                Err(FsError::BadOpen) if source() != sent => {}
                outcome => return outcome.map(drop),
            }
        }
    }

    async fn lock(&self, ctx: &Ctx, request: Lock) -> FsResult<()> {
        if let Some(head) = &self.shared.head {
            return self.shared.lock_for_head(head, ctx, request).await;
        }
        cancelled_locks::lock(&self.shared, ctx, request).await
    }

    async fn test_lock(&self, ctx: &Ctx, mut request: TestLock) -> FsResult<TestLockReply> {
        request.owner.client = self.shared.client_at_owner(request.owner.client);
        self.shared.test_lock(ctx, request).await
    }

    async fn release_owner(&self, ctx: &Ctx, mut request: ReleaseOwner) -> FsResult<()> {
        if self.shared.head.is_some() {
            request.owner.client = self.shared.client_at_owner(request.owner.client);
            let release =
                |shared: Arc<Shared>, ctx: Ctx| async move { shared.release_owner(&ctx, request).await };
            return self.shared.run_detached(ctx, release).await;
        }
        cancelled_locks::release_owner(&self.shared, ctx, request).await
    }

    async fn settle(&self, file: FileId, open: OpenId) -> FsResult<()> {
        if self.shared.trees.has_open(open) || self.shared.local_opens.has(open) {
            return Ok(());
        }
        // While the daemon is down, the flush is left for later. A process that starts a program also closes
        // descriptors, and that program may be the daemon.
        let is_done = tokio::select! {
            biased;
            () = self.shared.links.lost(To::File(file)) => !self.shared.behind.has_unsent_new_data(file),
            () = self.shared.deliver(file) => true,
        };
        self.shared.opens.is_whole(open)?;
        self.shared.behind.failure(file, open).map_err(|it| if it == FsError::Delay { FsError::Io } else { it })?;
        if is_done {
            return Ok(());
        }
        // A session that has ended will never send them.
        self.shared.links.any().now_or_never().transpose()?;
        Err(FsError::Delay)
    }

    fn take_loss(&self, file: FileId, open: OpenId) -> FsResult<()> {
        self.shared.trees.take_loss(file)?;
        if self.shared.trees.has_open(open) || self.shared.local_opens.has(open) {
            return Ok(());
        }
        self.shared.opens.is_whole(open)?;
        self.shared.opens.take_loss(open).inspect_err(|_| self.shared.behind.forget_failure(file, open))
    }

    async fn sync_directory(&self, dir: FileId) -> FsResult<()> {
        self.shared.trees.drain().await;
        self.shared.trees.take_loss(dir)
    }

    fn tenant(&self) -> &'static str {
        tenant::DEFAULT
    }

    async fn connected(&self) {
        let _ = self.shared.links.any().await;
    }

    fn subscribe(&self, subscription: Subscription, handler: CallbackHandler) {
        match (subscription, &self.shared.head) {
            (Subscription::CacheLeases, _) => {
                let handler = Arc::new(handler);
                self.shared.caches.get_or_init(|| handler.clone());
                self.listen(move |what| handler(HeadCallback::Invalidate(what)).map(drop));
            }
            (Subscription::Delegations { recall_timeout }, Some(head)) => {
                head.delegations.subscribe(handler, recall_timeout);
            }
            (Subscription::Delegations { .. }, None) => {}
        }
    }

    /// A mount takes delegations for its own buffered writes, and passes none on.
    async fn delegate(&self, ctx: &Ctx, request: Delegate) -> Result<DelegationId, NotDelegated> {
        let delegate = move |shared: Arc<Shared>, ctx: Ctx| async move {
            let Some(head) = &shared.head else { return Err(FsError::NotSupported) };
            Ok(head.delegate(&shared, ctx.client, request).await)
        };
        self.shared.run_detached(ctx, delegate).await.unwrap_or(Err(NotDelegated::NotSupported))
    }

    fn sole_use(&self, file: FileId) -> Option<DelegationId> {
        self.shared.behind.sole_use(file)
    }

    fn is_downgrade(&self, lock: &Lock) -> bool {
        self.shared.behind.is_downgrade(lock)
    }

    fn lend_open(&self, open: OpenId) -> Option<OpenId> {
        self.shared.opens.lend(open)
    }

    fn revoked_opens(&self) -> Vec<(ClientId, OpenId)> {
        self.shared.opens.revoked()
    }

    fn give_back(&self, id: DelegationId) {
        // Started here, so that it is sent before the caller's next request.
        env::start_here(&tokio::runtime::Handle::current(), delegations::give_back(self.shared.clone(), id));
    }

    async fn end_client(&self, ctx: &Ctx, request: EndClient) -> FsResult<()> {
        if let Some(head) = &self.shared.head {
            return self.shared.end_for_head(head, ctx, request.client, self.flush()).await;
        }
        let client = request.client;
        let own = client == self.shared.options.client();
        let flushed = if own { self.flush().await } else { Ok(()) };
        self.shared.opens.forget_client(client);
        self.shared.behind.forget_locks_of(client, &Scope::All);
        let farewell = all_owners::send(&self.shared, ctx, request.into());
        if !own {
            return farewell.await.and(flushed);
        }
        // All data is flushed, and an unreachable daemon detects the client's end by itself.
        let heard = tokio::time::timeout(FAREWELL, farewell).await;
        heard.unwrap_or(Err(FsError::Delay)).and(flushed)
    }
}
