//! Write-behind: small writes that the mount acknowledges itself and sends in batches shortly afterwards, and
//! locks that it grants locally.
//!
//! The daemon delegates a file that no other client is using, and has the mount flush before another client
//! reads or changes it ([`types::Delegation::Behind`]). This module is the table of such files;
//! [`crate::flush`] sends their data and talks to the daemon. A file's buffered writes are sent in arrival
//! order, and before the mount's other requests on that file.

mod chown;
mod closing;
mod file;
mod locks;

use file::{DirectWrite, FileBuffer};
pub(crate) use file::{Kept, Run, STREAM_RUN_BYTES};
pub(crate) use locks::{LockAuthority, RemoteLockGuard};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::Instant;
use types::{Cred, DelegationId, FileId};
use vfs::{Ctx, FsResult, OpenId, Verifier, Write, WriteReply};

/// The limit on buffered bytes across all files. Beyond it, writes go directly to the daemon.
const BYTES_MAX: usize = 32 << 20;
/// How long a write may stay buffered before it is flushed.
pub(crate) const FLUSH_AGE: Duration = Duration::from_millis(100);

/// The write-behind state of one mount.
#[derive(Default)]
pub(crate) struct WriteBehind {
    table: Mutex<Table>,
    /// The number of files with dirty data.
    waiting: AtomicUsize,
    /// Wakes the flusher: there is new dirty data, something is due to be sent, or a delegation is wanted.
    pub(crate) news: Notify,
}

#[derive(Default)]
struct Table {
    files: HashMap<FileId, FileBuffer>,
    /// The number of active pauses of all files. No write is buffered while it is above zero.
    pauses: u32,
    /// Files whose delegation is to be requested or renewed.
    wanted: Vec<FileId>,
    /// The total of buffered bytes.
    bytes: usize,
    /// The daemon has granted a lock, so after a restart it will know that this mount may hold locks.
    is_locker: bool,
    /// Each owner knows that only of itself, so a lock of another file does not count.
    has_several_owners: bool,
    /// The owner decides all locks, and none leads to a delegation.
    is_for_heads: bool,
    /// Since the flusher last checked, a local lock decision was made that the daemon does not know of.
    has_decided: bool,
    /// The flusher will soon check for unreported locks again.
    looks_again: bool,
    /// Counts the recalls of all files.
    recalls: u64,
    closing: closing::Queue,
}

/// While this guard exists, writes to a file go directly to the daemon.
pub(crate) struct Pause<'a> {
    behind: &'a WriteBehind,
    /// `None` pauses all files.
    file: Option<FileId>,
}

/// While this guard exists, a file's dirty data is in flight together with its commit.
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
        // An append may have run before the operation that needed the pause.
        match self.file {
            None => {
                table.pauses -= 1;
                table.files.values_mut().for_each(FileBuffer::forget_end);
            }
            Some(file) => table.edit(file, FileBuffer::resume),
        }
    }
}

/// Tracks a write in flight to the daemon that the mount has not acknowledged yet.
pub(crate) struct WriteThroughGuard<'a> {
    behind: &'a WriteBehind,
    file: FileId,
    passed: DirectWrite,
}

impl WriteThroughGuard<'_> {
    /// Records that the daemon accepted the write.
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
    /// Edits a file's state, and removes the entry if it is idle afterwards.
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
    /// For a head session. Its locks belong to many clients, and a report of local locks replaces those of only one.
    pub(crate) fn for_heads() -> WriteBehind {
        WriteBehind {
            table: Mutex::new(Table { is_for_heads: true, ..Table::default() }),
            ..WriteBehind::default()
        }
    }

    /// Buffers a write, if allowed.
    ///
    /// # Errors
    /// The failure of an earlier buffered write through the same open.
    pub(crate) fn keep(&self, ctx: &Ctx, write: &Write) -> FsResult<Kept> {
        let mut table = self.table.lock();
        let table = &mut *table;
        let pauses = table.pauses;
        let Some(of) = table.files.get_mut(&write.file) else { return Ok(Kept::No) };
        if let Some(error) = of.refusal(write) {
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

    /// Fails as [`Self::keep`] does, for a write that has waited for a flush since.
    pub(crate) fn check(&self, write: &Write) -> FsResult<()> {
        self.table.lock().files.get_mut(&write.file).and_then(|of| of.refusal(write)).map_or(Ok(()), Err)
    }

    /// Registers a write that goes to the daemon unbuffered.
    pub(crate) fn passes(&self, write: &Write) -> WriteThroughGuard<'_> {
        let mut passed = DirectWrite::of(write);
        self.table.lock().edit(write.file, |of| of.passes(&mut passed));
        WriteThroughGuard { behind: self, file: write.file, passed }
    }

    /// Records how many bytes of `file` can go straight to the drives in a short time; 0 if none can. Sequential
    /// writes of any size are gathered into runs of up to that length.
    pub(crate) fn limit_stream(&self, file: FileId, bytes: usize) {
        if let Some(of) = self.table.lock().files.get_mut(&file) {
            of.limit_stream(bytes);
        }
    }

    /// Whether `file` has an entry: it is delegated to this mount, or could have been.
    pub(crate) fn knows(&self, file: FileId) -> bool {
        self.table.lock().files.contains_key(&file)
    }

    /// All files that have an entry.
    pub(crate) fn known_files(&self) -> Vec<FileId> {
        self.table.lock().files.keys().copied().collect()
    }

    /// Suspends buffering for `file`, or for all files, until the guard is dropped. The caller must flush the
    /// data that is already buffered.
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

    /// The files with dirty data.
    pub(crate) fn files(&self) -> Vec<FileId> {
        self.files_where(|_| true)
    }

    /// The files with dirty data and a commit in progress, which takes longer than a flush.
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

    /// Marks the dirty data of `file` as being sent together with a commit.
    pub(crate) fn commits(&self, file: FileId) -> CommitGuard<'_> {
        self.table.lock().edit(file, |of| of.commits = true);
        CommitGuard { behind: self, file }
    }

    /// The mutex to hold while flushing `file`; `None` if it has no dirty data.
    pub(crate) fn order(&self, file: FileId) -> Option<Arc<AsyncMutex<()>>> {
        if self.waiting.load(Ordering::Acquire) == 0 {
            return None;
        }
        let table = self.table.lock();
        table.files.get(&file).filter(|of| of.waits()).map(|of| of.order.clone())
    }

    /// Closes the last buffered run to further writes, and returns its number.
    pub(crate) fn last(&self, file: FileId) -> u64 {
        self.table.lock().files.get_mut(&file).map_or(0, FileBuffer::close)
    }

    /// The next run to send, if its number is at most `last`.
    pub(crate) fn next(&self, file: FileId, last: u64) -> Option<Run> {
        let table = self.table.lock();
        table.files.get(&file)?.first().filter(|run| run.number <= last).cloned()
    }

    /// Records that a run was sent, or failed for good.
    pub(crate) fn sent(&self, file: FileId, number: u64, outcome: FsResult<()>) {
        self.drop_runs(file, |of| of.sent(number, outcome));
    }

    /// Applies an edit that may reduce a file's dirty data, and updates the totals.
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

    /// The files that are due for a flush now, and whether others will be due later.
    pub(crate) fn due(&self, now: Instant) -> (Vec<FileId>, bool) {
        let table = self.table.lock();
        let waiting = table.files.iter().filter(|(_, of)| of.waits());
        let (mut due, mut more) = (Vec::new(), false);
        for (file, of) in waiting {
            // A flush in progress continues for as long as there is data.
            let is_due = of.is_due(now) && of.order.try_lock().is_ok();
            more |= !is_due;
            if is_due {
                due.push(*file);
            }
        }
        (due, more)
    }

    /// Takes the list of files whose delegation is to be requested or renewed.
    pub(crate) fn wanted(&self) -> Vec<FileId> {
        std::mem::take(&mut self.table.lock().wanted)
    }

    /// Records the reply to a delegation request. `false`: the delegation is no longer needed and must be
    /// returned.
    pub(crate) fn given(&self, file: FileId, id: Option<DelegationId>, asked: Instant) -> bool {
        self.table.lock().edit(file, |of| of.given(id, asked))
    }

    /// Records the daemon's reply on whether a file is still delegated.
    pub(crate) fn renewed(&self, file: FileId, is_ours: bool, asked: Instant) {
        self.table.lock().edit(file, |of| of.renewed(is_ours, asked));
    }

    /// The delegation under which the dirty data of `file` is sent.
    pub(crate) fn delegation(&self, file: FileId) -> Option<DelegationId> {
        self.table.lock().files.get(&file)?.delegation()
    }

    /// All files that are delegated to this mount.
    pub(crate) fn delegated(&self) -> Vec<FileId> {
        let table = self.table.lock();
        table.files.iter().filter(|(_, of)| of.delegation().is_some()).map(|(file, _)| *file).collect()
    }

    /// Records the outcome of reclaiming a delegation. If the daemon refused, the file's dirty data is lost.
    pub(crate) fn claimed(&self, file: FileId, id: Option<DelegationId>) {
        self.drop_runs(file, |of| of.claimed(id));
    }

    /// Stops buffering writes to `file`.
    pub(crate) fn stop(&self, file: FileId) {
        let mut table = self.table.lock();
        table.recalls += 1;
        table.edit(file, FileBuffer::stop);
    }

    /// Whether the delegation that came with the file's create is in force.
    pub(crate) fn is_new(&self, file: FileId) -> bool {
        self.table.lock().files.get(&file).is_some_and(FileBuffer::is_new)
    }

    /// Whether writes are buffered under the delegation that came with the file's create, even if it is recalled.
    pub(crate) fn has_unsent_new_data(&self, file: FileId) -> bool {
        self.table.lock().files.get(&file).is_some_and(|of| of.creator.is_some() && of.bytes() > 0)
    }

    /// A mark for [`Self::created`], to take before a create is sent.
    pub(crate) fn recalls(&self) -> u64 {
        self.table.lock().recalls
    }

    /// Records the delegation that came with a create, unless a recall may have overtaken it since the mark `recalls`.
    /// `false`: the delegation must be returned.
    pub(crate) fn created(
        &self,
        (file, open): (FileId, OpenId),
        creator: &Cred,
        grant: (DelegationId, Verifier),
        recalls: Option<u64>,
    ) -> bool {
        let mut table = self.table.lock();
        // Another open has been faster, and may be using this very delegation.
        if table.files.contains_key(&file) {
            return true;
        }
        let is_valid = recalls == Some(table.recalls);
        if is_valid {
            table.files.insert(file, FileBuffer::created(open, creator.clone(), grant));
        }
        is_valid
    }

    /// Whether the file's delegation is to be returned.
    pub(crate) fn is_stopped(&self, file: FileId) -> bool {
        self.table.lock().files.get(&file).is_some_and(FileBuffer::is_stopped)
    }

    /// Takes the delegation to return, once buffering has stopped and nothing is left to send.
    pub(crate) fn finished(&self, file: FileId) -> Option<DelegationId> {
        self.table.lock().edit(file, FileBuffer::finished)
    }

    /// The failure of buffered writes through an open, unless a write or fsync(2) has reported it.
    pub(crate) fn failure(&self, file: FileId, open: OpenId) -> FsResult<()> {
        self.table.lock().files.get(&file).and_then(|of| of.failure(open)).map_or(Ok(()), Err)
    }

    /// Clears a failure that fsync(2) is reporting.
    pub(crate) fn forget_failure(&self, file: FileId, open: OpenId) {
        self.table.lock().edit(file, |of| of.take_failure(open));
    }

    /// The first unreported failure.
    pub(crate) fn failures(&self) -> FsResult<()> {
        let table = self.table.lock();
        table.files.values().find_map(FileBuffer::any_failure).map_or(Ok(()), Err)
    }

    /// Records that an open was closed. Its unreported failure is discarded.
    pub(crate) fn closed(&self, file: FileId, open: OpenId) {
        self.table.lock().edit(file, |of| of.closed(open));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::FsId;
    use vfs::{Durability, WriteOffset};

    #[test]
    fn a_delegation_that_a_recall_has_overtaken_is_not_used() {
        let (behind, file) = (WriteBehind::default(), FileId::root(FsId(1)));
        let created = |mark| {
            behind.created((file, OpenId(1)), &Cred::root(), (DelegationId(1), Verifier([0; 8])), Some(mark))
        };
        let mark = behind.recalls();
        behind.stop(file);
        assert!(!created(mark) && behind.delegation(file).is_none());
        assert!(created(behind.recalls()) && behind.delegation(file).is_some());
    }

    #[test]
    fn end_of_file_learned_during_a_pause_is_not_used_for_appends() {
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
