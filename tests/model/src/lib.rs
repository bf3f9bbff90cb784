//! The reference: an in-memory file system that is obviously right, to compare the real one with.
//!
//! One mutex, ordered maps, no cleverness. Time comes from a closure, everything else from the
//! requests, so that the same requests give the same answers. Reads do not change the access time.
//! Reservations of space are not modelled: nothing is ever full. Neither are Windows handles.

#![forbid(unsafe_code)]

mod attrs;
mod clients;
mod content;
mod entries;
mod inode;
mod io;
mod life;
mod locks;
mod opens;
pub mod quotas;
mod rename;
mod replay;
mod retention;
mod state;
mod system;
mod xattrs;

use state::{FS, State};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};
use types::{DelegationId, FileId, FsError, RequestId, Time};
use vfs::*;

/// Where the model takes its time from.
pub type Clock = Box<dyn Fn() -> Time + Send + Sync>;

/// An in-memory [`Vfs`] with one filesystem, `default`.
pub struct Model {
    state: Mutex<State>,
}

impl Default for Model {
    fn default() -> Model {
        Model::new()
    }
}

impl Model {
    /// An empty filesystem whose clock moves on by a microsecond with each look at it.
    #[must_use]
    pub fn new() -> Model {
        let ticks = AtomicI64::new(0);
        Model::with_clock(Box::new(move || {
            let tick = ticks.fetch_add(1, Ordering::Relaxed);
            let nanoseconds = (tick % 1_000_000) as u32 * 1000;
            Time { seconds: 1_000_000_000 + tick / 1_000_000, nanoseconds }
        }))
    }

    /// An empty filesystem on the time of day, for real clients.
    #[must_use]
    pub fn of_today() -> Model {
        Model::with_clock(Box::new(|| {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Time { seconds: now.as_secs() as i64, nanoseconds: now.subsec_nanos() }
        }))
    }

    /// An empty filesystem on the given time.
    #[must_use]
    pub fn with_clock(clock: Clock) -> Model {
        Model { state: Mutex::new(State::new(clock)) }
    }

    /// Remembers what was durable, so that [`Model::restart`] loses unstable writes. Costs a copy of the
    /// file at its first unstable write after a commit.
    #[must_use]
    pub fn losing_unstable_writes(self) -> Model {
        self.state().keep_durable = true;
        self
    }

    /// The root directory.
    #[must_use]
    pub fn root(&self) -> FileId {
        FileId::root(FS)
    }

    /// What a crash and a new start do: opens, locks, waits and (see [`Model::losing_unstable_writes`])
    /// unstable writes are gone, the verifier is another. When there are clients that had something, a time of
    /// grace begins, which ends with the last that has reclaimed, or at [`Model::end_grace`].
    pub fn restart(&self) {
        self.state().restart();
    }

    /// The time of grace is over, whoever has not reclaimed by now.
    pub fn end_grace(&self) {
        self.state().end_grace();
    }

    /// The next answers to changes with an identity are, in this order, not given: the change is done, but who has asked
    /// hears this.
    pub fn lose_replies(&self, instead: &[FsError]) {
        self.state().lost_replies.extend(instead);
    }

    /// The next time that something is to be made durable fails so.
    pub fn refuse_commit(&self, error: FsError) {
        self.state().refused_commit = Some(error);
    }

    /// The next unlink is not done, or the next listing that was read not answered, before `until` has ended.
    pub fn stall(&self, until: impl Future<Output = ()> + Send + 'static) {
        self.state().stall = Some(Box::pin(until));
    }

    /// The next open finds its file, and reads the attributes only when `until` has ended.
    pub fn stall_open(&self, until: impl Future<Output = ()> + Send + 'static) {
        self.state().open_stall = Some(Box::pin(until));
    }

    /// The next `times` that a client is to end fail, and it has what it had.
    pub fn refuse_ends(&self, times: u32) {
        self.state().refused_ends = times;
    }

    /// The next `times` lock requests and releases get `Delay`, and have no effect.
    pub fn defer_locks(&self, times: u32) {
        self.state().deferred_locks = times;
    }

    fn check_deferred_lock(&self) -> FsResult<()> {
        let mut state = self.state();
        let Some(left) = state.deferred_locks.checked_sub(1) else { return Ok(()) };
        state.deferred_locks = left;
        Err(FsError::Delay)
    }

    async fn stalled(&self) {
        let stall = self.state().stall.take();
        if let Some(until) = stall {
            until.await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a change, or gives the answer that it had before.
    fn change<T: Clone + Send + 'static>(
        &self,
        ctx: &Ctx,
        run: impl FnOnce(&mut State) -> FsResult<T>,
    ) -> FsResult<T> {
        self.change_or(ctx, false, run, |_, reply| Ok(reply))
    }

    fn change_or<T: Clone + Send + 'static>(
        &self,
        ctx: &Ctx,
        volatile: bool,
        run: impl FnOnce(&mut State) -> FsResult<T>,
        again: impl FnOnce(&mut State, T) -> FsResult<T>,
    ) -> FsResult<T> {
        let mut state = self.state();
        let Some(id) = ctx.request else {
            return if ctx.again { Err(FsError::NotDone) } else { run(&mut state) };
        };
        let reply = Model::once_or(&mut state, ctx.again, id, volatile, run, again);
        match state.lost_replies.pop_front() {
            Some(instead) => Err(instead),
            None => reply,
        }
    }

    fn once_or<T: Clone + Send + 'static>(
        state: &mut State,
        only_again: bool,
        id: RequestId,
        volatile: bool,
        run: impl FnOnce(&mut State) -> FsResult<T>,
        again: impl FnOnce(&mut State, T) -> FsResult<T>,
    ) -> FsResult<T> {
        if only_again {
            let first = state.replay.first::<T>(id)?;
            return again(state, first);
        }
        if let Some(first) = state.replay.find::<T>(id)? {
            return first.and_then(|reply| again(state, reply));
        }
        let reply = run(state);
        if !matches!(reply, Err(FsError::Grace | FsError::Delay | FsError::Uncertain)) {
            state.replay.keep(id, &reply, volatile);
        }
        reply
    }
}

/// The model has no leases or grants, and no sessions of a cluster that a grace period would wait for.
#[env::boxed]
impl Backend for Model {
    async fn accepts_batches(&self, _: Option<FileId>) -> bool {
        false
    }

    async fn reserve_inodes(&self, _: &Ctx, _: FileId, _: bool) -> FsResult<Vec<FileId>> {
        Err(FsError::NotSupported)
    }

    async fn apply_batch(&self, _: &Ctx, _: vfs::Batch) -> FsResult<()> {
        Err(FsError::NotSupported)
    }

    fn open_elsewhere(&self, file: FileId, client: ClientId) -> OpenElsewhere {
        let state = self.state();
        let locks = state.locks.others(file.ino, client);
        OpenElsewhere { locks, ..state.opens.elsewhere(file.ino, client) }
    }

    fn readers_elsewhere(&self, file: FileId, client: ClientId) -> Vec<ClientId> {
        let state = self.state();
        let opens = state.opens.table.values().filter(|open| open.ino == file.ino && open.access.read);
        opens.map(|open| open.client).filter(|reader| *reader != client).collect()
    }

    fn hold(&self, file: FileId, client: ClientId, locks: &[Lock]) {
        self.state().locks.hold(file.ino, client, locks);
    }

    fn may_claim(&self, client: Option<ClientId>) -> bool {
        let state = self.state();
        client.map_or_else(|| state.clients.owes_any(), |client| state.clients.owes(client))
    }

    fn reclaiming(&self) -> Vec<ClientId> {
        Vec::new()
    }

    async fn expect_back(&self, _: ClientId) -> FsResult<()> {
        Ok(())
    }

    async fn all_claimed(&self) {}

    async fn break_caching(&self, _: &Ctx, _: FileId, _: CacheUse) -> FsResult<Option<CacheGuard>> {
        Ok(None)
    }

    fn caches_writes(&self, _: ClientId, _: FileId) -> bool {
        false
    }

    fn knows_grant(&self, _: ClientId, _: &WriteDirect) -> bool {
        false
    }
}

#[env::boxed]
impl Vfs for Model {
    fn tenant(&self) -> &'static str {
        tenant::DEFAULT
    }

    async fn connected(&self) {}

    fn subscribe(&self, _: Subscription, _: CallbackHandler) {}

    async fn delegate(&self, _: &Ctx, _: Delegate) -> Result<DelegationId, NotDelegated> {
        Err(NotDelegated::NotSupported)
    }

    fn give_back(&self, _: DelegationId) {}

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

    async fn read_layout(&self, _: &Ctx, _: ReadLayout) -> FsResult<ReadLayoutReply> {
        Err(FsError::NotSupported)
    }

    async fn grant_write(&self, _: &Ctx, _: GrantWrite) -> FsResult<GrantWriteReply> {
        Err(FsError::NotSupported)
    }

    async fn write_direct(&self, _: &Ctx, _: WriteDirect) -> FsResult<WriteReply> {
        Err(FsError::NotSupported)
    }

    async fn filesystem(&self, _ctx: &Ctx, request: Filesystem) -> FsResult<FilesystemReply> {
        if request.name == "default" {
            Ok(FilesystemReply { root: self.root() })
        } else {
            Err(FsError::NotFound)
        }
    }

    async fn statfs(&self, _ctx: &Ctx, request: StatFs) -> FsResult<StatFsReply> {
        if request.fs != FS {
            return Err(FsError::Stale);
        }
        Ok(self.state().statfs())
    }

    async fn lookup(&self, ctx: &Ctx, request: Lookup) -> FsResult<LookupReply> {
        self.state().lookup(ctx, &request)
    }

    async fn lookup_folded(&self, ctx: &Ctx, request: LookupFolded) -> FsResult<LookupFoldedReply> {
        self.state().lookup_folded(ctx, request)
    }

    async fn find(&self, ctx: &Ctx, Find { dir, name }: Find) -> FsResult<FindReply> {
        FindReply::of(self.state().lookup(ctx, &Lookup { dir, name }))
    }

    async fn lookup_parent(&self, ctx: &Ctx, request: LookupParent) -> FsResult<LookupReply> {
        self.state().lookup_parent(ctx, &request)
    }

    async fn getattr(&self, _ctx: &Ctx, request: GetAttr) -> FsResult<GetAttrReply> {
        self.state().getattr(request.file)
    }

    async fn setattr(&self, ctx: &Ctx, request: SetAttrOf) -> FsResult<GetAttrReply> {
        self.change(ctx, |state| state.setattr(ctx, &request))
    }

    async fn access(&self, ctx: &Ctx, request: Access) -> FsResult<AccessReply> {
        self.state().access(ctx, &request)
    }

    async fn mkdir(&self, ctx: &Ctx, request: Mkdir) -> FsResult<CreateReply> {
        self.change(ctx, |state| state.mkdir(ctx, &request))
    }

    async fn symlink(&self, ctx: &Ctx, request: Symlink) -> FsResult<CreateReply> {
        self.change(ctx, |state| state.symlink(ctx, &request))
    }

    async fn mknod(&self, ctx: &Ctx, request: Mknod) -> FsResult<CreateReply> {
        self.change(ctx, |state| state.mknod(ctx, &request))
    }

    async fn readlink(&self, _ctx: &Ctx, request: ReadLink) -> FsResult<ReadLinkReply> {
        self.state().readlink(&request)
    }

    async fn link(&self, ctx: &Ctx, request: Link) -> FsResult<LinkReply> {
        self.change(ctx, |state| state.link(ctx, &request))
    }

    async fn unlink(&self, ctx: &Ctx, request: Unlink) -> FsResult<RemoveReply> {
        self.stalled().await;
        self.change(ctx, |state| state.unlink(ctx, &request))
    }

    async fn remove_if(&self, ctx: &Ctx, request: RemoveIf) -> FsResult<RemoveReply> {
        self.change(ctx, |state| state.remove_if(ctx, request))
    }

    async fn rmdir(&self, ctx: &Ctx, request: Rmdir) -> FsResult<RemoveReply> {
        self.change(ctx, |state| state.rmdir(ctx, &request))
    }

    async fn rename(&self, ctx: &Ctx, request: Rename) -> FsResult<RenameReply> {
        self.change(ctx, |state| state.rename(ctx, &request))
    }

    async fn readdir(&self, ctx: &Ctx, request: ReadDir) -> FsResult<ReadDirReply> {
        let reply = self.state().readdir(ctx, &request);
        self.stalled().await;
        reply
    }

    async fn open(&self, ctx: &Ctx, request: Open) -> FsResult<OpenReply> {
        let first = request.clone();
        let mut reply = self.change_or(
            ctx,
            false,
            |state| state.open(ctx, request),
            |state, reply| state.revive(ctx, &first, &reply),
        )?;
        let stall = self.state().open_stall.take();
        if let Some(until) = stall {
            until.await;
            reply.attr = self.getattr(ctx, GetAttr { file: reply.attr.file }).await?.attr;
        }
        Ok(reply)
    }

    async fn open_handle(&self, _ctx: &Ctx, _request: OpenHandle) -> FsResult<OpenHandleReply> {
        Err(FsError::NotSupported)
    }

    async fn lookup_path(&self, ctx: &Ctx, request: LookupPath) -> FsResult<LookupPathReply> {
        request.run(self, ctx, &|_| false).await
    }

    async fn stat_handle(&self, ctx: &Ctx, request: StatHandle) -> FsResult<StatHandleReply> {
        request.run(self, ctx).await
    }

    async fn use_handle(&self, _ctx: &Ctx, _request: UseHandle) -> FsResult<HandleState> {
        Err(FsError::NotSupported)
    }

    async fn poll_breaks(&self, _ctx: &Ctx, _request: PollBreaks) -> FsResult<PollBreaksReply> {
        Err(FsError::NotSupported)
    }

    async fn list_holders(&self, _ctx: &Ctx, _request: ListHolders) -> FsResult<ListHoldersReply> {
        Err(FsError::NotSupported)
    }

    async fn name_handle(&self, _ctx: &Ctx, _request: NameHandle) -> FsResult<HandleState> {
        Err(FsError::NotSupported)
    }

    async fn check_name(&self, _ctx: &Ctx, _request: CheckName) -> FsResult<()> {
        Err(FsError::NotSupported)
    }

    async fn create_stream(&self, _ctx: &Ctx, _request: CreateStream) -> FsResult<NamedStream> {
        Err(FsError::NotSupported)
    }

    async fn list_streams(&self, _ctx: &Ctx, _request: ListStreams) -> FsResult<Vec<NamedStream>> {
        Ok(Vec::new())
    }

    async fn use_watcher(&self, _ctx: &Ctx, _request: UseWatcher) -> FsResult<Vec<WatchEvent>> {
        Err(FsError::NotSupported)
    }

    async fn reopen(&self, ctx: &Ctx, request: Reopen) -> FsResult<()> {
        self.state().reopen(ctx, &request)
    }

    async fn close(&self, _ctx: &Ctx, request: Close) -> FsResult<()> {
        self.state().close(&request)
    }

    async fn read(&self, ctx: &Ctx, request: Read) -> FsResult<ReadReply> {
        self.state().read(ctx, &request)
    }

    async fn query_progress(&self, ctx: &Ctx, request: QueryProgress) -> FsResult<ProgressReply> {
        let id = ctx.request.ok_or(FsError::NotDone)?;
        // Every change is made in one step.
        let mut state = self.state();
        state.replay.first::<WriteReply>(id).map(drop).or_else(|_| state.replay.first::<()>(id))?;
        let verifier = state.commit(&Commit { file: request.file, range: types::ByteRange::ALL })?.verifier;
        Ok(ProgressReply { reached: u64::MAX, verifier })
    }

    async fn write(&self, ctx: &Ctx, request: Write) -> FsResult<WriteReply> {
        let volatile = request.durability == Durability::Unstable;
        let reply =
            self.change_or(ctx, volatile, |state| state.write(ctx, &request), |_, reply| Ok(reply))?;
        self.state().refused_commit.take_if(|_| !volatile).map_or(Ok(reply), Err)
    }

    async fn commit(&self, _ctx: &Ctx, request: Commit) -> FsResult<CommitReply> {
        let mut state = self.state();
        if let Some(error) = state.refused_commit.take() {
            return Err(error);
        }
        state.commit(&request)
    }

    async fn allocate(&self, ctx: &Ctx, request: Allocate) -> FsResult<()> {
        self.change(ctx, |state| state.allocate(ctx, &request))
    }

    async fn seek(&self, _ctx: &Ctx, request: Seek) -> FsResult<SeekReply> {
        self.state().seek(&request)
    }

    async fn clone_range(&self, ctx: &Ctx, request: CloneRange) -> FsResult<()> {
        self.change(ctx, |state| state.clone_range(ctx, &request))
    }

    async fn getxattr(&self, ctx: &Ctx, request: GetXattr) -> FsResult<GetXattrReply> {
        self.state().getxattr(ctx, &request)
    }

    async fn setxattr(&self, ctx: &Ctx, request: SetXattr) -> FsResult<SetXattrReply> {
        self.change(ctx, |state| state.setxattr(ctx, &request))
    }

    async fn listxattr(&self, ctx: &Ctx, request: ListXattr) -> FsResult<ListXattrReply> {
        self.state().listxattr(ctx, &request)
    }

    async fn removexattr(&self, ctx: &Ctx, request: RemoveXattr) -> FsResult<SetXattrReply> {
        self.change(ctx, |state| state.removexattr(ctx, &request))
    }

    async fn stage(&self, ctx: &Ctx, request: Stage) -> FsResult<OpenReply> {
        self.state().stage(ctx, &request)
    }

    async fn tmpfile(&self, _ctx: &Ctx, _request: vfs::Tmpfile) -> FsResult<OpenReply> {
        Err(types::FsError::NotSupported)
    }

    async fn note_read(&self, _ctx: &Ctx, _request: vfs::NoteRead) -> FsResult<()> {
        Err(types::FsError::NotSupported)
    }

    async fn put(&self, ctx: &Ctx, request: Put) -> FsResult<PutReply> {
        self.change(ctx, |state| state.put(ctx, &request))
    }

    async fn list(&self, ctx: &Ctx, request: List) -> FsResult<ListReply> {
        self.state().list(ctx, &request)
    }

    async fn system(&self, _ctx: &Ctx, request: System) -> FsResult<SystemReply> {
        self.state().system(&request)
    }

    async fn getsystem(&self, _ctx: &Ctx, request: GetSystem) -> FsResult<GetSystemReply> {
        self.state().getsystem(&request)
    }

    async fn retain(&self, ctx: &Ctx, request: Retain) -> FsResult<GetAttrReply> {
        self.state().retain(ctx, &request)
    }

    async fn set_guard(&self, ctx: &Ctx, request: SetGuard) -> FsResult<GetAttrReply> {
        self.state().set_guard(ctx, &request)
    }

    async fn setsystem(&self, ctx: &Ctx, request: SetSystem) -> FsResult<GetAttrReply> {
        self.state().setsystem(ctx, &request)
    }

    async fn lock(&self, ctx: &Ctx, request: Lock) -> FsResult<()> {
        self.check_deferred_lock()?;
        self.lock_or_wait(ctx, request).await
    }

    async fn test_lock(&self, _ctx: &Ctx, request: TestLock) -> FsResult<TestLockReply> {
        self.state().test_lock(&request)
    }

    async fn release_owner(&self, _ctx: &Ctx, request: ReleaseOwner) -> FsResult<()> {
        self.check_deferred_lock()?;
        self.state().release_owner(&request)
    }

    async fn end_client(&self, _ctx: &Ctx, request: EndClient) -> FsResult<()> {
        let mut state = self.state();
        if state.refused_ends > 0 {
            state.refused_ends -= 1;
            return Err(FsError::Io);
        }
        state.end_client(request.client);
        Ok(())
    }

    async fn keep_client(&self, _ctx: &Ctx, request: KeepClient) -> FsResult<()> {
        self.state().clients.keep(&request)
    }

    async fn kept_clients(&self, _ctx: &Ctx, request: KeptClients) -> FsResult<KeptClientsReply> {
        Ok(self.state().clients.list(&request))
    }

    /// The model has one head, which restarts with it.
    async fn adopt_clients(&self, _ctx: &Ctx, _request: vfs::AdoptClients) -> FsResult<()> {
        Err(FsError::NotSupported)
    }

    async fn reclaimed(&self, _ctx: &Ctx, request: Reclaimed) -> FsResult<()> {
        self.state().reclaimed(request.client);
        Ok(())
    }

    async fn forget_requests(&self, _ctx: &Ctx, request: ForgetRequests) -> FsResult<()> {
        self.state().replay.forget(request.client, &request.channels);
        Ok(())
    }
}
