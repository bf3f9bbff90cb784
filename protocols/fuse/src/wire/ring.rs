//! FUSE over io_uring (Linux 6.14). The kernel has a queue for each possible CPU, and puts a request on the queue of
//! its caller's CPU. Each queue gets a ring and a thread on that CPU. One system call submits replies and waits for
//! requests. Forgets, interrupts and notifications still use /dev/fuse.
//!
//! A request holds an entry of its queue until its reply. Any thread writes the reply into the entry, but only the
//! queue's thread submits it, because the kernel delivers the entry's next request in the submitting thread.
//!
//! A lock request is *parked*: the queue gets a further entry in its place. The kernel fills a new entry only with a
//! later request, and takes requests from its backlog only when a reply is committed. If parked requests may hold all
//! the entries that had a backlog, the thread therefore provokes a request, whose commit fetches the next one.

#![allow(unsafe_code, reason = "submitted commands refer to buffers")]

use super::device::Device;
use super::reply::{Reply, Sink};
use super::request::{Args, Handler, opcode};
use super::ring_entry::{self, PAYLOAD_BYTES, RingEntry};
use io_uring::{IoUring, cqueue, squeue};
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::{fs, io};

/// The entries of a queue for requests that are not parked. Further requests wait in the kernel.
const DEPTH: usize = 64;
/// The parked requests of a queue. Each takes 1 MiB of address space until the mount ends.
const PARKED_MAX: usize = 1024;
const SUBMISSIONS: u32 = 128;
/// The `user_data` of the read of the eventfd. That of an entry is its index.
const WAKE: u64 = u64::MAX;

/// The number of queues that the kernel expects.
pub(crate) fn queue_count() -> io::Result<u16> {
    cpu_count("possible")
}

fn cpu_count(state: &str) -> io::Result<u16> {
    let path = format!("/sys/devices/system/cpu/{state}");
    let count = fs::read_to_string(&path).ok().and_then(|list| count_cpus(&list));
    count.ok_or_else(|| io::Error::other(format!("cannot read the CPU list in {path}")))
}

/// Fails if the process has limits under which /dev/fuse serves it better.
pub(crate) fn check_limits() -> io::Result<()> {
    // The threads would escape an affinity mask. Outside a cpuset, a queue can park only few requests.
    if sched_getaffinity(None)?.count() < u32::from(cpu_count("online")?) {
        return Err(io::Error::other("the mount may not run on every CPU"));
    }
    // These limits also count the pages of the buffers that are never used.
    if [Resource::As, Resource::Data].into_iter().any(|resource| getrlimit(resource).current.is_some())
        || fs::read_to_string("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode.trim() == "2")
    {
        return Err(io::Error::other("the mount's virtual memory is limited"));
    }
    Ok(())
}

/// Fails if seccomp forbids submissions, or a security module forbids commands to the device.
fn check_commands(device: &Device) -> io::Result<()> {
    let mut ring = IoUring::new(1)?;
    // FUSE itself rejects a command of this size at once, with EINVAL.
    let command = io_uring::opcode::UringCmd16::new(io_uring::types::Fd(device.raw_fd()), 0).build();
    // SAFETY: the command refers to no buffer.
    unsafe { ring.submission().push(&command) }.map_err(io::Error::other)?;
    ring.submit()?;
    let error = ring.completion().next().map(|entry| io::Error::from_raw_os_error(-entry.result()));
    error.filter(|error| error.kind() == io::ErrorKind::PermissionDenied).map_or(Ok(()), Err)
}

/// Counts a list such as `0-3,8`.
fn count_cpus(list: &str) -> Option<u16> {
    list.trim().split(',').try_fold(0_u16, |count, range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        count.checked_add(last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?)?)?.checked_add(1)
    })
}

/// The part of a queue that other threads use.
pub(crate) struct Mailbox {
    state: Mutex<MailboxState>,
    wake: OwnedFd,
    parked: AtomicUsize,
    /// The queue's number, which is its CPU.
    number: u16,
}

#[derive(Default)]
struct MailboxState {
    /// The entries that hold a reply, with their commit IDs.
    replies: Vec<(usize, u64)>,
    /// The queue's thread may be waiting, and nobody has woken it yet.
    is_asleep: bool,
    is_stopped: bool,
}

impl Mailbox {
    pub(crate) fn new(number: u16) -> io::Result<Arc<Mailbox>> {
        let wake = eventfd(0, EventfdFlags::CLOEXEC)?;
        Ok(Arc::new(Mailbox { state: Mutex::default(), wake, parked: AtomicUsize::new(0), number }))
    }

    fn post(&self, change: impl FnOnce(&mut MailboxState)) {
        let mut state = self.state.lock();
        change(&mut state);
        let is_asleep = std::mem::take(&mut state.is_asleep);
        drop(state);
        if is_asleep && let Err(error) = rustix::io::write(&self.wake, &1_u64.to_ne_bytes()) {
            tracing::error!(%error, queue = self.number, "cannot wake an io_uring queue: its replies are delayed");
        }
    }

    /// Ends the queue's thread. Call it only when the connection has ended or is about to be closed.
    pub(crate) fn stop(&self) {
        self.post(|state| state.is_stopped = true);
    }
}

/// An entry, while its request awaits the reply.
pub(crate) struct Slot {
    mailbox: Arc<Mailbox>,
    entry: Arc<RingEntry>,
    index: usize,
    commit_id: u64,
    is_parked: bool,
}

impl Slot {
    /// Runs on the queue's thread.
    pub(crate) fn park(&mut self) -> bool {
        let parked = self.mailbox.parked.load(Ordering::Relaxed) + 1;
        // A request can be provoked only from the queue's CPU, which a cpuset may forbid.
        self.is_parked =
            parked < DEPTH || (parked <= PARKED_MAX && sched_getcpu() == usize::from(self.mailbox.number));
        self.mailbox.parked.fetch_add(usize::from(self.is_parked), Ordering::Relaxed);
        self.is_parked
    }

    pub(crate) fn reply(self, unique: u64, error: i32, body: &[u8]) {
        let (error, body) =
            if body.len() <= PAYLOAD_BYTES { (error, body) } else { (-Errno::IO.raw_os_error(), &[][..]) };
        // SAFETY: each completion makes one slot, and the entry is submitted again only after the post below.
        unsafe { self.entry.put_reply(unique, error, body) };
        self.mailbox.parked.fetch_sub(usize::from(self.is_parked), Ordering::Relaxed);
        self.mailbox.post(|state| state.replies.push((self.index, self.commit_id)));
    }
}

/// A queue. It stays on the thread that creates it.
pub(crate) struct Queue {
    /// Dropped before the buffers. Its task work is deferred, so the kernel uses them only during a submission.
    ring: IoUring<squeue::Entry128, cqueue::Entry>,
    entries: Vec<Arc<RingEntry>>,
    /// Receives the eventfd's counter.
    wakes: Box<AtomicU64>,
    mailbox: Arc<Mailbox>,
    device: Arc<Device>,
    /// Completions that are not handled yet: `user_data` and result.
    completed: Vec<(u64, i32)>,
    /// A copy of the current request's names.
    arguments: Vec<u8>,
}

impl Queue {
    /// Moves the thread to the queue's CPU, and creates the ring. This does not affect the connection.
    pub(crate) fn new(device: Arc<Device>, mailbox: Arc<Mailbox>) -> io::Result<Queue> {
        if mailbox.number == 0 {
            check_commands(&device)?;
        }
        let (cpu, mut cpus) = (usize::from(mailbox.number), CpuSet::new());
        if cpu < CpuSet::MAX_CPU {
            cpus.set(cpu);
        }
        if let Err(error) = sched_setaffinity(None, &cpus) {
            tracing::debug!(%error, cpu, "an io_uring queue is served from other CPUs");
        }
        let mut builder = IoUring::builder();
        builder.setup_single_issuer().setup_defer_taskrun().setup_submit_all();
        let ring = builder.build(SUBMISSIONS)?;
        let (entries, wakes, completed, arguments) = Default::default();
        Ok(Queue { ring, entries, wakes, mailbox, device, completed, arguments })
    }

    /// Registers the entries, once the connection is initialized.
    pub(crate) fn register(&mut self) -> io::Result<()> {
        self.grow(DEPTH)?;
        self.read_wakes()?;
        self.enter(0)?;
        // A refused registration completes at once.
        match self.completed.iter().find(|(_, result)| *result < 0) {
            Some((_, result)) => Err(io::Error::from_raw_os_error(-result)),
            None => Ok(()),
        }
    }

    /// Serves requests until the connection ends or the mailbox is stopped.
    pub(crate) fn serve(mut self, handler: &dyn Handler) -> io::Result<()> {
        let (mut completed, mut replies) = (Vec::new(), Vec::new());
        loop {
            std::mem::swap(&mut completed, &mut self.completed);
            for (user_data, result) in completed.drain(..) {
                match (user_data, (result < 0).then(|| Errno::from_raw_os_error(-result))) {
                    (WAKE, None | Some(Errno::INTR)) => self.read_wakes()?,
                    (index, None) => self.dispatch(index as usize, handler)?,
                    (_, Some(Errno::NOTCONN | Errno::CONNABORTED)) => return Ok(()),
                    // An unmount may take a request away during its commit.
                    (_, Some(_)) if self.device.has_ended() => return Ok(()),
                    (_, Some(error)) => return Err(error.into()),
                }
            }
            let mut state = self.mailbox.state.lock();
            if state.is_stopped {
                return Ok(());
            }
            std::mem::swap(&mut replies, &mut state.replies);
            state.is_asleep = true;
            drop(state);
            for (index, commit_id) in replies.drain(..) {
                let commit = ring_entry::commit(self.device.raw_fd(), self.mailbox.number, commit_id);
                self.push(&commit.user_data(index as u64))?;
            }
            self.enter(usize::from(self.completed.is_empty()))?;
            self.mailbox.state.lock().is_asleep = false;
        }
    }

    fn dispatch(&mut self, index: usize, handler: &dyn Handler) -> io::Result<()> {
        /// Far above the kernel's own numbers, and even like them.
        static PROVOKED: AtomicU64 = AtomicU64::new(1 << 62);
        let entry = self.entries[index].clone();
        // SAFETY: the entry's command has completed, and the payload is copied before a reply can exist.
        let received = unsafe { entry.received() };
        let request =
            received.request.ok_or_else(|| io::Error::other("the kernel sent a truncated request"))?;
        let (fixed, commit_id) = (received.fixed, received.commit_id);
        self.arguments.clear();
        let data = (request.opcode == opcode::WRITE).then(|| env::aligned::copy_of(&[received.payload]));
        if data.is_none() {
            self.arguments.extend_from_slice(received.payload);
        }
        let slot = Slot { mailbox: self.mailbox.clone(), entry, index, commit_id, is_parked: false };
        let args = Args::split(&fixed, &self.arguments, data);
        handler.handle(&request, args, Reply::new(request.unique, Sink::Ring(slot)));
        if matches!(request.opcode, opcode::SETLK | opcode::SETLKW) {
            let parked = self.mailbox.parked.load(Ordering::Relaxed);
            self.grow(DEPTH + parked)?;
            if parked >= DEPTH {
                // The new entry must be there first, or the provoked request joins the backlog.
                self.enter(0)?;
                if let Err(error) =
                    self.device.provoke_request(PROVOKED.fetch_add(2, Ordering::Relaxed), request.node)
                {
                    tracing::warn!(%error, "requests behind blocked locks wait for the next one of their CPU");
                }
            }
        }
        Ok(())
    }

    fn grow(&mut self, entries: usize) -> io::Result<()> {
        for index in self.entries.len()..entries {
            let entry = Arc::new(RingEntry::new());
            let register = entry.register(self.device.raw_fd(), self.mailbox.number);
            self.entries.push(entry);
            self.push(&register.user_data(index as u64))?;
        }
        Ok(())
    }

    fn read_wakes(&mut self) -> io::Result<()> {
        let wake = io_uring::types::Fd(self.mailbox.wake.as_raw_fd());
        let read = io_uring::opcode::Read::new(wake, self.wakes.as_ptr().cast(), 8);
        self.push(&read.build().user_data(WAKE).into())
    }

    fn push(&mut self, command: &squeue::Entry128) -> io::Result<()> {
        // SAFETY: commands refer only to buffers and descriptors that the queue holds longer than its ring.
        while unsafe { self.ring.submission().push(command) }.is_err() {
            self.enter(0)?;
        }
        Ok(())
    }

    /// Submits, waits for `wanted` completions, and collects all that there are.
    fn enter(&mut self, wanted: usize) -> io::Result<()> {
        if let Err(error) = self.ring.submit_and_wait(wanted)
            && !matches!(Errno::from_io_error(&error), Some(Errno::INTR | Errno::AGAIN | Errno::BUSY))
        {
            return Err(error);
        }
        self.completed.extend(self.ring.completion().map(|entry| (entry.user_data(), entry.result())));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_are_counted() {
        assert_eq!(["0\n", "0-1\n", "0-3,8,10-11"].map(count_cpus), [Some(1), Some(2), Some(7)]);
        assert_eq!(["", "3-1", "0-65535"].map(count_cpus), [None; 3]);
    }
}
