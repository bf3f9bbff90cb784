//! The sessions and threads of the process, and their end before a `fork`.
//!
//! A child has none of its parent's threads, so any lock that one of them held would stay locked. A `fork`
//! therefore waits for the calls in progress, ends all sessions and stops the runtime. The child inherits no lock
//! and no socket, and each process starts a new session with its next call.

use crate::session::Session;
use futures_util::future::join_all;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockWriteGuard};
use std::{io, mem, ptr, thread};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

/// The session of one client, once it has started.
type Slot = Arc<OnceCell<Session>>;
type ForkGuards = (MutexGuard<'static, ()>, RwLockWriteGuard<'static, ()>);

/// Each call holds it shared, and a `fork` exclusively.
static CALLS: RwLock<()> = RwLock::new(());
/// Locked only under [`CALLS`].
static SLOTS: Mutex<BTreeMap<u64, Slot>> = Mutex::new(BTreeMap::new());

thread_local! {
    static FORKING: Cell<Option<ForkGuards>> = const { Cell::new(None) };
}

// SAFETY: this is the signature of POSIX, and any safe functions may be registered.
unsafe extern "C" {
    safe fn pthread_atfork(
        prepare: extern "C" fn(),
        parent: extern "C" fn(),
        child: extern "C" fn(),
    ) -> c_int;
}

/// Runs a call on the calling thread.
pub(crate) fn block_on<T>(call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    static REGISTRATION: OnceLock<c_int> = OnceLock::new();
    let errno = *REGISTRATION.get_or_init(|| pthread_atfork(before_fork, after_fork, after_fork));
    if errno != 0 {
        return Err(io::Error::from_raw_os_error(errno));
    }
    let _call = CALLS.read().unwrap_or_else(PoisonError::into_inner);
    runtime()?.block_on(call)
}

/// Starts the runtime, if necessary, with all signals blocked in its threads. A write to a dead node can raise
/// `SIGPIPE` there, which would end a C program. The fabric's writes on the caller's thread raise none.
fn runtime() -> io::Result<Handle> {
    // SAFETY: zeros are a valid signal set, and both sets outlive the calls.
    unsafe {
        let (mut all, mut before): (libc::sigset_t, libc::sigset_t) = mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, &raw mut before);
        let runtime = fabric::runtime();
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut());
        runtime
    }
}

fn slots() -> MutexGuard<'static, BTreeMap<u64, Slot>> {
    SLOTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Call within [`block_on`].
pub(crate) fn slot(client: u64) -> Slot {
    slots().entry(client).or_default().clone()
}

pub(crate) fn end_session(client: u64) {
    let _call = CALLS.read().unwrap_or_else(PoisonError::into_inner);
    outside_async(&|| {
        let slot = slots().remove(&client);
        end(slot.into_iter().collect());
    });
}

fn end(slots: Vec<Slot>) {
    if !slots.is_empty()
        && let Ok(runtime) = runtime()
    {
        runtime.block_on(async move {
            join_all(slots.iter().filter_map(|slot| slot.get()).map(Session::end)).await;
        });
    }
}

/// Async code may drop a client or fork, but Tokio refuses to block its threads.
fn outside_async(work: &(dyn Fn() + Sync)) {
    thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, work) {
        Ok(worker) => drop(worker.join()),
        Err(_) => work(),
    });
}

extern "C" fn before_fork() {
    let calls = CALLS.write().unwrap_or_else(PoisonError::into_inner);
    outside_async(&|| {
        let all = std::mem::take(&mut *slots());
        end(all.into_values().collect());
        fabric::stop_runtime();
    });
    // This fails only in a thread that is exiting.
    let _ = FORKING.try_with(|guards| guards.set(Some((env::pause_trimming(), calls))));
}

extern "C" fn after_fork() {
    let _ = FORKING.try_with(|guards| guards.set(None));
}
