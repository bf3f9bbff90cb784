//! The times and the archive attribute that follow from I/O through an open (MS-FSA 2.1.4.17, 2.1.5.15.2).
//!
//! The core follows POSIX: every write moves the times of the inode that it writes, and no others. Windows keeps a
//! time that the writer has pinned, and moves a file's times when one of its streams is written. A correction after
//! each write would cost a durable command, so it waits in [`Corrections`], where all opens of this server see it,
//! until the writer flushes or closes.
//!
//! A pinned change time is shown but never stored. Backup programs on NFS and FUSE find new files by it.

use crate::attrs::getattr;
use crate::call::Call;
use crate::open::{Open, set_granted};
use crate::server::Server;
use crate::status::status;
use parking_lot::Mutex;
use smb_wire::SmbResult;
use smb_wire::set_info::{Basic, TimeChange};
use std::collections::HashMap;
use types::{Attr, FileId, FileKind, FlagChange, Flags, FsError, SetAttr, SetTime, Time};
use vfs::{Ctx, FsResult, GetAttr, NoteRead};

const DAY_SECONDS: i64 = 86_400;
const SET_ARCHIVE: FlagChange = FlagChange::of(Flags::BACKED_UP, false);

/// The corrections that the core does not have yet. Each has a writer that is still open.
pub(crate) type Corrections = Mutex<HashMap<FileId, Correction>>;

/// What the latest write means for the times of its file.
#[derive(Clone, Copy)]
pub(crate) struct Correction {
    written: Time,
    pinned: Pinned,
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
    /// The access time at the open, as long as I/O has to advance it.
    outdated_atime: Option<Time>,
    has_corrected: bool,
}

/// Decides whether a new open will advance the access time. The rule is that of Linux's `relatime`.
pub(crate) fn note_opened(call: &Call<'_>, open: &Open, attr: &Attr) {
    let is_outdated = attr.atime <= attr.mtime.max(attr.ctime)
        || call.server.clock.now().seconds.saturating_sub(attr.atime.seconds) >= DAY_SECONDS;
    let is_writable = attr.file.fs.is_live() && call.tree.disk().is_ok_and(|disk| !disk.share.read_only);
    if is_outdated && is_writable && open.extra.base.is_none() {
        open.state.lock().times.outdated_atime = Some(attr.atime);
    }
}

/// Advances the access time, at most once for each open. A failure does not fail the I/O.
pub(crate) async fn note_accessed(call: &Call<'_>, open: &Open) {
    // A file that was created within the last second costs no further command.
    let is_past = |atime: &mut Time| {
        Time { seconds: atime.seconds.saturating_add(1), ..*atime } <= call.server.clock.now()
    };
    let is_due = {
        let times = &mut open.state.lock().times;
        times.pinned.atime.is_none() && times.outdated_atime.take_if(is_past).is_some()
    };
    if is_due {
        let ctx = Ctx { impatient: true, ..call.ctx.clone() };
        if let Err(error) = call.vfs.note_read(&ctx, NoteRead { file: open.file }).await {
            tracing::debug!(file = %open.file, %error, "cannot set the access time");
        }
    }
}

/// Records a change of the content through `open`.
pub(crate) fn note_written(server: &Server, open: &Open) {
    let (file, mut state) = (open.of_file().file, open.state.lock());
    let pinned = state.times.pinned;
    if open.extra.base.is_none() && pinned.mtime.or(pinned.ctime).is_none() {
        server.time_corrections.lock().remove(&file);
    } else if !state.closed {
        state.times.has_corrected = true;
        server.time_corrections.lock().insert(file, Correction { written: server.clock.now(), pinned });
    }
}

/// Records a change of the content that is already durable, and makes its times durable too.
pub(crate) async fn note_committed(server: &Server, open: &Open) -> SmbResult<()> {
    note_written(server, open);
    flush(server, open).await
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
        ctime: next(pinned.ctime, basic.change, before.ctime),
    };
}

/// The attributes of the open's file as its client sees them.
pub(crate) fn corrected(server: &Server, open: &Open, mut attr: Attr) -> Attr {
    let correction = server.time_corrections.lock().get(&attr.file).copied();
    if let Some(correction) = correction {
        attr.mtime = correction.mtime(&attr);
        attr.ctime = correction.pinned.ctime.unwrap_or(attr.ctime.max(correction.written));
        attr.flags = SET_ARCHIVE.apply(attr.flags);
    }
    attr.ctime = open.state.lock().times.pinned.ctime.unwrap_or(attr.ctime);
    attr
}

/// Stores the correction of the open's file, if writes through this open have made one.
pub(crate) async fn flush(server: &Server, open: &Open) -> SmbResult<()> {
    let has_corrected = open.state.lock().times.has_corrected;
    if has_corrected { flush_file(server, open).await } else { Ok(()) }
}

/// Stores the correction of the open's file, whichever open has made it.
pub(crate) async fn flush_file(server: &Server, open: &Open) -> SmbResult<()> {
    let file = open.of_file().file;
    let Some(correction) = server.time_corrections.lock().get(&file).copied() else { return Ok(()) };
    let stored = match store(server, &open.ctx, file, correction).await {
        Err(FsError::Stale) => Ok(()),
        stored => stored.map_err(status),
    };
    let is_final = stored.is_ok() || open.state.lock().closed;
    let mut corrections = server.time_corrections.lock();
    // A write may have replaced it meanwhile.
    if is_final && corrections.get(&file).is_some_and(|now| now.written == correction.written) {
        corrections.remove(&file);
    }
    stored
}

async fn store(server: &Server, ctx: &Ctx, file: FileId, correction: Correction) -> FsResult<()> {
    let stored = server.vfs.getattr(ctx, GetAttr { file }).await?.attr;
    let set = SetAttr {
        mtime: Some(correction.mtime(&stored)).filter(|mtime| *mtime != stored.mtime).map(SetTime::At),
        flags: stored.flags.has(Flags::BACKED_UP).then_some(SET_ARCHIVE),
        ..SetAttr::default()
    };
    if set == SetAttr::default() { Ok(()) } else { set_granted(&*server.vfs, ctx, file, set).await }
}
