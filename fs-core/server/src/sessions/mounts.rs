//! Mounts that a former life of the daemon has left. They bring back what it had acknowledged and is not durable, and nobody else sees the
//! files before that.
//!
//! Others may also have gone on without a mount that lives, as it did not answer. The next life takes nothing of it, until it has said that
//! it has nothing left of before.
//!
//! The file has a line `plexus-mounts 1`, and one for each mount: its client in 32 hexadecimal digits, and, where its process is on this machine, the
//! process and when it began, as the kernel counts.

use crate::recall::lease_marker::off_runtime;
use env::{ProcessState, awake, durable};
use parking_lot::Mutex;
use rpc::callback::FenceEpoch;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::{Instant, timeout_at};
use types::FsError;
use vfs::{ClientId, Ctx};

const FIRST_LINE: &str = "plexus-mounts 1";
/// How long mounts that may still live are waited for, from when this life has begun to serve.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often it is looked whether they live.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A process of this machine: its number, and when it began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Process {
    number: u32,
    began: u64,
}

impl Process {
    /// The process of this number that there is now.
    pub(crate) fn of(number: u32) -> Option<Process> {
        // One that was killed may be there until who began it has asked for it.
        let state = ProcessState::of(number).filter(|state| !state.headless)?;
        Some(Process { number, began: state.started })
    }

    /// Also where that cannot be known.
    pub(crate) fn lives(self) -> bool {
        ProcessState::read(self.number)
            .map_or(true, |state| state.is_some_and(|state| !state.headless && state.started == self.began))
    }

    /// Waits until then, as this process counts its own time, or until `process` has ended, where that is known.
    pub(crate) async fn ends_before(until: Instant, process: Option<Process>) {
        loop {
            let left = until.saturating_duration_since(awake::now());
            if left.is_zero() || process.is_some_and(|process| !process.lives()) {
                return;
            }
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
        }
    }
}

type Mounts = BTreeMap<ClientId, Option<Process>>;

/// Others go on without a mount.
struct Passed {
    /// When they did last.
    last: FenceEpoch,
    /// The next life will know.
    is_written: bool,
}

/// Who is waited for, and the file that tells the next life.
pub struct MountRegistry {
    path: PathBuf,
    /// Those that are there or may come back; held while it is written down.
    known: Arc<AsyncMutex<Mounts>>,
    missing: Mutex<Mounts>,
    passed: Mutex<BTreeMap<ClientId, Passed>>,
    passings: AtomicU64,
    all_back: AtomicBool,
    back: Notify,
    until: Instant,
}

impl MountRegistry {
    /// Looks at `path`, to be called when this life is about to serve.
    ///
    /// # Errors
    /// That it cannot be read, or is of an unknown version.
    pub fn open(path: PathBuf) -> io::Result<MountRegistry> {
        let known = match std::fs::read_to_string(&path) {
            Ok(text) => parse(&text).ok_or_else(|| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("{}: not a list of mounts of a known version", path.display()),
                )
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => Mounts::new(),
            Err(error) => return Err(error),
        };
        let (missing, all_back) = (Mutex::new(known.clone()), AtomicBool::new(known.is_empty()));
        let known = Arc::new(AsyncMutex::new(known));
        Ok(MountRegistry {
            path,
            known,
            missing,
            passed: Mutex::default(),
            passings: AtomicU64::new(0),
            all_back,
            back: Notify::new(),
            until: awake::now() + RECONNECT_TIMEOUT,
        })
    }

    /// A mount is there: the next life will wait for it. `is_new`: it has nothing yet that it could bring back.
    pub(crate) async fn enter(
        &self,
        client: ClientId,
        process: Option<Process>,
        is_new: bool,
    ) -> io::Result<()> {
        self.edit(|known| {
            let mut passed = self.passed.lock();
            if !is_new && !known.contains_key(&client) {
                // The list has it no more, or never had.
                passed.entry(client).or_insert(Passed { last: self.next_passing(), is_written: true });
            }
            !passed.contains_key(&client) && known.insert(client, process) != Some(process)
        })
        .await
    }

    /// It will not come back.
    pub(crate) async fn leave(&self, client: ClientId) -> io::Result<()> {
        let written = self
            .edit(|known| {
                self.passed.lock().remove(&client);
                known.remove(&client).is_some()
            })
            .await;
        self.came_back(client);
        written
    }

    /// Others are about to go on without what a mount has that may live: returns when the next life will take nothing of it.
    pub(crate) async fn pass(&self, client: ClientId) -> io::Result<()> {
        self.pass_if(client, || true).await
    }

    async fn pass_if(&self, client: ClientId, is_to_be: impl Fn() -> bool) -> io::Result<()> {
        let written = self
            .edit(|known| {
                if !is_to_be() {
                    return false;
                }
                let mut passed = self.passed.lock();
                passed.entry(client).or_insert(Passed { last: 0, is_written: false }).last =
                    self.next_passing();
                known.remove(&client).is_some()
            })
            .await;
        if let Some(passed) = self.passed.lock().get_mut(&client) {
            passed.is_written = true;
        }
        written
    }

    /// Whether others may go on without what `client` has, which they do then.
    pub(crate) fn may_pass(&self, client: ClientId) -> bool {
        let mut passed = self.passed.lock();
        let Some(passed) = passed.get_mut(&client).filter(|passed| passed.is_written) else { return false };
        passed.last = self.next_passing();
        true
    }

    /// When others have last gone on without a mount that may still have something of before.
    pub(crate) fn passed(&self, client: ClientId) -> Option<FenceEpoch> {
        self.passed.lock().get(&client).map(|passed| passed.last)
    }

    /// The mount has nothing left of before `passing`.
    pub(crate) async fn caught_up(
        &self,
        client: ClientId,
        process: Option<Process>,
        passing: FenceEpoch,
    ) -> io::Result<()> {
        self.edit(|known| {
            let mut passed = self.passed.lock();
            let is_last = passed.get(&client).is_some_and(|passed| passed.last == passing);
            is_last && passed.remove(&client).is_some() && known.insert(client, process) != Some(process)
        })
        .await
    }

    fn next_passing(&self) -> FenceEpoch {
        self.passings.fetch_add(1, Ordering::Relaxed)
    }

    async fn edit(&self, edit: impl FnOnce(&mut Mounts) -> bool) -> io::Result<()> {
        let mut known = self.known.clone().lock_owned().await;
        if !edit(&mut known) {
            return Ok(());
        }
        let path = self.path.clone();
        // The lock goes with the work: who asks for it may go away.
        off_runtime(move || durable::replace(&path, content(&known).as_bytes())).await
    }

    /// The mounts of the former life that are on this machine.
    pub(crate) fn former(&self) -> Vec<(ClientId, Process)> {
        let missing = self.missing.lock();
        missing.iter().filter_map(|(client, process)| Some((*client, (*process)?))).collect()
    }

    /// Whether `client` may still bring back what it had.
    pub(crate) fn may_return(&self, client: ClientId) -> bool {
        self.missing.lock().contains_key(&client)
    }

    /// The mount has brought back what it had, or never will.
    pub(crate) fn came_back(&self, client: ClientId) {
        let mut missing = self.missing.lock();
        missing.remove(&client);
        self.note(&missing);
    }

    fn note(&self, missing: &Mounts) {
        if missing.is_empty() {
            self.all_back.store(true, Ordering::Release);
            self.back.notify_waiters();
        }
    }

    /// Waits until all are back that live, but not for ever. Those who are coming back do not wait for one another.
    ///
    /// # Errors
    /// [`FsError::Delay`] for those who ask again by themselves.
    pub(crate) async fn wait(&self, ctx: &Ctx, moment: Duration) -> Result<(), FsError> {
        if self.all_back.load(Ordering::Acquire) || ctx.restores {
            return Ok(());
        }
        let begun = Instant::now();
        loop {
            let back = self.back.notified();
            Box::pin(self.look()).await;
            if self.all_back.load(Ordering::Acquire) {
                return Ok(());
            }
            if ctx.impatient && begun.elapsed() >= moment {
                return Err(FsError::Delay);
            }
            let _ = Box::pin(timeout_at(Instant::now() + POLL_INTERVAL, back)).await;
        }
    }

    /// Those that do not come back any more are not waited for by the next life either: what they had would be older than what
    /// others do from now on.
    async fn look(&self) {
        let too_late = awake::now() >= self.until;
        let gone: Vec<(ClientId, bool)> = {
            let missing = self.missing.lock();
            let known = missing.iter().map(|(client, process)| (*client, process.is_none_or(Process::lives)));
            known.filter(|(_, lives)| too_late || !lives).collect()
        };
        for (client, lives) in gone {
            // One that lives may be bringing back what it had at this moment. It is told when it has come to the end of that.
            let written = match lives {
                true => self.pass_if(client, || self.may_return(client)).await,
                false => self.leave(client).await,
            };
            self.came_back(client);
            if let Err(error) = written {
                tracing::warn!(%error, "the next life may wait for a mount that is gone");
            }
            tracing::warn!(client = format!("{:032x}", client.0), "a mount has not come back: others go on");
        }
    }
}

fn content(mounts: &Mounts) -> String {
    let mut text = format!("{FIRST_LINE}\n");
    for (client, process) in mounts {
        // Writing to a string does not fail.
        let _ = match process {
            Some(Process { number, began }) => writeln!(text, "{:032x} {number} {began}", client.0),
            None => writeln!(text, "{:032x}", client.0),
        };
    }
    text
}

fn parse(text: &str) -> Option<Mounts> {
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return None;
    }
    let mount = |line: &str| {
        let mut words = line.split(' ');
        let client = ClientId(u128::from_str_radix(words.next()?, 16).ok()?);
        let process = match (words.next(), words.next()) {
            (None, _) => None,
            (Some(number), began) => {
                Some(Process { number: number.parse().ok()?, began: began?.parse().ok()? })
            }
        };
        Some((client, process))
    };
    lines.map(mount).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use types::Cred;

    const BRIEF_WAIT: Duration = Duration::from_millis(30);

    fn impatient() -> Ctx {
        Ctx { impatient: true, ..Ctx::new(Cred::root()) }
    }

    #[tokio::test]
    async fn everybody_waits_for_mounts_that_live() {
        let folder = tempfile::tempdir().unwrap();
        let open = || MountRegistry::open(folder.path().join("mounts")).unwrap();
        let life = open();
        life.wait(&impatient(), BRIEF_WAIT).await.unwrap();
        let own = Process::of(std::process::id()).unwrap();
        let gone = Process { began: own.began + 1, ..own };
        let [here, far, dead, left] = [1, 2, u128::MAX, 4].map(ClientId);
        for (client, process) in [(here, Some(own)), (far, None), (dead, Some(gone)), (left, Some(own))] {
            life.enter(client, process, true).await.unwrap();
        }
        life.leave(left).await.unwrap();

        let next = open();
        assert_eq!(next.wait(&impatient(), BRIEF_WAIT).await, Err(FsError::Delay));
        next.wait(&Ctx { restores: true, ..impatient() }, BRIEF_WAIT).await.unwrap();
        assert_eq!([here, far, dead, left].map(|client| next.may_return(client)), [true, true, false, false]);
        next.came_back(here);
        assert_eq!(next.wait(&impatient(), BRIEF_WAIT).await, Err(FsError::Delay));
        next.came_back(far);
        next.wait(&impatient(), BRIEF_WAIT).await.unwrap();
        assert!(!next.may_return(here));
    }

    #[tokio::test]
    async fn who_was_passed_brings_nothing_back_until_it_has_nothing_of_before() {
        let folder = tempfile::tempdir().unwrap();
        let open = || MountRegistry::open(folder.path().join("mounts")).unwrap();
        let (life, one) = (open(), ClientId(1));
        life.enter(one, None, true).await.unwrap();
        assert!(!life.may_pass(one) && open().may_return(one));
        life.pass(one).await.unwrap();
        assert!(!open().may_return(one));
        life.enter(one, None, false).await.unwrap();
        assert!(!open().may_return(one), "it may still have something");
        let first = life.passed(one).unwrap();
        assert!(life.may_pass(one));
        life.caught_up(one, None, first).await.unwrap();
        assert!(!open().may_return(one), "others have gone on again since");
        life.caught_up(one, None, life.passed(one).unwrap()).await.unwrap();
        assert!(!life.may_pass(one) && open().may_return(one));

        // A life that does not know it any more.
        life.leave(one).await.unwrap();
        let next = open();
        next.enter(one, None, false).await.unwrap();
        assert!(next.may_pass(one) && !open().may_return(one));
        next.caught_up(one, None, next.passed(one).unwrap()).await.unwrap();
        assert!(open().may_return(one));
    }

    #[test]
    fn the_list_is_frozen_and_what_is_none_is_refused() {
        let text =
            "plexus-mounts 1\n00000000000000000000000000000007 12 345\nffffffffffffffffffffffffffffffff\n";
        let process = Process { number: 12, began: 345 };
        let mounts = Mounts::from([(ClientId(7), Some(process)), (ClientId(u128::MAX), None)]);
        assert_eq!((content(&mounts).as_str(), parse(text)), (text, Some(mounts)));
        for wrong in ["", "plexus-mounts 2\n", "plexus-mounts 1\nx\n", "plexus-mounts 1\n7 12\n"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
