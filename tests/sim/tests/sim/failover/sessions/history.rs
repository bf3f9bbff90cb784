//! What the clients were told, and the checks of later replies against it.
//!
//! A session is *registered* while the stored list of sessions has it. For that long, the cluster promises
//! its unstable writes and its locks, and gives it no error. It may drop only a session that it cannot reach.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;
use types::{FileId, FsError};

/// How long after an outage a session may still be dropped for it: the longest timeout, with a margin.
const DROP_DELAY_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Violation {
    /// A read or lookup has missed what was acknowledged before it began.
    Stale,
    /// A read has returned what no client wrote there.
    Corrupt,
    /// Two clients hold one exclusive lock.
    Lock,
    /// A request has failed without cause, or has run twice.
    Error,
    /// A session that the owner could reach was dropped.
    Dropped,
    /// A command of a tenure was accepted after its end.
    Unfenced,
    Stuck,
    Fsck,
}

/// A file's index and a block in it.
pub(crate) type Block = (usize, u64);

/// A session, and since when it has been registered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Registration {
    session: u128,
    since: u64,
}

#[derive(Debug)]
struct Write {
    /// When it began, which is also the value that it writes.
    value: u64,
    acknowledged: Option<u64>,
    is_durable: bool,
    registration: Option<Registration>,
}

#[derive(Default)]
struct Session {
    machine: u64,
    registered_since: Option<u64>,
    was_dropped: bool,
    has_crashed: bool,
}

#[derive(Default)]
pub(crate) struct History {
    /// The simulation's time, for reports.
    pub(crate) now: Duration,
    /// Orders the beginnings and ends of requests.
    events: u64,
    sessions: BTreeMap<u128, Session>,
    /// When a machine and a node were last out of each other's reach.
    pub(crate) outages: BTreeMap<(u64, u64), Duration>,
    pub(crate) files: BTreeMap<usize, FileId>,
    writes: BTreeMap<Block, Vec<Write>>,
    /// Entries of the top directory, which are never removed.
    pub(crate) names: Vec<(String, FileId)>,
    lock_holder: Option<Registration>,
    /// The number of acknowledged writes.
    pub(crate) written: u64,
    pub(crate) reads: u64,
    pub(crate) drops: u64,
    pub(crate) violations: Vec<(Violation, String)>,
}

impl History {
    pub(crate) fn note(&mut self, event: impl Display) {
        crate::replay::note(format_args!("#{}: {event}", self.events));
    }

    pub(crate) fn report(&mut self, violation: Violation, details: String) {
        self.note(format_args!("VIOLATION {violation:?}: {details}"));
        self.violations.push((violation, details));
    }

    pub(crate) fn next_event(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    /// A new session's ID.
    pub(crate) fn begin_session(&mut self, machine: u64) -> u128 {
        let id = u128::from(machine) << 8 | self.sessions.len() as u128;
        self.sessions.insert(id, Session { machine, ..Session::default() });
        id
    }

    pub(crate) fn crash(&mut self, machine: u64) {
        let sessions = self.sessions.values_mut().filter(|session| session.machine == machine);
        sessions.for_each(|session| session.has_crashed = true);
    }

    /// Whether `id` is a head session whose node would answer the heartbeats of `node` now.
    pub(crate) fn answers_heartbeats(&self, id: u128, node: u64) -> bool {
        self.sessions.get(&id).is_some_and(|session| {
            let is_cut_off = self.outages.get(&(session.machine, node)) == Some(&self.now);
            session.machine != super::MOUNT && !session.has_crashed && !is_cut_off
        })
    }

    /// The owner on `node` has stored this list of sessions.
    pub(crate) fn stored(&mut self, node: u64, list: &str) {
        let (event, mut dropped) = (self.next_event(), Vec::new());
        for (id, session) in &mut self.sessions {
            if list.contains(&format!("{id:032x}")) {
                session.registered_since.get_or_insert(event);
            } else if session.registered_since.take().is_some() && !session.has_crashed {
                session.was_dropped = true;
                dropped.push((*id, self.outages.get(&(session.machine, node)).copied()));
            }
        }
        for (id, outage) in dropped {
            self.drops += 1;
            self.note(format_args!("node {node} drops session {id:x}"));
            if outage.is_none_or(|at| self.now > at + DROP_DELAY_MAX) {
                self.report(Violation::Dropped, format!("session {id:x}; last outage at {outage:?}"));
            }
        }
    }

    pub(crate) fn registration(&self, id: u128) -> Option<Registration> {
        let session = &self.sessions[&id];
        session
            .registered_since
            .filter(|_| !session.has_crashed)
            .map(|since| Registration { session: id, since })
    }

    fn lasts(&self, registration: Option<Registration>) -> bool {
        registration.is_some_and(|earlier| self.registration(earlier.session) == Some(earlier))
    }

    pub(crate) fn failed(&mut self, id: u128, request: &str, error: FsError) {
        let details = format!("session {id:x}: {request}: {error:?}");
        let is_loss = matches!(error, FsError::Io | FsError::Uncertain | FsError::BadOpen);
        if is_loss && self.sessions[&id].was_dropped {
            self.note(details);
        } else {
            self.report(Violation::Error, details);
        }
    }

    /// Returns the value to write.
    pub(crate) fn begin_write(&mut self, session: u128, block: Block) -> u64 {
        let (value, registration) = (self.next_event(), self.registration(session));
        let write = Write { value, acknowledged: None, is_durable: false, registration };
        self.writes.entry(block).or_default().push(write);
        value
    }

    fn write(&mut self, block: Block, value: u64) -> &mut Write {
        self.writes.get_mut(&block).unwrap().iter_mut().rfind(|write| write.value == value).unwrap()
    }

    pub(crate) fn acknowledged(&mut self, block: Block, value: u64) {
        self.written += 1;
        self.write(block, value).acknowledged = Some(self.next_event());
    }

    pub(crate) fn durable(&mut self, block: Block, value: u64) {
        self.write(block, value).is_durable = true;
    }

    /// Checks a read that began at the event `begun`. `value` is 0 for a hole.
    ///
    /// The value is stale if a write that the cluster still promises began after the value's write was
    /// acknowledged, and was itself acknowledged before the read began.
    pub(crate) fn read(&mut self, session: u128, block: Block, begun: u64, value: u64) {
        self.reads += 1;
        let writes = self.writes.get(&block).map_or(&[][..], Vec::as_slice);
        let seen = writes.iter().rfind(|write| write.value == value);
        let read = format!("session {session:x} reads {block:?} from #{begun}");
        let seen_at = match seen {
            Some(write) => write.acknowledged.unwrap_or(u64::MAX),
            None if value == 0 => 0,
            None => return self.report(Violation::Corrupt, format!("{read}: {value}")),
        };
        let mut later = writes.iter().rev().take_while(|write| write.value > seen_at);
        let missed = later.find(|write| {
            write.acknowledged.is_some_and(|at| at < begun)
                && (write.is_durable || self.lasts(write.registration))
        });
        if let Some(missed) = missed {
            self.report(Violation::Stale, format!("{read}: {seen:?}, not {missed:?}"));
        }
    }

    /// `registration` is that of `session` from before it asked for the lock.
    pub(crate) fn locked(&mut self, session: u128, registration: Option<Registration>) {
        // The reply may be old: a session that was dropped meanwhile may have lost the lock again.
        if !self.lasts(registration) {
            return;
        }
        let holder = std::mem::replace(&mut self.lock_holder, registration);
        if self.lasts(holder) {
            self.report(Violation::Lock, format!("session {session:x} gets the lock of {holder:x?}"));
        }
    }

    pub(crate) fn unlocking(&mut self, session: u128) {
        self.lock_holder.take_if(|holder| holder.session == session);
    }
}
