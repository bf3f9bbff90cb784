//! The VFS interface of `Coherent`: each operation runs after conflicting leases and delegations are
//! recalled.

use super::smb_leases::cache_use;
use super::{Coherent, new_files, open_leases, page_caches, recycle, replacements};
use frontend::owners::holds::Delegated;
use locking::{Ends, Need};
use types::{Attr, ByteRange, Delegation, DelegationId, FileId, FileKind, FsError, Leased};
use vfs::*;

impl Coherent {
    /// Runs an open. See [`new_files::open_exclusive`] for `delegates`.
    pub(crate) async fn open_and_delegate(
        &self,
        ctx: &Ctx,
        request: Open,
        delegates: bool,
    ) -> FsResult<(OpenReply, Option<Delegated>)> {
        self.all_are_back(ctx).await?;
        let known = match &request.target {
            OpenTarget::File(file) => Some(*file),
            OpenTarget::Entry { dir, .. } => self.recall_tree(ctx, *dir).await.map(|()| None)?,
        };
        let denies = request.deny.read || request.deny.write;
        if known.is_none() && request.create.is_none() && !request.truncate && !denies {
            return Ok((Box::pin(self.open_by_name(ctx, request)).await?, None));
        }
        // The holder of a delegation grants itself share reservations, so its record need not name any.
        if request.reclaim
            && denies
            && let (Some(file), Some(files)) = (known, self.frontend.as_deref())
            && self.delegating.of_file(file).iter().any(|(holder, _)| *holder == ctx.client)
        {
            frontend::ClientRecords(files.clone()).note_share_reservation(ctx.client).await?;
        }
        let denied = open_leases::denied_by_open(self, &request).await?;
        let _reported = open_leases::recall(self, ctx, denied).await?;
        let of: Vec<_> = known.map(|file| (file, request.need())).into_iter().collect();
        let _uncached = match known {
            Some(file) => self.inner.break_caching(ctx, file, cache_use(request.need())).await?,
            None => None,
        };
        let _using = self.delegating.begin(ctx, &of).await?;
        if let Some(file) = known
            && request.need() == Need::Look
        {
            page_caches::end_write_behind(self, ctx, file).await?;
            self.delegating.see(ctx, file, Need::Look).await?;
        }
        let size = request.size();
        let created = new_files::open_exclusive(self, ctx, &request, delegates).await?;
        let (reply, delegated, _alone) = match created {
            Some((reply, delegated)) => (reply, delegated, None),
            None => {
                let mut alone = self.alone(ctx, request.effects()).await?;
                let reply = alone.make(|| self.inner.open(ctx, request)).await?;
                alone.replaced(ctx).await;
                (reply, None, Some(alone))
            }
        };
        self.page_caches.note_read(ctx.client, reply.attr.file);
        // A delegation may have been granted just before the open. This fails only when the owner stops.
        let _ = page_caches::end_write_behind(self, ctx, reply.attr.file).await;
        if let Some(size) = size.filter(|_| !reply.created) {
            page_caches::changed(self, ctx, reply.attr.file, ByteRange::new(size, u64::MAX)).await;
        }
        Ok((reply, delegated))
    }

    /// Refreshes `attr` if another client may have held newer state of the file, under a delegation, after
    /// `since`.
    async fn newest(&self, ctx: &Ctx, since: Ends, attr: &mut Attr) -> FsResult<()> {
        if self.knows_better(attr).is_some() {
            return Box::pin(self.refresh_foreign(ctx, vec![attr])).await;
        }
        if self.inner.caches_writes(ctx.client, attr.file) {
            Box::pin(self.inner.break_caching(ctx, attr.file, CacheUse::Stat)).await?;
        } else if !self.delegating.was_written(since, ctx.client, attr.file) {
            return Ok(());
        }
        self.delegating.look(ctx, attr.file).await?;
        match Box::pin(self.inner.getattr(ctx, GetAttr { file: attr.file })).await {
            Ok(now) => *attr = now.attr,
            // Removed meanwhile, which is no reason for a listing to fail.
            Err(FsError::Stale) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Like [`Self::newest`] for a listing, with one call to each other owner.
    async fn all_newest(&self, ctx: &Ctx, since: Ends, attrs: Vec<&mut Attr>) -> FsResult<()> {
        let mut foreign = Vec::new();
        for attr in attrs {
            match self.knows_better(attr) {
                Some(_) => foreign.push(attr),
                None => self.newest(ctx, since, attr).await?,
            }
        }
        if foreign.is_empty() { Ok(()) } else { Box::pin(self.refresh_foreign(ctx, foreign)).await }
    }

    /// Opens a file by name without changing it. The file is known only after the open, so the recall follows
    /// it.
    async fn open_by_name(&self, ctx: &Ctx, request: Open) -> FsResult<OpenReply> {
        let need = request.need();
        let since = self.delegating.ends();
        let again = request.clone();
        let mut reply = match self.inner.open(ctx, request).await {
            // The conflict may be with a handle that an SMB client only caches.
            Err(FsError::ShareConflict) => {
                if let OpenTarget::Entry { dir, name } = &again.target
                    && let Some((file, _)) = Box::pin(self.found(*dir, name.clone())).await?
                {
                    match self.holds.foreign(file) {
                        Some(owner) => drop(Box::pin(self.see_at(owner, ctx, file, need)).await?),
                        None => drop(Box::pin(self.inner.break_caching(ctx, file, cache_use(need))).await?),
                    }
                }
                Box::pin(self.inner.open(ctx, again.clone())).await?
            }
            reply => reply?,
        };
        if let Some(owner) = self.holds.foreign(reply.attr.file) {
            return match Box::pin(self.see_at(owner, ctx, reply.attr.file, need)).await {
                Ok(attr) => Ok(OpenReply { attr, ..reply }),
                Err(error) => {
                    match Box::pin(self.run_at(owner, ctx, Close { open: reply.open }.into())).await {
                        // A successor does not have the open.
                        Ok(_) | Err(FsError::BadOpen) => Err(error),
                        // The resent request takes it over.
                        Err(_) => Err(FsError::Uncertain),
                    }
                }
            };
        }
        let outcome = async {
            if let OpenTarget::Entry { dir, .. } = again.target {
                // The directory may have become a tree during the open.
                self.recall_tree(ctx, dir).await?;
            }
            let was_cached = self.inner.caches_writes(ctx.client, reply.attr.file);
            self.inner.break_caching(ctx, reply.attr.file, cache_use(need)).await?;
            self.delegating.see(ctx, reply.attr.file, need).await?;
            if was_cached || self.delegating.was_written(since, ctx.client, reply.attr.file) {
                reply.attr = self.inner.getattr(ctx, GetAttr { file: reply.attr.file }).await?.attr;
            }
            Ok(())
        };
        if let Err(error) = outcome.await {
            self.inner.close(ctx, Close { open: reply.open }).await?;
            return Err(error);
        }
        Ok(reply)
    }

    /// Whether a delegation would conflict with state that the delegation table does not track.
    fn is_in_use(&self, client: ClientId, Delegate { file, kind, reclaim }: Delegate) -> bool {
        if kind == Delegation::Directory {
            // A change with an unknown outcome may still take effect.
            let leases = self.leases.lock();
            return leases.changes_since(Leased::Attributes(file), leases.mark()).is_none();
        }
        let elsewhere = self.inner.open_elsewhere(file, client);
        // State that other clients may still reclaim cannot conflict with another reclaim. Nor can their locks, but a
        // new holder would grant locks locally, and an exclusive flock(2) needs no open for writing.
        !reclaim && (self.inner.may_claim(None) || elsewhere.locks)
            || elsewhere.is_in_way_of(kind)
            || kind == Delegation::Write
                && self.leases.lock().is_held_by_others(self.now(), client, Leased::Attributes(file))
    }
}

/// The file that a read-only request accesses, and the access that it needs.
trait Looks {
    fn looks(&self) -> (FileId, Need);
}

macro_rules! look {
    ($($request:ident($field:ident, $need:expr);)*) => {
        $(impl Looks for $request {
            fn looks(&self) -> (FileId, Need) {
                let needs: fn(&$request) -> Need = $need;
                (self.$field, needs(self))
            }
        })*
    };
}

/// The access that a lock needs. A delegation holder grants locks locally, and other clients must see them.
fn of_lock(kind: LockKind) -> Need {
    if kind == LockKind::Exclusive { Need::Change } else { Need::Lock }
}

look! {
    Read(file, |_| Need::Look);
    ReadLayout(file, |_| Need::Look);
    Seek(file, |_| Need::Look);
    TestLock(file, |test| of_lock(test.kind));
}

/// Generates three groups of operations: `same` is independent of client caches, `look` reads a file, and
/// `change` modifies one.
macro_rules! operations {
    (same { $($same:ident($same_request:ident) -> $same_reply:ty;)* }
     look { $($look:ident($look_request:ident) -> $look_reply:ty;)* }
     change { $($change:ident($request:ident) -> $reply:ty;)* }
     $($rest:tt)*) => {
        #[env::boxed]
        impl Vfs for Coherent {
            $(async fn $same(&self, ctx: &Ctx, request: $same_request) -> FsResult<$same_reply> {
                debug_assert!(request.effects().targets.is_empty(), "a change must recall what it conflicts with");
                self.inner.$same(ctx, request).await
            })*
            $(async fn $look(&self, ctx: &Ctx, request: $look_request) -> FsResult<$look_reply> {
                self.all_are_back(ctx).await?;
                let (file, need) = request.looks();
                self.page_caches.note_read(ctx.client, file);
                self.inner.break_caching(ctx, file, cache_use(need)).await?;
                self.delegating.see(ctx, file, need).await?;
                self.inner.$look(ctx, request).await
            })*
            $(async fn $change(&self, ctx: &Ctx, request: $request) -> FsResult<$reply> {
                let mut alone = self.alone(ctx, request.effects()).await?;
                let reply = alone.make(|| self.inner.$change(ctx, request)).await?;
                alone.replaced(ctx).await;
                Ok(reply)
            })*
            $($rest)*
        }
    };
}

operations! {
    same {
        filesystem(Filesystem) -> FilesystemReply;
        statfs(StatFs) -> StatFsReply;
        readlink(ReadLink) -> ReadLinkReply;
        commit(Commit) -> CommitReply;
        grant_write(GrantWrite) -> GrantWriteReply;
        close(Close) -> ();
        check_name(CheckName) -> ();
        getxattr(GetXattr) -> GetXattrReply;
        listxattr(ListXattr) -> ListXattrReply;
        list_streams(ListStreams) -> Vec<NamedStream>;
        use_watcher(UseWatcher) -> Vec<WatchEvent>;
        system(System) -> SystemReply;
        getsystem(GetSystem) -> GetSystemReply;
        release_owner(ReleaseOwner) -> ();
        keep_client(KeepClient) -> ();
        poll_breaks(PollBreaks) -> PollBreaksReply;
        kept_clients(KeptClients) -> KeptClientsReply;
        adopt_clients(AdoptClients) -> ();
        forget_requests(ForgetRequests) -> ();
    }
    look {
        read(Read) -> ReadReply;
        read_layout(ReadLayout) -> ReadLayoutReply;
        seek(Seek) -> SeekReply;
        test_lock(TestLock) -> TestLockReply;
    }
    change {
        mkdir(Mkdir) -> CreateReply;
        symlink(Symlink) -> CreateReply;
        mknod(Mknod) -> CreateReply;
        link(Link) -> LinkReply;
        setxattr(SetXattr) -> SetXattrReply;
        removexattr(RemoveXattr) -> SetXattrReply;
        create_stream(CreateStream) -> NamedStream;
        put(Put) -> PutReply;
        setsystem(SetSystem) -> GetAttrReply;
        retain(Retain) -> GetAttrReply;
        set_guard(SetGuard) -> GetAttrReply;
        note_read(NoteRead) -> ();
    }

    async fn allocate(&self, ctx: &Ctx, request: Allocate) -> FsResult<()> {
        let (file, range, how) = (request.file, request.range, request.how);
        let mut alone = self.alone(ctx, request.effects()).await?;
        let outcome = alone.make(|| self.inner.allocate(ctx, request)).await;
        page_caches::unless_failed(self, ctx, file, outcome).await?;
        alone.replaced(ctx).await;
        match how {
            AllocateHow::ReserveKeepSize => {}
            AllocateHow::Reserve => page_caches::changed(self, ctx, file, ByteRange::new(range.end, 0)).await,
            _ => page_caches::changed(self, ctx, file, range).await,
        }
        Ok(())
    }

    async fn rename(&self, ctx: &Ctx, request: Rename) -> FsResult<RenameReply> {
        let mut alone = self.alone(ctx, request.effects()).await?;
        replacements::commit(self, ctx, &alone.entries, request.how == RenameHow::Exchange).await?;
        let is_free = matches!(alone.entries[..], [_, None]);
        let rename = || frontend::with_free_target(is_free, self.inner.rename(ctx, request));
        let reply = alone.make(rename).await?;
        alone.replaced(ctx).await;
        Ok(reply)
    }

    async fn name_handle(&self, ctx: &Ctx, request: NameHandle) -> FsResult<HandleState> {
        let mut alone = self.alone(ctx, request.effects()).await?;
        replacements::commit(self, ctx, &alone.entries, false).await?;
        let reply = alone.make(|| self.inner.name_handle(ctx, request)).await?;
        alone.replaced(ctx).await;
        Ok(reply)
    }

    async fn unlink(&self, ctx: &Ctx, request: Unlink) -> FsResult<RemoveReply> {
        let entry = (request.dir, request.name.clone(), request.effects());
        recycle::remove(self, ctx, entry, self.inner.unlink(ctx, request)).await
    }

    async fn rmdir(&self, ctx: &Ctx, request: Rmdir) -> FsResult<RemoveReply> {
        let entry = (request.dir, request.name.clone(), request.effects());
        recycle::remove(self, ctx, entry, self.inner.rmdir(ctx, request)).await
    }

    async fn remove_if(&self, ctx: &Ctx, request: RemoveIf) -> FsResult<RemoveReply> {
        let entry = (request.dir, request.name.clone(), request.effects());
        recycle::remove(self, ctx, entry, self.inner.remove_if(ctx, request)).await
    }

    async fn setattr(&self, ctx: &Ctx, request: SetAttrOf) -> FsResult<GetAttrReply> {
        let size = request.set.size;
        let mut alone = self.alone(ctx, request.effects()).await?;
        let reply = alone.make(|| self.inner.setattr(ctx, request)).await?;
        alone.replaced(ctx).await;
        if let Some(size) = size {
            page_caches::changed(self, ctx, reply.attr.file, ByteRange::new(size, u64::MAX)).await;
        }
        drop(alone);
        if reply.attr.kind == FileKind::Directory {
            recycle::refresh(self, reply.attr.file, ctx.restores).await;
        }
        Ok(reply)
    }

    async fn access(&self, ctx: &Ctx, request: Access) -> FsResult<AccessReply> {
        self.recall_tree(ctx, request.file).await?;
        self.inner.access(ctx, request).await
    }

    async fn stage(&self, ctx: &Ctx, request: Stage) -> FsResult<OpenReply> {
        self.recall_tree(ctx, request.near).await?;
        self.inner.stage(ctx, request).await
    }

    async fn tmpfile(&self, ctx: &Ctx, request: Tmpfile) -> FsResult<OpenReply> {
        self.recall_tree(ctx, request.dir).await?;
        self.inner.tmpfile(ctx, request).await
    }

    async fn lock(&self, ctx: &Ctx, request: Lock) -> FsResult<()> {
        self.all_are_back(ctx).await?;
        if ctx.restores && self.is_too_late(ctx.client) {
            return Err(FsError::Io);
        }
        let _uncached = self.inner.break_caching(ctx, request.file, cache_use(of_lock(request.kind))).await?;
        // Prevents a new delegation, whose holder would grant locks locally, during this request.
        let _using = self.delegating.begin(ctx, &[(request.file, of_lock(request.kind))]).await?;
        // No client can reclaim a conflicting lock, and a holder that had to wait for the end of the grace
        // period would return the delegation too late. The holder's record need not name a lock that it has granted
        // itself, so the delegation admits that reclaim.
        if (request.reclaim || self.inner.may_claim(None)) && self.delegating.covers(ctx.client, &request) {
            let request = Lock { reclaim: request.reclaim && ctx.restores, ..request };
            return self.inner.lock(&Ctx { restores: true, ..ctx.clone() }, request).await;
        }
        self.inner.lock(ctx, request).await
    }

    async fn write(&self, ctx: &Ctx, request: Write) -> FsResult<WriteReply> {
        Ok(self.write_noted(ctx, request).await?.0)
    }

    async fn query_progress(&self, ctx: &Ctx, request: QueryProgress) -> FsResult<ProgressReply> {
        let file = request.file;
        let mut alone = self.alone(ctx, request.effects()).await?;
        let outcome = alone.make(|| self.inner.query_progress(ctx, request)).await;
        let reply = page_caches::unless_failed(self, ctx, file, outcome).await?;
        // The query names no range, and its client does not resend what has been applied.
        page_caches::changed(self, ctx, file, ByteRange::ALL).await;
        Ok(reply)
    }

    async fn write_direct(&self, ctx: &Ctx, request: WriteDirect) -> FsResult<WriteReply> {
        // Nothing is recalled for a write that cannot happen.
        if !self.inner.knows_grant(ctx.client, &request) {
            return Err(FsError::NotSupported);
        }
        let (file, range) = (request.file, request.range);
        let mut alone = self.alone(ctx, request.effects()).await?;
        let reply = alone.make(|| self.inner.write_direct(ctx, request)).await?;
        alone.replaced(ctx).await;
        page_caches::changed(self, ctx, file, range).await;
        Ok(reply)
    }

    async fn lookup(&self, ctx: &Ctx, request: Lookup) -> FsResult<LookupReply> {
        self.all_are_back(ctx).await?;
        let since = self.delegating.ends();
        let mut reply = self.read_entries(ctx, request.dir, || self.inner.lookup(ctx, request.clone())).await?;
        self.newest(ctx, since, &mut reply.attr).await?;
        Ok(reply)
    }

    async fn lookup_parent(&self, ctx: &Ctx, request: LookupParent) -> FsResult<LookupReply> {
        let since = self.delegating.ends();
        let mut reply = self.inner.lookup_parent(ctx, request).await?;
        // The parent may be the root of a tree. The server's own check of a batch must not wait for that batch.
        if ctx.origin.is_some() {
            self.newest(ctx, since, &mut reply.attr).await?;
        }
        Ok(reply)
    }

    async fn lookup_folded(&self, ctx: &Ctx, request: LookupFolded) -> FsResult<LookupFoldedReply> {
        self.all_are_back(ctx).await?;
        let since = self.delegating.ends();
        let mut reply = self.read_entries(ctx, request.dir, || self.inner.lookup_folded(ctx, request.clone())).await?;
        self.newest(ctx, since, &mut reply.attr).await?;
        Ok(reply)
    }

    async fn find(&self, ctx: &Ctx, Find { dir, name }: Find) -> FsResult<FindReply> {
        FindReply::of(self.lookup(ctx, Lookup { dir, name }).await)
    }

    async fn getattr(&self, ctx: &Ctx, request: GetAttr) -> FsResult<GetAttrReply> {
        self.all_are_back(ctx).await?;
        self.inner.break_caching(ctx, request.file, CacheUse::Stat).await?;
        self.delegating.look(ctx, request.file).await?;
        self.inner.getattr(ctx, request).await
    }

    async fn readdir(&self, ctx: &Ctx, request: ReadDir) -> FsResult<ReadDirReply> {
        self.all_are_back(ctx).await?;
        let since = self.delegating.ends();
        let mut reply = self.read_entries(ctx, request.dir, || self.inner.readdir(ctx, request.clone())).await?;
        let attrs = reply.entries.iter_mut().filter_map(|entry| entry.attr.as_mut()).collect();
        self.all_newest(ctx, since, attrs).await?;
        Ok(reply)
    }

    async fn list(&self, ctx: &Ctx, request: List) -> FsResult<ListReply> {
        self.all_are_back(ctx).await?;
        let since = self.delegating.ends();
        let mut reply = self.read_entries(ctx, request.dir, || self.inner.list(ctx, request.clone())).await?;
        let attrs = reply.entries.iter_mut().map(|entry| &mut entry.attr).collect();
        self.all_newest(ctx, since, attrs).await?;
        Ok(reply)
    }

    async fn open(&self, ctx: &Ctx, request: Open) -> FsResult<OpenReply> {
        Ok(self.open_and_delegate(ctx, request, false).await?.0)
    }

    async fn reopen(&self, ctx: &Ctx, request: Reopen) -> FsResult<()> {
        let _reported = open_leases::recall(self, ctx, open_leases::denied_by_reopen(self, &request)).await?;
        self.inner.reopen(ctx, request).await
    }

    async fn open_handle(&self, ctx: &Ctx, request: OpenHandle) -> FsResult<OpenHandleReply> {
        self.all_are_back(ctx).await?;
        let (HandleTarget::Existing { file, .. }
        | HandleTarget::Reclaim { file, .. }
        | HandleTarget::Resume { file, .. }) = request.target
        else {
            let mut alone = self.alone(ctx, request.effects()).await?;
            return alone.make(|| self.open_caching(ctx, request)).await;
        };
        self.recall_tree(ctx, file).await?;
        // A handle for attributes only conflicts with no delegation.
        if request.handle.mode == HandleMode::default() {
            self.delegating.look(ctx, file).await?;
            return self.open_caching(ctx, request).await;
        }
        // A writer may cache its writes only if the file has no other open.
        let meets_readers = request.handle.mode.deny.read || request.handle.mode.access.write;
        let _reported = open_leases::recall(self, ctx, meets_readers.then_some(file)).await?;
        let _using = self.delegating.begin(ctx, &[(file, request.need())]).await?;
        if request.need() == Need::Look {
            self.delegating.see(ctx, file, Need::Look).await?;
        }
        self.open_caching(ctx, request).await
    }

    async fn list_holders(&self, ctx: &Ctx, request: ListHolders) -> FsResult<ListHoldersReply> {
        if let Some(owner) = self.holds.foreign(request.file) {
            return match Box::pin(self.run_at(owner, ctx, request.into())).await? {
                Reply::ListHolders(reply) => Ok(reply),
                _ => Err(FsError::Io),
            };
        }
        let _reported = open_leases::recall(self, ctx, Some(request.file)).await?;
        let delegations = self.delegating.of_file(request.file);
        Ok(ListHoldersReply { delegations, ..self.inner.list_holders(ctx, request).await? })
    }

    async fn lookup_path(&self, ctx: &Ctx, request: LookupPath) -> FsResult<LookupPathReply> {
        request.run(self, ctx, &|dir| self.holds.foreign(dir).is_some()).await
    }

    async fn stat_handle(&self, ctx: &Ctx, request: StatHandle) -> FsResult<StatHandleReply> {
        request.run(self, ctx).await
    }

    async fn use_handle(&self, ctx: &Ctx, request: UseHandle) -> FsResult<HandleState> {
        // The handles that other heads have yet to reclaim may bear on the answer.
        self.all_are_back(ctx).await?;
        let HandleOp::Lock(locks) = &request.op else { return self.inner.use_handle(ctx, request).await };
        let need = if locks.iter().any(|lock| lock.exclusive) { Need::Change } else { Need::Lock };
        let _using = self.delegating.begin(ctx, &[(request.file, need)]).await?;
        self.inner.use_handle(ctx, request).await
    }

    async fn clone_range(&self, ctx: &Ctx, request: CloneRange) -> FsResult<()> {
        self.all_are_back(ctx).await?;
        if let Some(owner) = self.holds.foreign(request.from) {
            Box::pin(self.see_at(owner, ctx, request.from, Need::Look)).await?;
        } else {
            self.inner.break_caching(ctx, request.from, CacheUse::Read).await?;
            self.delegating.see(ctx, request.from, Need::Look).await?;
        }
        let length = if request.length == 0 { u64::MAX } else { request.length };
        let (file, range) = (request.to, ByteRange::new(request.to_offset, length));
        let mut alone = self.alone(ctx, request.effects()).await?;
        let outcome = alone.make(|| self.inner.clone_range(ctx, request)).await;
        page_caches::unless_failed(self, ctx, file, outcome).await?;
        alone.replaced(ctx).await;
        page_caches::changed(self, ctx, file, range).await;
        Ok(())
    }

    async fn reclaimed(&self, ctx: &Ctx, request: Reclaimed) -> FsResult<()> {
        let client = request.client;
        self.inner.reclaimed(ctx, request).await?;
        self.delegating.claimed(client);
        if let Some(returning) = &self.returning {
            returning.came_back(client);
            self.delegating.notify_fenced(client);
        }
        Ok(())
    }

    async fn end_client(&self, ctx: &Ctx, request: EndClient) -> FsResult<()> {
        self.trees.between_batches(request.client, || self.delegating.end_client(request.client)).await;
        self.unsynced.end_client(request.client);
        open_leases::end_client(self, request.client);
        self.page_caches.remove_mount(request.client);
        self.listeners.forget(request.client);
        self.inner.end_client(ctx, request).await
    }

    fn tenant(&self) -> &'static str {
        tenant::DEFAULT
    }

    async fn connected(&self) {}

    fn subscribe(&self, subscription: Subscription, handler: CallbackHandler) {
        // Cache leases go to mounts, whose callbacks travel with their sessions.
        if let Subscription::Delegations { recall_timeout } = subscription {
            self.delegating.answered_by(recall_timeout, move |asked| handler(HeadCallback::Delegation(asked)));
        }
    }

    async fn delegate(&self, ctx: &Ctx, request: Delegate) -> Result<DelegationId, NotDelegated> {
        if request.kind == Delegation::Directory {
            self.inner.expect_back(ctx.client).await.map_err(|_| NotDelegated::Full)?;
        }
        self.delegated(ctx, request, || self.is_in_use(ctx.client, request)).await
    }

    fn give_back(&self, id: DelegationId) {
        self.delegating.give_back(id);
    }

    /// No write is acknowledged before it is visible.
    async fn settle(&self, _: FileId, _: OpenId) -> FsResult<()> {
        Ok(())
    }

    async fn sync_directory(&self, _: FileId) -> FsResult<()> {
        Ok(())
    }

    fn take_loss(&self, _: FileId, _: OpenId) -> FsResult<()> {
        Ok(())
    }
}
