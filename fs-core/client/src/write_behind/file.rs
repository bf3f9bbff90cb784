//! The write-behind buffer and delegation state of one file.

use super::FLUSH_AGE;
use super::locks::FileLocks;
use crate::attr_cache::Asked;
use crate::run_buffer::RunBuffer;
use bytes::Bytes;
use direct::Parts;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;
use types::limits::{FILE_BYTES_MAX, IO_BYTES_MAX};
use types::{Attr, Cred, DelegationId, FsError, SetAttr};
use vfs::{Ctx, Durability, OpenId, Verifier, Write, WriteOffset, WriteReply};

/// Larger writes go directly to the daemon, unless they continue a stream: merging them saves little.
const SMALL: usize = 128 << 10;
/// The number of small writes and locks on a file after which the mount requests a delegation. Most files see
/// fewer.
const USES_BEFORE: u32 = 3;
/// The limits on one file's buffered runs and, below, on their bytes.
const RUNS_MAX: usize = 64;
const BYTES_MAX: usize = 2 * IO_BYTES_MAX;
/// The longest run that goes straight to the drives: whole stripes for most numbers of data chunks.
pub(crate) const STREAM_RUN_BYTES: usize = 12 << 20;
/// How long the mount waits before it requests a delegation again after a refusal or a recall.
const CALM: Duration = Duration::from_secs(1);
/// How long a delegation is certain to hold, counted from the request that the daemon confirmed. The daemon
/// waits longer than this before it fences a mount that is unresponsive or gone.
const SURE: Duration = Duration::from_secs(2);
const SET_ID_BITS: u16 = 0o6000;
/// How long an open's appends are refused after its buffered writes were. Libraries flush again when they close a file
/// after an error, whereas a log must go on once there is space.
const APPEND_REFUSAL: Duration = Duration::from_secs(5);

/// Changes with each write to a file, and each change of its size, once its last run has been closed.
pub(crate) type Version = (u64, u64);

/// Whether a write was buffered.
#[derive(Debug)]
pub(crate) enum Kept {
    /// The write was buffered.
    Yes(WriteReply),
    /// The write may be buffered after some dirty data is flushed.
    Later,
    /// The write must go to the daemon, after the dirty data.
    No,
}

/// Contiguous bytes, written through one open by one caller. A run without bytes is the creator's chown to
/// itself, which only moves the ctime.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) number: u64,
    pub(crate) ctx: Ctx,
    pub(crate) open: OpenId,
    pub(crate) offset: u64,
    pub(crate) data: Parts,
}

impl Run {
    /// The request that sends this run.
    pub(crate) fn request(&self, file: types::FileId) -> vfs::Request {
        if self.data.is_empty() {
            let set = SetAttr { uid: Some(self.ctx.cred.uid), ..SetAttr::default() };
            return vfs::SetAttrOf { file, open: None, set, if_ctime: None }.into();
        }
        let (open, offset) = (Some(self.open), WriteOffset::At(self.offset));
        Write { file, open, offset, data: self.data.joined(), durability: Durability::Unstable }.into()
    }
}

/// A run that still accepts writes.
struct Growing {
    run: Run,
    data: RunBuffer,
    since: Instant,
}

/// A write that goes directly to the daemon.
pub(crate) struct DirectWrite {
    open: Option<OpenId>,
    bytes: usize,
    is_small: bool,
    is_unstable: bool,
    appends: bool,
    /// The state when the write was sent: whether nothing else was about to change the file and, in `turn`,
    /// the generation of the end of the file.
    alone: bool,
    turn: u64,
    pub(super) reply: Option<WriteReply>,
}

/// Acknowledged writes of an open that were dropped for lack of space. A write that continues them would leave a hole.
struct Gap {
    open: OpenId,
    error: FsError,
    /// Where the writer believes its data to end.
    end: Option<u64>,
    first_refusal: Option<Instant>,
}

#[derive(Default)]
enum Given {
    #[default]
    No,
    /// The mount must not request a delegation again before this instant.
    NotBefore(Instant),
    Asked,
    Yes(DelegationId),
}

#[derive(Default)]
pub(super) struct FileBuffer {
    given: Given,
    /// The user who created the file, if the delegation came with the create.
    pub(super) creator: Option<Cred>,
    /// The reply to the last change of a new file's attributes, with the marks that show later changes.
    pub(super) last_set: Option<Box<(Attr, Version, Asked)>>,
    /// Buffering has stopped, and the delegation is to be returned.
    stopped: bool,
    pauses: u32,
    /// The dirty data is being sent together with a commit.
    pub(super) commits: bool,
    /// The length of runs while large writes go straight to the drives of a cluster, and otherwise 0.
    stream_run: usize,
    /// Where the last write ended.
    last_end: Option<u64>,
    /// The latest time at which the mount may grant locks locally.
    sure_until: Option<Instant>,
    /// A renewal of the delegation is in progress.
    renews: bool,
    pub(super) locks: FileLocks,
    /// The opens that have made small writes or taken locks.
    users: Vec<OpenId>,
    uses: u32,
    /// The number of unbuffered writes in flight.
    passing: u32,
    /// The generation of `end`: incremented by each event that may have moved the end of the file.
    turn: u64,
    end: Option<u64>,
    verifier: Option<Verifier>,
    growing: Option<Growing>,
    runs: VecDeque<Run>,
    /// The number of buffered bytes.
    bytes: usize,
    next: u64,
    /// The failures of buffered writes, by open.
    failed: Vec<(OpenId, FsError)>,
    gaps: Vec<Gap>,
    pub(super) order: Arc<AsyncMutex<()>>,
}

impl DirectWrite {
    pub(super) fn of(write: &Write) -> DirectWrite {
        let is_small = is_small(write);
        let (bytes, appends) = (write.data.len(), write.offset == WriteOffset::End);
        let is_unstable = write.durability == Durability::Unstable;
        DirectWrite {
            open: write.open,
            bytes,
            is_small,
            is_unstable,
            appends,
            alone: false,
            turn: 0,
            reply: None,
        }
    }
}

fn is_small(write: &Write) -> bool {
    write.durability == Durability::Unstable && !write.data.is_empty() && write.data.len() <= SMALL
}

impl Growing {
    fn end(&self) -> u64 {
        self.run.offset + self.data.len() as u64
    }

    /// Merges a write into this run, if it fits. Returns by how many bytes the run grew.
    fn add(&mut self, ctx: &Ctx, open: OpenId, offset: u64, data: &Bytes, max: usize) -> Option<usize> {
        if self.run.open != open || self.run.ctx.cred != ctx.cred {
            return None;
        }
        let end = offset + data.len() as u64;
        if offset == self.end() && self.data.len() + data.len() <= max {
            self.data.append(data);
            return Some(data.len());
        }
        let is_within = offset >= self.run.offset && end <= self.end();
        if is_within {
            self.data.overwrite((offset - self.run.offset) as usize, data);
        }
        is_within.then_some(0)
    }
}

impl FileBuffer {
    /// A file that was delegated with its create. The daemon decides its first lock, which renews the delegation.
    pub(super) fn created(
        open: OpenId,
        creator: Cred,
        (id, verifier): (DelegationId, Verifier),
    ) -> FileBuffer {
        FileBuffer {
            given: Given::Yes(id),
            creator: Some(creator),
            users: vec![open],
            verifier: Some(verifier),
            ..FileBuffer::default()
        }
    }

    /// Whether the file is new and delegated, and `open` is all that is left of its state.
    pub(super) fn needs_only_close(&self, open: OpenId) -> bool {
        self.is_new() && self.users == [open] && !self.waits() && self.locks.is_idle() && !self.locks.differ()
    }

    /// Whether the delegation that came with the create is in force.
    pub(super) fn is_new(&self) -> bool {
        self.creator.is_some() && self.delegation().is_some() && !self.stopped
    }

    /// Whether the file has no state worth keeping.
    pub(super) fn is_idle(&self) -> bool {
        self.users.is_empty()
            && self.pauses == 0
            && self.passing == 0
            && self.failed.is_empty()
            && !self.waits()
            && self.locks.is_idle()
            && matches!(self.given, Given::No | Given::NotBefore(_))
    }

    /// Whether the file has dirty data.
    pub(super) fn waits(&self) -> bool {
        self.growing.is_some() || !self.runs.is_empty()
    }

    /// The number of buffered bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of runs that accept no more writes.
    pub(super) fn closed_runs(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn keep(&mut self, ctx: &Ctx, write: &Write) -> Kept {
        let (Given::Yes(_), Some(open), Some(verifier)) = (&self.given, write.open, self.verifier) else {
            return Kept::No;
        };
        let continues_stream = self.stream_run > 0
            && write.durability == Durability::Unstable
            && (1..=IO_BYTES_MAX).contains(&write.data.len())
            && self.last_end.is_some_and(|end| write.offset == WriteOffset::At(end));
        if self.stopped || self.pauses > 0 || !(is_small(write) || continues_stream) {
            return Kept::No;
        }
        let offset = match (write.offset, self.end) {
            (WriteOffset::At(offset), _) => offset,
            (WriteOffset::End, Some(end)) if self.passing == 0 => end,
            (WriteOffset::End, _) => return Kept::No,
        };
        let end = offset.saturating_add(write.data.len() as u64);
        if end > FILE_BYTES_MAX {
            return Kept::No;
        }
        let (run_max, bytes_max) =
            if continues_stream { (self.stream_run, 2 * self.stream_run) } else { (IO_BYTES_MAX, BYTES_MAX) };
        let joined =
            self.growing.as_mut().and_then(|growing| growing.add(ctx, open, offset, &write.data, run_max));
        if joined.is_none() {
            if self.runs.len() + 1 >= RUNS_MAX || self.bytes + write.data.len() > bytes_max {
                return Kept::Later;
            }
            self.close();
            self.next += 1;
            let run = Run { number: self.next, ctx: ctx.clone(), open, offset, data: Parts::default() };
            self.growing = Some(Growing { run, data: RunBuffer::of(&write.data), since: Instant::now() });
            self.add_user(open);
        }
        self.bytes += joined.unwrap_or(write.data.len());
        self.end = self.end.map(|known| known.max(end));
        self.last_end = Some(end);
        if self.passing > 0 {
            // An append among the writes in flight may not have seen this write.
            self.forget_end();
        }
        Kept::Yes(WriteReply { offset, durability: Durability::Unstable, verifier })
    }

    /// `None` unless the file is new, and no unbuffered change of its content is in flight.
    pub(super) fn version(&self) -> Option<Version> {
        (self.is_new() && self.passing == 0 && self.pauses == 0).then_some((self.turn, self.next))
    }

    /// Buffers a chown by the creator that names the owner and group in `attr`, which are those of `version`.
    pub(super) fn keep_chown(&mut self, ctx: &Ctx, set: &SetAttr, attr: &Attr, version: Version) -> bool {
        let changes_nothing = *set
            == SetAttr { uid: Some(attr.uid), gid: Some(attr.gid), ..SetAttr::default() }
            && attr.mode.0 & SET_ID_BITS == 0
            && attr.acl.is_none()
            && attr.flags == types::Flags::default();
        let is_owner = self.creator.as_ref() == Some(&ctx.cred) && ctx.cred.uid == attr.uid;
        let is_current = self.version() == Some(version) && !self.waits();
        let Some(&open) = self.users.first().filter(|_| changes_nothing && is_owner && is_current) else {
            return false;
        };
        self.next += 1;
        let run = Run { number: self.next, ctx: ctx.clone(), open, offset: 0, data: Parts::default() };
        self.growing = Some(Growing { run, data: RunBuffer::default(), since: Instant::now() });
        true
    }

    /// Runs at most double, so that one fast write does not fill the buffer of a slow link.
    pub(super) fn limit_stream(&mut self, bytes: usize) {
        let run = bytes.min(2 * self.stream_run.max(IO_BYTES_MAX)).min(STREAM_RUN_BYTES);
        self.stream_run = if run < 2 * IO_BYTES_MAX { 0 } else { run - run % IO_BYTES_MAX };
    }

    fn add_user(&mut self, open: OpenId) {
        if !self.users.contains(&open) {
            self.users.push(open);
        }
    }

    /// Closes the last run to further writes, and returns its number.
    pub(super) fn close(&mut self) -> u64 {
        if let Some(Growing { run, data, .. }) = self.growing.take() {
            self.runs.push_back(Run { data: data.freeze(), ..run });
        }
        self.next
    }

    pub(super) fn first(&self) -> Option<&Run> {
        self.runs.front()
    }

    /// Whether a flush is due now.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let is_old = |growing: &Growing| now.saturating_duration_since(growing.since) >= FLUSH_AGE;
        !self.runs.is_empty() || self.growing.as_ref().is_some_and(is_old)
    }

    pub(super) fn sent(&mut self, number: u64, outcome: Result<(), FsError>) {
        if self.runs.front().is_none_or(|run| run.number != number) {
            return;
        }
        let Some(run) = self.runs.pop_front() else { return };
        self.bytes -= run.data.len();
        if let Err(error) = outcome {
            self.fail(run.open, error);
            if matches!(error, FsError::NoSpace | FsError::QuotaExceeded) {
                self.drop_from(&run, error);
            }
            self.stop();
        }
    }

    /// Drops the runs that do not lie before a refused one. A shorter run might fit, and would leave a hole.
    fn drop_from(&mut self, refused: &Run, error: FsError) {
        self.close();
        let (dropped, kept): (VecDeque<Run>, VecDeque<Run>) =
            std::mem::take(&mut self.runs).into_iter().partition(|run| run.offset >= refused.offset);
        self.runs = kept;
        self.bytes -= dropped.iter().map(|run| run.data.len()).sum::<usize>();
        for open in dropped.iter().chain([refused]).map(|run| run.open) {
            self.fail(open, error);
            self.gaps.retain(|gap| gap.open != open);
            if self.users.contains(&open) {
                self.gaps.push(Gap { open, error, end: self.last_end, first_refusal: None });
            }
        }
        self.forget_end();
    }

    /// The error for a write that follows failed writes of its open. A failure is reported once, but a write that would
    /// leave a hole is refused until the writer moves elsewhere.
    pub(super) fn refusal(&mut self, write: &Write) -> Option<FsError> {
        let open = write.open?;
        let failure = self.take_failure(open);
        let Some(at) = self.gaps.iter().position(|gap| gap.open == open) else { return failure };
        let gap = &mut self.gaps[at];
        let since = *gap.first_refusal.get_or_insert_with(Instant::now);
        let continues = match write.offset {
            WriteOffset::At(offset) => gap.end == Some(offset),
            WriteOffset::End => since.elapsed() < APPEND_REFUSAL,
        };
        if continues {
            return Some(gap.error);
        }
        self.gaps.swap_remove(at);
        failure
    }

    fn fail(&mut self, open: OpenId, error: FsError) {
        // A closed open cannot receive the error.
        if self.users.contains(&open) && !self.failed.iter().any(|(failed, _)| *failed == open) {
            self.failed.push((open, error));
        }
    }

    /// The failure of buffered writes through `open`, if any.
    pub(super) fn failure(&self, open: OpenId) -> Option<FsError> {
        self.failed.iter().find(|(failed, _)| *failed == open).map(|(_, error)| *error)
    }

    /// Like [`Self::failure`], and clears it.
    pub(super) fn take_failure(&mut self, open: OpenId) -> Option<FsError> {
        let at = self.failed.iter().position(|(failed, _)| *failed == open)?;
        Some(self.failed.swap_remove(at).1)
    }

    pub(super) fn any_failure(&self) -> Option<FsError> {
        self.failed.first().map(|(_, error)| *error)
    }

    /// Registers a write that goes directly to the daemon.
    pub(super) fn passes(&mut self, passed: &mut DirectWrite) {
        self.passing += 1;
        self.forget_end();
        passed.turn = self.turn;
        passed.alone = self.passing == 1 && self.delegation().is_some() && !self.stopped && !self.waits();
        if let (Some(open), true) = (passed.open, passed.is_small) {
            self.add_user(open);
        }
    }

    /// Records the end of a direct write. Returns whether to request a delegation.
    pub(super) fn passed(&mut self, passed: &DirectWrite) -> bool {
        self.passing -= 1;
        let Some(reply) = &passed.reply else { return false };
        self.verifier = Some(reply.verifier);
        if passed.appends && passed.alone && passed.turn == self.turn {
            self.end = Some(reply.offset + passed.bytes as u64);
        }
        self.last_end = Some(reply.offset + passed.bytes as u64);
        let streams = self.stream_run > 0 && passed.is_unstable;
        if let (Some(open), true) = (passed.open, streams) {
            self.add_user(open);
        }
        let is_use = passed.is_small || streams;
        self.uses += u32::from(is_use);
        is_use && self.asks()
    }

    /// Whether to request a delegation now. If so, marks it as requested.
    fn asks(&mut self) -> bool {
        let may_ask = match self.given {
            Given::No => true,
            Given::NotBefore(moment) => moment <= Instant::now(),
            Given::Asked | Given::Yes(_) => false,
        };
        let asks = may_ask && self.uses >= USES_BEFORE && !self.users.is_empty();
        if asks {
            self.given = Given::Asked;
        }
        asks
    }

    /// Records a lock that the daemon decided. Returns whether to request or renew a delegation.
    pub(super) fn locked(&mut self, open: Option<OpenId>) -> bool {
        let Some(open) = open else { return false };
        self.add_user(open);
        self.uses += 1;
        let is_unsure = self.delegation().is_some() && !self.stopped && !self.is_sure(Instant::now());
        is_unsure && !std::mem::replace(&mut self.renews, true) || self.asks()
    }

    fn is_sure(&self, now: Instant) -> bool {
        self.sure_until.is_some_and(|until| now < until)
    }

    /// Whether the daemon may not know of a local lock decision.
    pub(super) fn has_to_tell(&self) -> bool {
        self.delegation().is_some() && self.locks.are_untold()
    }

    /// Whether the mount decides this file's locks locally.
    pub(super) fn decides_on_locks(&self, now: Instant) -> bool {
        self.sole_use(now).is_some() && self.locks.are_here()
    }

    /// The delegation, while it is certain to keep other clients from changing or locking the file.
    pub(super) fn sole_use(&self, now: Instant) -> Option<DelegationId> {
        self.delegation().filter(|_| !self.stopped && self.is_sure(now))
    }

    /// Invalidates the cached end of the file.
    pub(super) fn forget_end(&mut self) {
        self.turn += 1;
        self.end = None;
    }

    pub(super) fn pause(&mut self) {
        self.pauses += 1;
        self.forget_end();
    }

    pub(super) fn resume(&mut self) {
        self.pauses -= 1;
        self.forget_end();
    }

    /// Records the reply to the delegation request sent at `asked`. `false`: the grant came after the last
    /// user closed the file.
    pub(super) fn given(&mut self, id: Option<DelegationId>, asked: Instant) -> bool {
        (self.renews, self.creator) = (false, None);
        match id {
            Some(id) if !self.users.is_empty() => {
                (self.given, self.stopped) = (Given::Yes(id), false);
                self.sure_until = Some(asked + SURE);
                self.locks.begin();
                self.forget_end();
                true
            }
            id => {
                self.given = Given::NotBefore(Instant::now() + CALM);
                id.is_none()
            }
        }
    }

    /// Records the reply to the renewal sent at `asked`: whether the file is still delegated, and no other
    /// client wants it.
    pub(super) fn renewed(&mut self, is_ours: bool, asked: Instant) {
        self.renews = false;
        if is_ours {
            self.sure_until = Some(asked + SURE);
        } else {
            self.stop();
        }
    }

    pub(super) fn delegation(&self) -> Option<DelegationId> {
        if let Given::Yes(id) = self.given { Some(id) } else { None }
    }

    /// Records the outcome of reclaiming the delegation.
    pub(super) fn claimed(&mut self, id: Option<DelegationId>) {
        self.forget_end();
        (self.sure_until, self.renews) = (None, false);
        if let Some(id) = id {
            (self.given, self.stopped) = (Given::Yes(id), false);
            return;
        }
        self.close();
        self.bytes = 0;
        for run in std::mem::take(&mut self.runs) {
            self.fail(run.open, FsError::Io);
        }
        (self.given, self.stopped) = (Given::NotBefore(Instant::now() + CALM), false);
    }

    pub(super) fn stop(&mut self) {
        self.stopped |= matches!(self.given, Given::Yes(_));
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Takes the delegation, if it is to be returned and nothing is left to send.
    pub(super) fn finished(&mut self) -> Option<DelegationId> {
        let is_done = self.stopped && !self.waits() && !self.locks.differ();
        let id = self.delegation().filter(|_| is_done)?;
        (self.given, self.stopped) = (Given::NotBefore(Instant::now() + CALM), false);
        self.forget_end();
        Some(id)
    }

    /// Records that an open was closed. After the last one that wrote or locked, the delegation is to be
    /// returned.
    pub(super) fn closed(&mut self, open: OpenId) {
        self.take_failure(open);
        self.gaps.retain(|gap| gap.open != open);
        self.users.retain(|user| *user != open);
        if self.users.is_empty() {
            self.stop();
        }
    }
}
