//! What is here of one file.

use super::FLUSH_AGE;
use super::locks::FileLocks;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex as AsyncMutex;
use types::limits::{FILE_BYTES_MAX, IO_BYTES_MAX};
use types::{DelegationId, FsError};
use vfs::{Ctx, Durability, OpenId, Verifier, Write, WriteOffset, WriteReply};

/// Writes of more bytes go to the daemon at once: joining them saves less than copying them costs.
const SMALL: usize = 128 << 10;
/// Small writes and locks of a file after which the daemon is asked to leave more of them to us: most files do not see as many.
const USES_BEFORE: u32 = 3;
/// Runs of one file that are here at once, at most, and their bytes.
const RUNS_MAX: usize = 64;
const BYTES_MAX: usize = 2 * IO_BYTES_MAX;
/// How long the daemon is not asked again after it has said no, or wanted a file back.
const CALM: Duration = Duration::from_secs(1);
/// How long after the daemon was asked nobody else can have gone on with a file that it had delegated then: it waits longer for a mount that does not answer, or is
/// gone.
const SURE: Duration = Duration::from_secs(2);

/// Whether a write was kept.
#[derive(Debug)]
pub(crate) enum Kept {
    /// It was.
    Yes(WriteReply),
    /// It may be, when some of what is here has been sent.
    Later,
    /// It has to go to the daemon, after what is here.
    No,
}

/// Bytes that follow one another, written through one open by one caller.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) number: u64,
    pub(crate) ctx: Ctx,
    pub(crate) open: OpenId,
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
}

/// A run to which more is added.
struct Growing {
    run: Run,
    data: BytesMut,
    since: Instant,
}

/// A write that goes to the daemon at once.
pub(crate) struct DirectWrite {
    open: Option<OpenId>,
    bytes: usize,
    is_small: bool,
    appends: bool,
    /// What was so when it went: whether nothing else was about to change the file, and how often its end may have changed here.
    alone: bool,
    turn: u64,
    pub(super) reply: Option<WriteReply>,
}

#[derive(Default)]
enum Given {
    #[default]
    No,
    /// The daemon is not to be asked again before this moment.
    NotBefore(Instant),
    Asked,
    Yes(DelegationId),
}

#[derive(Default)]
pub(super) struct FileBuffer {
    given: Given,
    /// Nothing more is kept, and the delegation goes back.
    stopped: bool,
    pauses: u32,
    /// What is here is being made durable together with what is sent.
    pub(super) commits: bool,
    /// Until when locks may be decided on here, if so long.
    sure_until: Option<Instant>,
    /// The daemon is being asked whether the file is still delegated.
    renews: bool,
    pub(super) locks: FileLocks,
    /// Opens through which small writes and locks have come.
    users: Vec<OpenId>,
    uses: u32,
    /// Writes on their way that were not kept.
    passing: u32,
    /// Counts what may have changed the end of the file.
    turn: u64,
    end: Option<u64>,
    verifier: Option<Verifier>,
    growing: Option<Growing>,
    runs: VecDeque<Run>,
    /// Bytes that are here.
    bytes: usize,
    next: u64,
    /// What could not be written, by open.
    failed: Vec<(OpenId, FsError)>,
    pub(super) order: Arc<AsyncMutex<()>>,
}

impl DirectWrite {
    pub(super) fn of(write: &Write) -> DirectWrite {
        let is_small = is_small(write);
        let (bytes, appends) = (write.data.len(), write.offset == WriteOffset::End);
        DirectWrite { open: write.open, bytes, is_small, appends, alone: false, turn: 0, reply: None }
    }
}

fn is_small(write: &Write) -> bool {
    write.durability == Durability::Unstable && !write.data.is_empty() && write.data.len() <= SMALL
}

impl Growing {
    fn end(&self) -> u64 {
        self.run.offset + self.data.len() as u64
    }

    /// Adds a write, if it belongs here. Says how many bytes there are more.
    fn add(&mut self, ctx: &Ctx, open: OpenId, offset: u64, data: &[u8]) -> Option<usize> {
        if self.run.open != open || self.run.ctx.cred != ctx.cred {
            return None;
        }
        let end = offset + data.len() as u64;
        if offset == self.end() && self.data.len() + data.len() <= IO_BYTES_MAX {
            self.data.extend_from_slice(data);
            return Some(data.len());
        }
        let is_within = offset >= self.run.offset && end <= self.end();
        if is_within {
            let from = (offset - self.run.offset) as usize;
            self.data[from..from + data.len()].copy_from_slice(data);
        }
        is_within.then_some(0)
    }
}

impl FileBuffer {
    /// Whether nothing has to be known of it.
    pub(super) fn is_idle(&self) -> bool {
        self.users.is_empty()
            && self.pauses == 0
            && self.passing == 0
            && self.failed.is_empty()
            && !self.waits()
            && self.locks.is_idle()
            && matches!(self.given, Given::No | Given::NotBefore(_))
    }

    /// Whether something is here.
    pub(super) fn waits(&self) -> bool {
        self.growing.is_some() || !self.runs.is_empty()
    }

    /// How much is here.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many runs nothing is added to any more.
    pub(super) fn closed_runs(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn keep(&mut self, ctx: &Ctx, write: &Write) -> Kept {
        let (Given::Yes(_), Some(open), Some(verifier)) = (&self.given, write.open, self.verifier) else {
            return Kept::No;
        };
        if self.stopped || self.pauses > 0 || !is_small(write) {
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
        let joined = self.growing.as_mut().and_then(|growing| growing.add(ctx, open, offset, &write.data));
        if joined.is_none() {
            if self.runs.len() + 1 >= RUNS_MAX || self.bytes + write.data.len() > BYTES_MAX {
                return Kept::Later;
            }
            self.close();
            self.next += 1;
            let run = Run { number: self.next, ctx: ctx.clone(), open, offset, data: Bytes::new() };
            self.growing =
                Some(Growing { run, data: BytesMut::from(&write.data[..]), since: Instant::now() });
            self.add_user(open);
        }
        self.bytes += joined.unwrap_or(write.data.len());
        self.end = self.end.map(|known| known.max(end));
        if self.passing > 0 {
            // An append among them may not have seen this one.
            self.forget_end();
        }
        Kept::Yes(WriteReply { offset, durability: Durability::Unstable, verifier })
    }

    fn add_user(&mut self, open: OpenId) {
        if !self.users.contains(&open) {
            self.users.push(open);
        }
    }

    /// Adds nothing more to the last run; says which it is.
    pub(super) fn close(&mut self) -> u64 {
        if let Some(Growing { run, data, .. }) = self.growing.take() {
            self.runs.push_back(Run { data: data.freeze(), ..run });
        }
        self.next
    }

    pub(super) fn first(&self) -> Option<&Run> {
        self.runs.front()
    }

    /// Whether something has to be sent now.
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
            self.stop();
        }
    }

    fn fail(&mut self, open: OpenId, error: FsError) {
        // Who has closed the file cannot be told.
        if self.users.contains(&open) && !self.failed.iter().any(|(failed, _)| *failed == open) {
            self.failed.push((open, error));
        }
    }

    /// What has become of writes through `open`.
    pub(super) fn failure(&self, open: OpenId) -> Option<FsError> {
        self.failed.iter().find(|(failed, _)| *failed == open).map(|(_, error)| *error)
    }

    /// The same, for the last time.
    pub(super) fn take_failure(&mut self, open: OpenId) -> Option<FsError> {
        let at = self.failed.iter().position(|(failed, _)| *failed == open)?;
        Some(self.failed.swap_remove(at).1)
    }

    pub(super) fn any_failure(&self) -> Option<FsError> {
        self.failed.first().map(|(_, error)| *error)
    }

    /// A write goes to the daemon at once.
    pub(super) fn passes(&mut self, passed: &mut DirectWrite) {
        self.passing += 1;
        self.forget_end();
        passed.turn = self.turn;
        passed.alone = self.passing == 1 && self.delegation().is_some() && !self.stopped && !self.waits();
        if let (Some(open), true) = (passed.open, passed.is_small) {
            self.add_user(open);
        }
    }

    /// It has come to its end. Says whether the daemon is to be asked to let others wait.
    pub(super) fn passed(&mut self, passed: &DirectWrite) -> bool {
        self.passing -= 1;
        let Some(reply) = &passed.reply else { return false };
        self.verifier = Some(reply.verifier);
        if passed.appends && passed.alone && passed.turn == self.turn {
            self.end = Some(reply.offset + passed.bytes as u64);
        }
        self.uses += u32::from(passed.is_small);
        passed.is_small && self.asks()
    }

    /// Whether the daemon is to be asked for the file now.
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

    /// The daemon has decided on a lock. Says whether it is to be asked to leave that to us, or whether it still does.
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

    /// Whether something was decided here on locks that the daemon may not know.
    pub(super) fn has_to_tell(&self) -> bool {
        self.delegation().is_some() && self.locks.are_untold()
    }

    /// Whether locks of the file are decided on here.
    pub(super) fn decides_on_locks(&self, now: Instant) -> bool {
        self.delegation().is_some() && !self.stopped && self.locks.are_here() && self.is_sure(now)
    }

    /// The end of the file may be another one from now on.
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

    /// The daemon has answered what it was asked at this moment; `false`: too late.
    pub(super) fn given(&mut self, id: Option<DelegationId>, asked: Instant) -> bool {
        self.renews = false;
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

    /// The daemon has said whether the file is still delegated, and nobody wants it, as it was asked at this moment.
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

    /// A new life of the daemon has answered.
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

    /// The delegation, if it is to go back and can.
    pub(super) fn finished(&mut self) -> Option<DelegationId> {
        let is_done = self.stopped && !self.waits() && !self.locks.differ();
        let id = self.delegation().filter(|_| is_done)?;
        (self.given, self.stopped) = (Given::NotBefore(Instant::now() + CALM), false);
        self.forget_end();
        Some(id)
    }

    /// An open has ended. With the last that has written or locked, the delegation is to go back.
    pub(super) fn closed(&mut self, open: OpenId) {
        self.take_failure(open);
        self.users.retain(|user| *user != open);
        if self.users.is_empty() {
            self.stop();
        }
    }
}
