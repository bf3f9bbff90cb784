//! Brings the kernel's pages and size of an open file up to date.
//!
//! Three events do so: the owner's notification of another client's change, a reply whose attributes the kernel could
//! not apply safely, and a revalidation at a lock or on a new connection. Each ends in a [`Refresh`]. The refreshes of
//! one file take turns, on threads that may block: the kernel drops a page only after its read or write has been answered.
//! `docs/internals/caching.md` has the table of states.

use crate::page_state::{BLOCKED_AFTER, PageState, ReadMark, hull};
use crate::pages::Pages;
use crate::resize;
use crate::translate::Numbers;
use crate::trusted::TAKEN;
use crate::wire::Device;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::timeout;
use types::{Attr, ByteRange, Cred, FileId, FileKind, FsError};
use vfs::{ClientId, Ctx, FsResult, GetAttr, OpenId, Read, Vfs};

/// How often a request that waits for a refresh checks whether the refresh is blocked in the kernel.
const BLOCKED_POLL: Duration = Duration::from_secs(3);

/// How many requests may wait for blocked refreshes. The other slots stay free for the requests that block these.
const BINDING_WAITS_MAX: usize = 16;

/// The pause after a resize that has failed.
const RESIZE_RETRY: Duration = Duration::from_secs(1);
/// How long a read waits for a resize that is in the kernel, where it may be queued behind a write that waits for the
/// read's page. Polls are counted instead of time, because a pause of the whole process must not end the wait.
const RESIZE_POLLS: u32 = 100;
const RESIZE_POLL: Duration = Duration::from_millis(2);
/// How often a size is read while replies or refreshes keep reporting other sizes.
const SIZE_ATTEMPTS: u32 = 4;

pub(crate) struct PageCache {
    pages: Arc<Pages>,
    /// The file system keeps the handler of callbacks, which must not keep the file system.
    vfs: Weak<dyn Vfs>,
    device: Arc<Device>,
    numbers: Numbers,
    client: ClientId,
    binding_waits: Semaphore,
    /// The mount's `major:minor`.
    pub(crate) device_number: OnceLock<String>,
}

/// What to do to the kernel's cache of one file.
#[derive(Clone, Copy, Default)]
struct Refresh {
    /// The pages to drop.
    outdated: Option<ByteRange>,
    /// The file has had at least this size.
    size: u64,
    /// Whether it has had exactly this size.
    is_exact: bool,
    /// An open for reading that the table does not have yet.
    open: Option<OpenId>,
    /// Set if the file may have been truncated: [`PageState::raisings`] before its size was read.
    raisings: Option<u64>,
}

impl Refresh {
    fn whole(attr: &Attr) -> Refresh {
        Refresh { outdated: Some(ByteRange::ALL), size: attr.size, is_exact: true, ..Refresh::default() }
    }
}

/// The byte up to which the size is raised. A read has shown that the file still has it.
#[derive(Clone, Copy)]
struct LastByte {
    offset: u64,
    /// [`PageState::lowerings`] before it was read.
    lowerings: u64,
}

impl PageCache {
    pub(crate) fn new(
        pages: Arc<Pages>,
        vfs: &Arc<dyn Vfs>,
        device: Arc<Device>,
        numbers: Numbers,
        client: ClientId,
    ) -> PageCache {
        let (vfs, binding_waits) = (Arc::downgrade(vfs), Semaphore::new(BINDING_WAITS_MAX));
        PageCache { pages, vfs, device, numbers, client, binding_waits, device_number: OnceLock::new() }
    }

    /// For what the mount does by itself.
    pub(crate) fn own_ctx(&self) -> Ctx {
        Ctx { client: self.client, ..Ctx::new(Cred::root()) }
    }

    async fn getattr(&self, ctx: &Ctx, file: FileId) -> FsResult<Attr> {
        Ok(self.vfs.upgrade().ok_or(FsError::Io)?.getattr(ctx, GetAttr { file }).await?.attr)
    }

    /// Handles [`vfs::HeadCallback::Changed`], and returns whether the owner is to go on notifying.
    pub(crate) async fn changed(self: Arc<Self>, file: FileId, range: ByteRange) -> bool {
        let Some(mutes) = self.pages.with_state(file, PageState::note_notification) else { return true };
        let cache = self.clone();
        let mut refreshing = env::spawn(async move {
            let Some(turn) = cache.pages.turn(file).await else { return };
            let ctx = cache.own_ctx();
            let mut refresh = Refresh { outdated: Some(range), size: range.end, ..Refresh::default() };
            if mutes {
                refresh = Refresh { outdated: Some(ByteRange::ALL), ..Refresh::default() };
            } else if range.end == u64::MAX {
                let raisings = cache.pages.with_state(file, |state| state.raisings());
                refresh = match cache.getattr(&ctx, file).await {
                    Ok(attr) => Refresh { raisings, ..Refresh::whole(&attr) },
                    Err(_) => Refresh { outdated: Some(ByteRange::ALL), ..Refresh::default() },
                };
            }
            cache.refresh_in_turn(&ctx, file, refresh, turn).await;
        });
        // Two mounts that write would each wait for the other's write. Pages behind the locked one are dropped late.
        while timeout(BLOCKED_AFTER, &mut refreshing).await.is_err() {
            if self.pages.with_state(file, |state| state.is_blocked_by_write()) == Some(true) {
                return true;
            }
        }
        !(mutes && self.pages.with_state(file, |state| state.is_muted) == Some(true))
    }

    /// Refreshes the whole file if it has changed since the last revalidation.
    pub(crate) async fn revalidate(self: &Arc<Self>, ctx: &Ctx, file: FileId) {
        let Ok(attr) = self.getattr(ctx, file).await else { return self.drop_pages(file).await };
        if self.pages.with_state(file, |state| state.change != Some(attr.change)) == Some(true) {
            self.refresh(ctx, file, Refresh::whole(&attr)).await;
            self.pages.with_state(file, |state| state.change = Some(attr.change));
        }
    }

    /// Call before the reply to an open for reading. The file may have grown before the open subscribed the mount.
    pub(crate) async fn before_open(self: &Arc<Self>, ctx: &Ctx, attr: &Attr, open: OpenId) {
        if self.pages.may_grow(attr) {
            let refresh = Refresh { size: attr.size, open: Some(open), ..Refresh::default() };
            self.before_reply(attr.file, self.refresh(ctx, attr.file, refresh)).await;
        }
    }

    /// Call before the reply to a lookup, which must not raise the size over padded pages.
    pub(crate) async fn before_attributes(self: &Arc<Self>, ctx: &Ctx, attr: &Attr) {
        if self.pages.may_grow(attr) {
            self.before_reply(attr.file, self.raise_over_padding(ctx, attr)).await;
        }
    }

    /// The same for the reply to a setattr or a link.
    pub(crate) async fn before_binding_attributes(self: &Arc<Self>, ctx: &Ctx, attr: &Attr) {
        if self.pages.may_grow(attr) {
            self.before_binding_reply(attr.file, self.raise_over_padding(ctx, attr)).await;
        }
    }

    async fn raise_over_padding(self: &Arc<Self>, ctx: &Ctx, attr: &Attr) {
        let Some(turn) = self.pages.turn(attr.file).await else { return };
        if self.pages.with_state(attr.file, |state| state.has_padding()) == Some(true) {
            // The kernel will discard the reply, and so not drop the pages by itself.
            let refresh = Refresh { outdated: Some(ByteRange::ALL), size: attr.size, ..Refresh::default() };
            self.refresh_in_turn(ctx, attr.file, refresh, turn).await;
        }
    }

    /// Holds a reply back during `refresh`, however long the owner takes. A refresh that is blocked in the kernel may be
    /// waiting for a request that has found no free slot. The reply then goes ahead, and the kernel discards its
    /// attributes.
    async fn before_reply(&self, file: FileId, refresh: impl Future<Output = ()>) {
        let mut refresh = Box::pin(refresh);
        while timeout(BLOCKED_POLL, &mut refresh).await.is_err() {
            if self.pages.with_state(file, |state| state.is_blocked()) == Some(true) {
                return self.discard_replies(file);
            }
        }
    }

    /// Makes the kernel discard the attributes of all requests that it has sent so far, except those of a setattr.
    fn discard_replies(&self, file: FileId) {
        // It fails only if the kernel no longer has the inode or the connection.
        let _ = self.numbers.each_node(file, |node| self.device.invalidate_attributes(node));
        self.pages.with_state(file, PageState::note_invalidation);
    }

    /// Like [`Self::before_reply`], for a reply whose size the kernel applies in any case. So it also waits for a refresh
    /// that is blocked, unless too many requests do so.
    async fn before_binding_reply(&self, file: FileId, refresh: impl Future<Output = ()>) {
        match self.binding_waits.try_acquire() {
            Ok(_permit) => Box::pin(refresh).await,
            Err(_) => self.before_reply(file, refresh).await,
        }
    }

    /// Call before the reply to a getattr, by which the kernel decides whether its pages are current.
    pub(crate) async fn before_getattr(self: &Arc<Self>, ctx: &Ctx, attr: &Attr) {
        if self.pages.has_hidden_change(attr) {
            // The pages of a directory are its listing, which the state does not follow.
            self.pages.with_state(attr.file, |state| state.has_pages |= attr.kind == FileKind::Directory);
            self.before_reply(attr.file, self.drop_pages(attr.file)).await;
        }
        self.before_attributes(ctx, attr).await;
    }

    /// Drops all pages before the reply to a write. That costs nothing until the kernel caches a page again.
    pub(crate) async fn drop_before_reply(self: &Arc<Self>, file: FileId) {
        if self.pages.with_state(file, |state| state.has_pages || state.is_in_call()) == Some(true) {
            self.before_binding_reply(file, self.drop_pages(file)).await;
        }
    }

    /// Call before the reply to a successful write(2).
    pub(crate) fn written(self: &Arc<Self>, file: FileId, range: ByteRange, is_direct: bool) {
        let starts_drop = self.pages.with_state(file, |state| {
            state.raise(range.end);
            state.is_muted && !is_direct && state.written.replace(hull(state.written, range)).is_none()
        });
        if starts_drop == Some(true) {
            // The write may have locked one of these pages until its reply.
            let cache = self.clone();
            env::spawn(async move {
                let Some(turn) = cache.pages.turn(file).await else { return };
                let written = cache.pages.with_state(file, |state| state.written.take()).flatten();
                cache
                    .in_kernel(turn, move |cache| written.map_or(Ok(()), |range| cache.drop_now(file, range)))
                    .await;
            });
        }
    }

    /// Call after the reply to a setattr. The kernel applies its size even if a notification has raised the size since
    /// the request. `calls` is [`PageState::calls`] at the request.
    pub(crate) fn after_setattr(self: Arc<Self>, attr: &Attr, calls: u64) {
        let (file, size) = (attr.file, attr.size);
        env::spawn(async move {
            tokio::time::sleep(TAKEN).await;
            let ctx = self.own_ctx();
            if self.pages.with_state(file, |state| state.calls() != calls) == Some(true)
                && let Ok(now) = self.getattr(&ctx, file).await
                && now.size > size
            {
                self.pages.with_state(file, |state| state.lower(size));
                self.refresh(&ctx, file, Refresh { size: now.size, ..Refresh::default() }).await;
            }
        });
    }

    /// Lowers the kernel's size for a short read whose data end at `end`. Returns whether the kernel has applied the size.
    #[env::boxed]
    pub(crate) async fn resize_for_read(
        self: &Arc<Self>,
        file: FileId,
        thread: u32,
        end: u64,
        mark: ReadMark,
    ) -> bool {
        let Some(found) = self.find_on_thread(file, thread).await else { return false };
        let is_lowered = |state: &mut PageState| {
            resize::kernel_size(&found).is_ok_and(|size| size <= end) && state.confirm_size(end, mark)
        };
        if self.pages.with_state(file, is_lowered) == Some(true) {
            return true;
        }
        self.resize(file, thread);
        let mut polls = 0;
        while polls < RESIZE_POLLS {
            let Ok(size) = resize::kernel_size(&found) else { return false };
            match self.pages.with_state(file, |state| {
                (state.is_resized_since(mark, size), state.is_resize_served, state.is_resize_stuck())
            }) {
                Some((true, ..)) => return true,
                Some((_, true, _)) => polls = 0,
                Some((_, _, false)) => polls += 1,
                _ => return false,
            }
            self.resize(file, thread);
            tokio::time::sleep(RESIZE_POLL).await;
        }
        false
    }

    /// Answers the setattr that `thread` has sent for a resize. Fails if the kernel's size is smaller than the file's.
    pub(crate) async fn serve_resize(
        self: &Arc<Self>,
        ctx: &Ctx,
        file: FileId,
        thread: u32,
    ) -> FsResult<Attr> {
        self.pages.with_state(file, |state| state.is_resize_served = true);
        let found = self.find_on_thread(file, thread).await.ok_or(FsError::Io)?;
        let mut attr = self.getattr_after_refreshes(ctx, file).await?;
        if resize::kernel_size(&found).is_ok_and(|kernel_size| kernel_size < attr.size) {
            // After an error, the kernel would still apply an earlier reply, which may have a larger size.
            self.discard_replies(file);
        }
        // The state is locked meanwhile, so that the kernel's size includes every growth that the state has recorded.
        let may_resize = self.pages.with_state(file, |state| {
            // The reply must not hide what has been appended and notified since the size was read.
            attr.size = attr.size.max(state.refreshed_size);
            resize::kernel_size(&found).is_ok_and(|kernel_size| state.may_resize(attr.size, kernel_size))
        });
        if may_resize == Some(true) { Ok(attr) } else { Err(FsError::Interrupted) }
    }

    /// Asks again if a refresh has reported a larger size meanwhile, because either size may be the newer one.
    async fn getattr_after_refreshes(&self, ctx: &Ctx, file: FileId) -> FsResult<Attr> {
        let mut attempts = 1;
        loop {
            self.pages.with_state(file, |state| state.refreshed_size = 0);
            let attr = self.getattr(ctx, file).await?;
            let refreshed_size = self.pages.with_state(file, |state| state.refreshed_size).unwrap_or(0);
            if refreshed_size <= attr.size || attempts == SIZE_ATTEMPTS {
                return Ok(Attr { size: attr.size.max(refreshed_size), ..attr });
            }
            attempts += 1;
        }
    }

    async fn find_on_thread(self: &Arc<Self>, file: FileId, thread: u32) -> Option<OwnedFd> {
        let cache = self.clone();
        tokio::task::spawn_blocking(move || cache.find(file, thread)).await.ok()?.ok()
    }

    fn find(&self, file: FileId, thread: u32) -> io::Result<OwnedFd> {
        let device = self.device_number.get().ok_or(io::ErrorKind::NotFound)?;
        resize::find(thread, device, self.numbers.ino(file).0)
    }

    /// Starts a [resize] of a file that `thread` has open.
    pub(crate) fn resize(self: &Arc<Self>, file: FileId, thread: u32) {
        // Without this record, the request would change the file's times.
        let Some(open) = self.pages.keep_open(file) else { return };
        let begins = self.pages.with_state(file, |state| {
            let now = Instant::now();
            let begins = !state.is_resizing && state.next_resize.is_none_or(|next| next <= now);
            if begins {
                (state.is_resizing, state.next_resize) = (true, Some(now + RESIZE_RETRY));
            }
            begins
        });
        if begins != Some(true) {
            return;
        }
        let cache = self.clone();
        tokio::task::spawn_blocking(move || {
            let own = rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
            cache.pages.with_state(file, |state| state.resizer = Some(own));
            let result = cache.find(file, thread).and_then(|found| resize::touch(&found));
            cache.pages.with_state(file, |state| {
                (state.is_resizing, state.is_resize_served, state.resizer) = (false, false, None);
                state.is_resize_replied = false;
                state.next_resize.take_if(|_| result.is_ok());
            });
            drop(open);
            if let Err(error) = result {
                tracing::debug!(%error, %file, "the kernel's size has not been lowered");
            }
        });
    }

    /// Has the kernel write its dirty pages back. Those writes wait for other mounts, whose writes in turn wait for
    /// refreshes here, so this does not take the file's turn.
    pub(crate) async fn write_back(self: &Arc<Self>, file: FileId) {
        let Some(turn) = self.pages.write_back_turn(file).await else { return };
        self.in_kernel(turn, move |cache| {
            cache.pages.with_state(file, |state| state.note_write_back(true));
            let result =
                cache.numbers.each_node(file, |node| cache.device.invalidate_pages(node, ByteRange::ALL));
            cache.pages.with_state(file, |state| state.note_write_back(false));
            result
        })
        .await;
    }

    async fn drop_pages(self: &Arc<Self>, file: FileId) {
        self.refresh(&self.own_ctx(), file, Refresh { outdated: Some(ByteRange::ALL), ..Refresh::default() })
            .await;
    }

    async fn refresh(self: &Arc<Self>, ctx: &Ctx, file: FileId, refresh: Refresh) {
        if let Some(turn) = self.pages.turn(file).await {
            self.refresh_in_turn(ctx, file, refresh, turn).await;
        }
    }

    async fn refresh_in_turn(
        self: &Arc<Self>,
        ctx: &Ctx,
        file: FileId,
        refresh: Refresh,
        turn: OwnedMutexGuard<()>,
    ) {
        self.pages.with_state(file, |state| {
            if refresh.is_exact {
                state.lower(refresh.size);
                state.refreshed_size = 0;
            }
            state.refreshed_size = state.refreshed_size.max(refresh.size);
        });
        let (turn, mut last) = (Arc::new(turn), self.last_byte(ctx, file, refresh).await);
        if last.is_none() && self.pages.with_state(file, |state| state.has_pages) != Some(true) {
            return;
        }
        self.in_kernel(turn.clone(), move |cache| {
            if let Some(raisings) = refresh.raisings {
                cache.pages.with_state(file, |state| state.begin_truncation(refresh.size, raisings));
            }
            let dropped = refresh.outdated.map_or(Ok(()), |range| cache.drop_now(file, range));
            cache.pages.with_state(file, PageState::end_truncation);
            dropped?;
            last.map_or(Ok(()), |last| cache.raise_now(file, last))
        })
        .await;
        // A size that a reply has set meanwhile may be newer or older than this one. Only another read can tell.
        for _ in 1..SIZE_ATTEMPTS {
            let lowerings = self.pages.with_state(file, |state| state.lowerings());
            if last.is_none_or(|last| Some(last.lowerings) == lowerings) {
                return;
            }
            last = self.last_byte(ctx, file, refresh).await;
            if let Some(last) = last {
                self.in_kernel(turn.clone(), move |cache| cache.raise_now(file, last)).await;
            }
        }
    }

    /// Reads the byte before `refresh.size`, if the kernel's size may be smaller and the file still has this byte.
    async fn last_byte(&self, ctx: &Ctx, file: FileId, refresh: Refresh) -> Option<LastByte> {
        let (readers, lowerings) = self.pages.with_state(file, |state| {
            (refresh.size > state.size_min()).then(|| (state.readers(), state.lowerings()))
        })??;
        let (vfs, offset) = (self.vfs.upgrade()?, refresh.size - 1);
        // An open may be closed meanwhile. Without one, the caller needs the right to read.
        for open in [refresh.open.or(readers.first().copied()), readers.last().copied(), None] {
            match vfs.read_uncached(ctx, Read { file, open, offset, length: 1 }).await {
                Err(FsError::BadOpen) => {}
                read => return read.ok()?.data.first().map(|_| LastByte { offset, lowerings }),
            }
        }
        None
    }

    /// Runs `work` on a thread that may block. The turn lasts until its end, even if the caller is cancelled.
    async fn in_kernel(
        self: &Arc<Self>,
        turn: impl Into<Arc<OwnedMutexGuard<()>>>,
        work: impl FnOnce(&PageCache) -> io::Result<()> + Send + 'static,
    ) {
        let (cache, turn) = (self.clone(), turn.into());
        let working = tokio::task::spawn_blocking(move || {
            // `NotFound`: the kernel no longer has the inode.
            if let Err(error) = work(&cache)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(%error, "cannot refresh the kernel's cache of a changed file");
            }
            drop(turn);
        });
        // This fails only when the runtime ends.
        let _ = working.await;
    }

    /// Makes a call that waits for the locks of the pages in `range`.
    fn locking(
        &self,
        file: FileId,
        range: ByteRange,
        call: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.pages.with_state(file, |state| state.note_call(Some(range)));
        let result = call();
        self.pages.with_state(file, |state| state.note_call(None));
        result
    }

    fn invalidate(&self, file: FileId, range: ByteRange) -> io::Result<()> {
        self.locking(file, range, || {
            self.numbers.each_node(file, |node| self.device.invalidate_pages(node, range))
        })
    }

    pub(crate) fn reader_delay(&self, file: FileId) -> Option<Duration> {
        self.pages.with_state(file, |state| state.reader_delay()).flatten()
    }

    /// Blocks during [`PageState::reader_delay`], which the repetition of a read prolongs. Returns whether it has.
    fn wait_for_reader(&self, file: FileId) -> bool {
        (0..2).map_while(|_| self.reader_delay(file)).map(std::thread::sleep).count() > 0
    }

    fn drop_now(&self, file: FileId, range: ByteRange) -> io::Result<()> {
        self.wait_for_reader(file);
        if range.is_empty() || self.pages.with_state(file, |state| state.begin_drop(range)) != Some(true) {
            return Ok(());
        }
        self.invalidate(file, range)
    }

    fn drop_padding(&self, file: FileId) -> io::Result<()> {
        let padding = self.pages.with_state(file, PageState::take_padding).flatten();
        padding.map_or(Ok(()), |padding| self.invalidate(file, padding))
    }

    fn raise_now(&self, file: FileId, last: LastByte) -> io::Result<()> {
        // The reply to a resize would undo the store.
        let is_replied = |_: &u32| self.pages.with_state(file, |state| state.is_resize_replied) == Some(true);
        (0..RESIZE_POLLS).take_while(is_replied).for_each(|_| std::thread::sleep(RESIZE_POLL));
        // A dirty page is written up to the size, so a larger size would also put its padding over the new bytes.
        self.wait_for_reader(file);
        self.drop_padding(file)?;
        if self.wait_for_reader(file) {
            self.drop_padding(file)?;
        }
        let is_current = |state: &mut PageState| state.lowerings() == last.lowerings;
        let byte = ByteRange::new(last.offset, 1);
        // The file may be truncated again at any time, and a short read must then know of this size.
        if self
            .pages
            .with_state(file, |state| is_current(state).then(|| state.may_raise(byte.end)))
            .flatten()
            .is_none()
        {
            return Ok(());
        }
        self.locking(file, byte, || {
            self.numbers.each_node(file, |node| self.device.raise_size(node, last.offset))
        })?;
        // A read may have padded the page meanwhile.
        self.invalidate(file, byte)?;
        self.pages.with_state(file, |state| {
            if is_current(state) {
                state.raise(byte.end);
            }
        });
        Ok(())
    }
}
