//! Small writes that are acknowledged here and sent on together, a little later; and locks that are decided on here.
//!
//! The daemon lets a mount do so with a file that nobody else is at, and asks for what is here before others look at the file or change it
//! ([`types::Delegation::Behind`]). This is the table of such files: who sends what is in it, and asks the daemon, is in [`crate::flush`]. What is
//! here of a file goes out in the order in which it came. Whatever else the mount asks of a file comes after that.

mod file;
mod locks;

use file::{DirectWrite, FileBuffer};
pub(crate) use file::{Kept, Run};
pub(crate) use locks::{LockAuthority, RemoteLockGuard};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex as AsyncMutex, Notify};
use types::{DelegationId, FileId};
use vfs::{Ctx, FsResult, OpenId, Write, WriteReply};

/// Bytes that are here of all files together, at most; others go to the daemon at once.
const BYTES_MAX: usize = 32 << 20;
/// How long something may be here before it is sent.
pub(crate) const FLUSH_AGE: Duration = Duration::from_millis(100);

/// All that is here of one mount.
#[derive(Default)]
pub(crate) struct WriteBehind {
    table: Mutex<Table>,
    /// Files of which something is here.
    waiting: AtomicUsize,
    /// Something is here that was not before, or is to be sent, or the daemon is to be asked.
    pub(crate) news: Notify,
    /// Held by who asks the daemon for a file until the answer is noted.
    pub(crate) asking: AsyncMutex<()>,
}

#[derive(Default)]
struct Table {
    files: HashMap<FileId, FileBuffer>,
    /// Nothing of any file is kept while there are some of these.
    pauses: u32,
    /// Files that the daemon is to be asked for.
    wanted: Vec<FileId>,
    /// How much is here.
    bytes: usize,
    /// The daemon has granted a lock, and so will know after a restart that we may have some.
    is_locker: bool,
    /// Something was decided on locks that the daemon does not know, since it was looked for that.
    has_decided: bool,
    /// It will be looked for that again soon.
    looks_again: bool,
}

/// While this is there, writes of a file go to the daemon at once.
pub(crate) struct Pause<'a> {
    behind: &'a WriteBehind,
    /// `None`: of all files.
    file: Option<FileId>,
}

/// While this is there, what is here of a file is on its way together with its commit.
pub(crate) struct CommitGuard<'a> {
    behind: &'a WriteBehind,
    file: FileId,
}

impl Drop for CommitGuard<'_> {
    fn drop(&mut self) {
        self.behind.table.lock().edit(self.file, |of| of.commits = false);
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut table = self.behind.table.lock();
        // An append may have come before what the pause was for.
        match self.file {
            None => {
                table.pauses -= 1;
                table.files.values_mut().for_each(FileBuffer::forget_end);
            }
            Some(file) => table.edit(file, FileBuffer::resume),
        }
    }
}

/// A write on its way to the daemon that was not acknowledged before.
pub(crate) struct WriteThroughGuard<'a> {
    behind: &'a WriteBehind,
    file: FileId,
    passed: DirectWrite,
}

impl WriteThroughGuard<'_> {
    /// The daemon has taken it.
    pub(crate) fn succeeded(&mut self, reply: &WriteReply) {
        self.passed.reply = Some(reply.clone());
    }
}

impl Drop for WriteThroughGuard<'_> {
    fn drop(&mut self) {
        let mut table = self.behind.table.lock();
        if table.edit(self.file, |of| of.passed(&self.passed)) {
            table.wanted.push(self.file);
            self.behind.news.notify_one();
        }
    }
}

impl Table {
    /// Changes what is known of a file, which is forgotten when there is nothing to know.
    fn edit<T>(&mut self, file: FileId, edit: impl FnOnce(&mut FileBuffer) -> T) -> T {
        let of = self.files.entry(file).or_default();
        let value = edit(of);
        if of.is_idle() {
            self.files.remove(&file);
        }
        value
    }
}

impl WriteBehind {
    /// Keeps a write, if it may.
    ///
    /// # Errors
    /// What has become of earlier ones through the same open.
    pub(crate) fn keep(&self, ctx: &Ctx, write: &Write) -> FsResult<Kept> {
        let mut table = self.table.lock();
        let table = &mut *table;
        let pauses = table.pauses;
        let Some(of) = table.files.get_mut(&write.file) else { return Ok(Kept::No) };
        if let Some(error) = write.open.and_then(|open| of.take_failure(open)) {
            return Err(error);
        }
        if pauses > 0 || table.bytes + write.data.len() > BYTES_MAX {
            return Ok(Kept::No);
        }
        let (waits, runs, bytes) = (of.waits(), of.closed_runs(), of.bytes());
        let kept = of.keep(ctx, write);
        table.bytes += of.bytes() - bytes;
        if !waits && of.waits() {
            self.waiting.fetch_add(1, Ordering::Release);
            self.news.notify_one();
        } else if of.closed_runs() > runs {
            self.news.notify_one();
        }
        Ok(kept)
    }

    /// A write goes to the daemon without having been kept.
    pub(crate) fn passes(&self, write: &Write) -> WriteThroughGuard<'_> {
        let mut passed = DirectWrite::of(write);
        self.table.lock().edit(write.file, |of| of.passes(&mut passed));
        WriteThroughGuard { behind: self, file: write.file, passed }
    }

    /// Whether anything of `file` is left to us, or could have been.
    pub(crate) fn knows(&self, file: FileId) -> bool {
        self.table.lock().files.contains_key(&file)
    }

    /// Keeps nothing of `file`, or of any, until this is dropped. What is here already has to be sent.
    pub(crate) fn pause(&self, file: Option<FileId>) -> Pause<'_> {
        let mut table = self.table.lock();
        match file {
            Some(file) => table.edit(file, FileBuffer::pause),
            None => {
                table.pauses += 1;
                table.files.values_mut().for_each(FileBuffer::forget_end);
            }
        }
        Pause { behind: self, file }
    }

    /// Files of which something is here.
    pub(crate) fn files(&self) -> Vec<FileId> {
        self.files_where(|_| true)
    }

    /// Of these, those that are being made durable, which takes longer than to be sent.
    pub(crate) fn committing(&self) -> Vec<FileId> {
        self.files_where(|of| of.commits)
    }

    fn files_where(&self, is_one: impl Fn(&FileBuffer) -> bool) -> Vec<FileId> {
        if self.waiting.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        let table = self.table.lock();
        table.files.iter().filter(|(_, of)| of.waits() && is_one(of)).map(|(file, _)| *file).collect()
    }

    /// What is here of `file` is sent with its commit.
    pub(crate) fn commits(&self, file: FileId) -> CommitGuard<'_> {
        self.table.lock().edit(file, |of| of.commits = true);
        CommitGuard { behind: self, file }
    }

    /// To be held by who sends what is here of `file`; `None` where nothing is.
    pub(crate) fn order(&self, file: FileId) -> Option<Arc<AsyncMutex<()>>> {
        if self.waiting.load(Ordering::Acquire) == 0 {
            return None;
        }
        let table = self.table.lock();
        table.files.get(&file).filter(|of| of.waits()).map(|of| of.order.clone())
    }

    /// The number of the last run that is here now: nothing is added to it any more.
    pub(crate) fn last(&self, file: FileId) -> u64 {
        self.table.lock().files.get_mut(&file).map_or(0, FileBuffer::close)
    }

    /// The next to be sent, up to the one with this number.
    pub(crate) fn next(&self, file: FileId, last: u64) -> Option<Run> {
        let table = self.table.lock();
        table.files.get(&file)?.first().filter(|run| run.number <= last).cloned()
    }

    /// A run has been sent, or cannot be.
    pub(crate) fn sent(&self, file: FileId, number: u64, outcome: FsResult<()>) {
        self.drop_runs(file, |of| of.sent(number, outcome));
    }

    /// Edits a file of which less may be here afterwards.
    fn drop_runs(&self, file: FileId, edit: impl FnOnce(&mut FileBuffer)) {
        let mut table = self.table.lock();
        let gone = table.edit(file, |of| {
            let (waits, bytes) = (of.waits(), of.bytes());
            edit(of);
            if waits && !of.waits() {
                self.waiting.fetch_sub(1, Ordering::Release);
            }
            bytes - of.bytes()
        });
        table.bytes -= gone;
    }

    /// Files of which something is to be sent now, and whether there is more that will be later.
    pub(crate) fn due(&self, now: Instant) -> (Vec<FileId>, bool) {
        let table = self.table.lock();
        let waiting = table.files.iter().filter(|(_, of)| of.waits());
        let (mut due, mut more) = (Vec::new(), false);
        for (file, of) in waiting {
            // Who is sending goes on as long as there is something.
            let is_due = of.is_due(now) && of.order.try_lock().is_ok();
            more |= !is_due;
            if is_due {
                due.push(*file);
            }
        }
        (due, more)
    }

    /// Files that the daemon is to be asked for.
    pub(crate) fn wanted(&self) -> Vec<FileId> {
        std::mem::take(&mut self.table.lock().wanted)
    }

    /// The daemon has answered. `false`: nobody needs it any more, and it has to be given back.
    pub(crate) fn given(&self, file: FileId, id: Option<DelegationId>, asked: Instant) -> bool {
        self.table.lock().edit(file, |of| of.given(id, asked))
    }

    /// The daemon has said whether a file is still delegated.
    pub(crate) fn renewed(&self, file: FileId, is_ours: bool, asked: Instant) {
        self.table.lock().edit(file, |of| of.renewed(is_ours, asked));
    }

    /// Under which delegation what is here of `file` is sent.
    pub(crate) fn delegation(&self, file: FileId) -> Option<DelegationId> {
        self.table.lock().files.get(&file)?.delegation()
    }

    /// All files that are delegated to this mount.
    pub(crate) fn delegated(&self) -> Vec<FileId> {
        let table = self.table.lock();
        table.files.iter().filter(|(_, of)| of.delegation().is_some()).map(|(file, _)| *file).collect()
    }

    /// The daemon of a new life has said whether the file is still delegated to this mount. If not, what is here of it is lost.
    pub(crate) fn claimed(&self, file: FileId, id: Option<DelegationId>) {
        self.drop_runs(file, |of| of.claimed(id));
    }

    /// Nothing more of `file` is kept.
    pub(crate) fn stop(&self, file: FileId) {
        self.table.lock().edit(file, FileBuffer::stop);
    }

    /// Whether the file is to be given back.
    pub(crate) fn is_stopped(&self, file: FileId) -> bool {
        self.table.lock().files.get(&file).is_some_and(FileBuffer::is_stopped)
    }

    /// What is to be given back, as nothing more is kept and nothing is here.
    pub(crate) fn finished(&self, file: FileId) -> Option<DelegationId> {
        self.table.lock().edit(file, FileBuffer::finished)
    }

    /// What has become of writes through an open, unless a write or fsync(2) was told.
    pub(crate) fn failure(&self, file: FileId, open: OpenId) -> FsResult<()> {
        self.table.lock().files.get(&file).and_then(|of| of.failure(open)).map_or(Ok(()), Err)
    }

    /// fsync(2) is told.
    pub(crate) fn forget_failure(&self, file: FileId, open: OpenId) {
        self.table.lock().edit(file, |of| of.take_failure(open));
    }

    /// The first failure that nobody was told of.
    pub(crate) fn failures(&self) -> FsResult<()> {
        let table = self.table.lock();
        table.files.values().find_map(FileBuffer::any_failure).map_or(Ok(()), Err)
    }

    /// An open has ended: what nobody was told of will not be.
    pub(crate) fn closed(&self, file: FileId, open: OpenId) {
        self.table.lock().edit(file, |of| of.closed(open));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Cred, FsId};
    use vfs::{Durability, Verifier, WriteOffset};

    #[test]
    fn an_end_that_was_heard_of_during_a_cut_is_not_appended_at() {
        let (behind, file, durability) =
            (WriteBehind::default(), FileId::root(FsId(1)), Durability::Unstable);
        let append =
            Write { file, open: Some(OpenId(1)), offset: WriteOffset::End, data: "x".into(), durability };
        let pass = || {
            behind.passes(&append).succeeded(&WriteReply {
                offset: 9,
                durability,
                verifier: Verifier(Default::default()),
            })
        };
        let keep = || behind.keep(&Ctx::new(Cred::root()), &append);
        pass();
        behind.given(file, Some(DelegationId(1)), Instant::now());
        for cut in [Some(file), None] {
            let pause = behind.pause(cut);
            pass();
            drop(pause);
            assert!(matches!(keep(), Ok(Kept::No)));
        }
        pass();
        assert!(matches!(keep(), Ok(Kept::Yes(WriteReply { offset: 10, .. }))));
    }
}
