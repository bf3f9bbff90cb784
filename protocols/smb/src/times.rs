//! The times and the archive attribute that follow from I/O through an open (MS-FSA 2.1.4.17, 2.1.5.15.2).
//!
//! The core follows POSIX: every write moves the times of the inode that it writes, and no others. Windows keeps a
//! time that the writer has pinned, and moves a file's times when one of its streams is written. A correction after
//! each write would cost a durable command, so it waits in [`Corrections`], where all opens of this server see it,
//! until the writer asks for durability, or for a second at most.
//!
//! A client's change time is stored beside the real one, by which other protocols and backups still see every change.

use crate::attrs::getattr;
use crate::call::Call;
use crate::open::{Open, change_granted, set_granted};
use crate::server::Server;
use crate::status::status;
use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use smb_wire::set_info::{Basic, TimeChange};
use smb_wire::{SmbResult, Status};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;
use types::{Attr, FileId, FileKind, FlagChange, Flags, FsError, SetAttr, SetTime, Time};
use vfs::{Ctx, FsResult, GetAttr, NoteRead, SetAttrOf};

const DAY_SECONDS: i64 = 86_400;
const SET_ARCHIVE: FlagChange = FlagChange::of(Flags::BACKED_UP, false);
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// Files share this many locks.
const STORE_LOCKS: u64 = 251;

/// The corrections that the core does not have yet. Each has a writer that is still open.
pub(crate) struct Corrections {
    pending: Mutex<HashMap<FileId, Correction>>,
    /// Held while a correction is stored, so that it does not replace times that are set later.
    storing: Vec<AsyncMutex<()>>,
}

impl Default for Corrections {
    fn default() -> Corrections {
        Corrections {
            pending: Mutex::default(),
            storing: (0..STORE_LOCKS).map(|_| AsyncMutex::new(())).collect(),
        }
    }
}

/// What the latest write means for the times of its file.
#[derive(Clone)]
struct Correction {
    written: Time,
    pinned: Pinned,
    writer: Ctx,
}

impl Correction {
    fn mtime(&self, stored: &Attr) -> Time {
        self.pinned.mtime.unwrap_or(stored.mtime.max(self.written))
    }
}

/// The times that a client has set or frozen, which I/O through that open must not change.
#[derive(Clone, Copy, Default)]
struct Pinned {
    atime: Option<Time>,
    mtime: Option<Time>,
    ctime: Option<Time>,
}

/// An open's part in the times of its file.
#[derive(Default)]
pub(crate) struct Times {
    pinned: Pinned,
    /// The access time at the open, for each kind of [`Io`] that has yet to advance it.
    outdated_atime: [Option<Time>; 2],
    has_corrected: bool,
}

impl Times {
    /// The pinned times as a persistent handle stores them (`docs/formats/smb-handles.md`), if there are any.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        let mut out: Vec<u8> = Vec::new();
        for (tag, time) in [(1, self.pinned.atime), (2, self.pinned.mtime), (3, self.pinned.ctime)] {
            if let Some(time) = time {
                out.put_u8(tag);
                out.put_i64(time.seconds);
                out.put_u32(time.nanoseconds);
            }
        }
        (!out.is_empty()).then(|| Bytes::from(out))
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Times> {
        let mut pinned = Pinned::default();
        while let Ok(tag) = bytes.try_get_u8() {
            let time = Time { seconds: bytes.try_get_i64().ok()?, nanoseconds: bytes.try_get_u32().ok()? };
            match tag {
                1 => pinned.atime = Some(time),
                2 => pinned.mtime = Some(time),
                3 => pinned.ctime = Some(time),
                _ => return None,
            }
        }
        Some(Times { pinned, ..Times::default() })
    }
}

/// Decides whether a new open will advance the access time. The rule is that of Linux's `relatime`.
pub(crate) fn note_opened(call: &Call<'_>, open: &Open, attr: &Attr) {
    let is_outdated = attr.atime <= attr.mtime.max(attr.ctime)
        || call.server.clock.now().seconds.saturating_sub(attr.atime.seconds) >= DAY_SECONDS;
    let is_writable = attr.file.fs.is_live() && call.tree.disk().is_ok_and(|disk| !disk.share.read_only);
    if is_outdated && is_writable && open.extra.base.is_none() {
        open.state.lock().times.outdated_atime = [Some(attr.atime); 2];
    }
}

/// A read shows in the access time even if a write has advanced that before.
pub(crate) enum Io {
    Read,
    Write,
}

/// Advances the access time, at most once for each open and kind of I/O. A failure does not fail the I/O.
pub(crate) async fn note_accessed(call: &Call<'_>, open: &Open, io: Io) {
    // A file that was created within the last second costs no further command.
    let is_past = |atime: &mut Time| {
        Time { seconds: atime.seconds.saturating_add(1), ..*atime } <= call.server.clock.now()
    };
    let is_due = {
        let times = &mut open.state.lock().times;
        times.pinned.atime.is_none() && times.outdated_atime[io as usize].take_if(is_past).is_some()
    };
    if is_due {
        advance_atime(call, open.file).await;
    }
}

/// The directories whose access times this server has advanced in the current second.
#[derive(Default)]
pub(crate) struct RecentDirectories(Mutex<(i64, HashSet<FileId>)>);

impl RecentDirectories {
    /// False if `dir` is already among those of `second`.
    fn insert(&self, dir: FileId, second: i64) -> bool {
        let mut recent = self.0.lock();
        if recent.0 != second {
            *recent = (second, HashSet::new());
        }
        recent.1.insert(dir)
    }
}

/// Advances the access time of a directory that has got a new entry, at most once a second.
pub(crate) async fn note_created_in(call: &Call<'_>, dir: FileId) {
    if call.server.recent_directories.insert(dir, call.server.clock.now().seconds) {
        advance_atime(call, dir).await;
    }
}

async fn advance_atime(call: &Call<'_>, file: FileId) {
    let ctx = Ctx { impatient: true, ..call.ctx.clone() };
    if let Err(error) = call.vfs.note_read(&ctx, NoteRead { file }).await {
        tracing::debug!(%file, %error, "cannot set the access time");
    }
}

/// Records a change of the content through `open`.
pub(crate) fn note_written(server: &Server, open: &Open) {
    let (file, mut state) = (open.of_file().file, open.state.lock());
    let pinned = state.times.pinned;
    if open.extra.base.is_none() && pinned.mtime.or(pinned.ctime).is_none() {
        server.time_corrections.pending.lock().remove(&file);
    } else if !state.closed {
        state.times.has_corrected = true;
        // The write is audited, and its times are no request of the client.
        let writer = Ctx { origin: None, ..open.ctx.clone() };
        let correction = Correction { written: server.clock.now(), pinned, writer };
        server.time_corrections.pending.lock().insert(file, correction);
    }
}

/// Records a change of the content that is already durable, and makes its times durable too.
pub(crate) async fn note_committed(server: &Server, open: &Open) -> SmbResult<()> {
    note_written(server, open);
    // The request has had its effect, and must not be run again.
    flush(server, open).await.map_err(|it| if it == Status::RETRY { Status::IO_TIMEOUT } else { it })
}

/// Sets the archive attribute after a change of a file's names, streams, extended attributes or security. The
/// change has taken effect, so a failure is only logged.
pub(crate) async fn note_changed(call: &Call<'_>, open: &Open) {
    let file = open.of_file();
    if file.kind == FileKind::File
        && getattr(call, file.file).await.is_ok_and(|attr| attr.flags.has(Flags::BACKED_UP))
    {
        let set = SetAttr { flags: Some(SET_ARCHIVE), ..SetAttr::default() };
        if let Err(error) = set_granted(call.vfs, call.ctx, file.file, set).await {
            tracing::warn!(file = %file.file, %error, "cannot set the archive attribute of a changed file");
        }
    }
    keep_ctime(call, open).await;
}

/// Stores the open's pinned change time, if a change through the open has replaced it. A failure is only logged.
pub(crate) async fn keep_ctime(call: &Call<'_>, open: &Open) {
    let file = open.of_file().shown();
    let pinned = open.state.lock().times.pinned.ctime;
    if let Some(ctime) = pinned
        && getattr(call, file).await.is_ok_and(|attr| attr.windows_ctime() != ctime)
        && let Err(error) = set_with_ctime(call.server, call.ctx, file, SetAttr::default(), ctime).await
    {
        tracing::debug!(%file, %error, "cannot keep the change time");
    }
}

/// Sets times and flags that a handle's rights allow, together with the change time. Without Windows rules it
/// changes nothing and returns false.
pub(crate) async fn set_with_ctime(
    server: &Server,
    ctx: &Ctx,
    file: FileId,
    set: SetAttr,
    ctime: Time,
) -> FsResult<bool> {
    let set = SetAttr { windows_ctime: Some(ctime), ..set };
    let change = SetAttrOf { file, open: None, set, if_ctime: None };
    match change_granted(&*server.vfs, ctx, change).await {
        Err(FsError::NotSupported | FsError::Busy | FsError::Invalid) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Follows a FileBasicInformation. `before` has the times that the client saw until then.
pub(crate) fn pin(open: &Open, basic: &Basic, before: &Attr) {
    let next = |pinned: Option<Time>, change: TimeChange, current: Time| match change {
        TimeChange::Keep => pinned,
        TimeChange::Freeze => pinned.or(Some(current)),
        TimeChange::Thaw => None,
        TimeChange::Set(time) => Some(Time::from(time)),
    };
    let pinned = &mut open.state.lock().times.pinned;
    *pinned = Pinned {
        atime: next(pinned.atime, basic.last_access, before.atime),
        mtime: next(pinned.mtime, basic.last_write, before.mtime),
        ctime: next(pinned.ctime, basic.change, before.windows_ctime()),
    };
}

/// The attributes of the open's file as its client sees them.
pub(crate) fn corrected(server: &Server, open: &Open, mut attr: Attr) -> Attr {
    let correction = server.time_corrections.pending.lock().get(&attr.file).cloned();
    let mut ctime = open.state.lock().times.pinned.ctime;
    if let Some(correction) = correction {
        attr.mtime = correction.mtime(&attr);
        attr.advance_ctime(correction.written);
        ctime = ctime.or(correction.pinned.ctime);
        attr.flags = SET_ARCHIVE.apply(attr.flags);
    }
    if ctime.is_some() {
        attr.set_windows_ctime(ctime);
    }
    attr
}

/// Stores the correction of the open's file, if writes through this open have made one.
pub(crate) async fn flush(server: &Server, open: &Open) -> SmbResult<()> {
    let has_corrected = open.state.lock().times.has_corrected;
    if has_corrected { flush_file(server, open).await } else { Ok(()) }
}

/// Stores the correction of the open's file, whichever open has made it.
pub(crate) async fn flush_file(server: &Server, open: &Open) -> SmbResult<()> {
    let is_closed = open.state.lock().closed;
    store_pending(server, open.of_file().file, is_closed).await.map_err(status)
}

/// Stores the corrections of writers that neither flush nor close.
pub(crate) async fn store_periodically(server: Arc<Server>) {
    loop {
        env::ticks::tick(STORE_INTERVAL).await;
        let files: Vec<FileId> = server.time_corrections.pending.lock().keys().copied().collect();
        for file in files {
            if let Err(error) = store_pending(&server, file, false).await {
                tracing::debug!(%file, %error, "cannot store the times of a written file yet");
            }
        }
    }
}

async fn store_pending(server: &Server, file: FileId, is_last_attempt: bool) -> FsResult<()> {
    let Corrections { pending, storing } = &server.time_corrections;
    let _storing = storing[(file.ino.0 % STORE_LOCKS) as usize].lock().await;
    let Some(correction) = pending.lock().get(&file).cloned() else { return Ok(()) };
    let stored = match Box::pin(store(server, file, &correction)).await {
        Err(FsError::Stale) => Ok(()),
        stored => stored,
    };
    let mut pending = pending.lock();
    // A write may have replaced it meanwhile.
    if (stored.is_ok() || is_last_attempt)
        && pending.get(&file).is_some_and(|now| now.written == correction.written)
    {
        pending.remove(&file);
    }
    stored
}

async fn store(server: &Server, file: FileId, correction: &Correction) -> FsResult<()> {
    let ctx = &correction.writer;
    let stored = server.vfs.getattr(ctx, GetAttr { file }).await?.attr;
    // A later write through an open without pinned times has withdrawn the correction.
    if !server.time_corrections.pending.lock().contains_key(&file) {
        return Ok(());
    }
    let set = SetAttr {
        mtime: Some(correction.mtime(&stored)).filter(|mtime| *mtime != stored.mtime).map(SetTime::At),
        flags: stored.flags.has(Flags::BACKED_UP).then_some(SET_ARCHIVE),
        ..SetAttr::default()
    };
    if let Some(ctime) = correction.pinned.ctime
        && set_with_ctime(server, ctx, file, set.clone(), ctime).await?
    {
        return Ok(());
    }
    if set == SetAttr::default() { Ok(()) } else { set_granted(&*server.vfs, ctx, file, set).await }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_pinned_times_are_frozen() {
        let stored =
            hex::decode(concat!("02fffffffffffffffe00000064", "03000000000000000500000000")).unwrap();
        let times = Times::decode(&stored).unwrap();
        assert_eq!(times.pinned.mtime, Some(Time { seconds: -2, nanoseconds: 100 }));
        assert_eq!(times.pinned.ctime, Some(Time { seconds: 5, nanoseconds: 0 }));
        assert_eq!(times.encode().unwrap(), stored);
        assert!(Times::decode(&stored[..20]).is_none() && Times::default().encode().is_none());
    }
}
