//! The Network Lock Manager, version 4: the byte-range locks of NFSv3, in the lock manager of all protocols.
//!
//! Each client machine is a `hosts::Host`, and a client of the VFS interface; its processes are the lock owners.
//! NLM has no leases: locks last until they are released, or `monitor` learns that the machine has restarted. A
//! blocked request waits in `blocked`. The `_MSG` forms get their results by a call back to the client.

mod blocked;
mod hosts;
mod locks;
mod monitor;

pub(crate) use monitor::run as run_nsm;

use crate::auth::Caller;
use crate::dispatch::Request;
use crate::rpc_client::{Remote, encoded};
use crate::server::Shared;
use crate::status::UNCERTAIN;
use crate::v3::retry_deferred;
use hosts::{Host, HostKey};
use nfs_wire::Status;
use nfs_wire::nlm::{Args, LockArgs, MSG_TO_RES, Netobj, PROGRAM, Res, Stat, VERSION};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, Semaphore, oneshot};
use xdr::rpc::ReplyStatus;
use xdr::{Encode, Encoder};

/// Results of `_MSG` procedures that are on their way. Clients repeat a request whose result is dropped.
const RESULTS_MAX: usize = 256;
/// Blocked requests of all hosts.
const BLOCKED_MAX: usize = 4096;

/// A client and the cookie of a call to it.
type GrantKey = (IpAddr, [u8; 8]);

/// What the lock manager keeps between calls.
pub(crate) struct LockManager {
    hosts: Mutex<HashMap<HostKey, Arc<Host>>>,
    /// The GRANTED_MSG calls that wait for a GRANTED_RES.
    grants: Mutex<HashMap<GrantKey, oneshot::Sender<Stat>>>,
    /// Wakes the blocked requests when an NLM client releases a lock.
    released: Notify,
    results: Arc<Semaphore>,
    blocked: Arc<Semaphore>,
}

impl Default for LockManager {
    fn default() -> LockManager {
        LockManager {
            hosts: Mutex::default(),
            grants: Mutex::default(),
            released: Notify::new(),
            results: Arc::new(Semaphore::new(RESULTS_MAX)),
            blocked: Arc::new(Semaphore::new(BLOCKED_MAX)),
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) async fn run(shared: &Arc<Shared>, request: Request) -> Result<Encoder, ReplyStatus> {
    request.require_version(VERSION, VERSION)?;
    let (args, caller) = (request.decode(Args::decode)?, &request.caller);
    let is_message =
        matches!(args, Args::TestMsg(_) | Args::LockMsg(_) | Args::CancelMsg(_) | Args::UnlockMsg(_));
    let answer = async {
        let results = execute(shared, caller, &args, is_message).await;
        if !is_message {
            return Ok(results);
        }
        // A forged source must not make this server call a machine that is no client.
        if shared.is_served(caller) {
            send_results(shared, Remote::of(caller), request.procedure + MSG_TO_RES, results);
        }
        Ok(Encoder::new())
    };
    // A repeated UNLOCK would release a later lock. A repeated message asks for its results again.
    if matches!(args, Args::Lock(_) | Args::NmLock(_) | Args::Cancel(_) | Args::Unlock(_))
        && shared.is_served(caller)
    {
        shared.replies.once(request.key(), answer).await
    } else {
        answer.await
    }
}

async fn execute(shared: &Arc<Shared>, caller: &Caller, args: &Args, is_message: bool) -> Encoder {
    match args {
        Args::Null(()) => Encoder::new(),
        Args::Test(test) | Args::TestMsg(test) => {
            match retry_deferred(|| shared.test_lock(caller, test)).await {
                Ok(Some(holder)) => {
                    let mut e = results(&test.cookie, Ok(Stat::Denied));
                    holder.encode(&mut e);
                    e
                }
                outcome => results(&test.cookie, outcome.map(|_| Stat::Granted)),
            }
        }
        Args::Lock(lock) | Args::LockMsg(lock) => {
            results(&lock.cookie, retry_deferred(|| shared.lock(caller, lock, is_message)).await)
        }
        Args::NmLock(lock) => {
            let lock = LockArgs { block: false, ..lock.clone() };
            results(&lock.cookie, retry_deferred(|| shared.lock(caller, &lock, false)).await)
        }
        Args::Cancel(cancel) | Args::CancelMsg(cancel) => {
            results(&cancel.cookie, retry_deferred(|| shared.cancel_lock(caller, cancel)).await)
        }
        Args::Unlock(unlock) | Args::UnlockMsg(unlock) => {
            results(&unlock.cookie, retry_deferred(|| shared.unlock(caller, &unlock.lock)).await)
        }
        Args::GrantedRes(res) => {
            let cookie = <[u8; 8]>::try_from(&res.cookie[..]).ok();
            if let Some(grant) =
                cookie.and_then(|cookie| locked(&shared.nlm.grants).remove(&(caller.ip(), cookie)))
            {
                // The call may just have timed out.
                let _ = grant.send(res.stat);
            }
            Encoder::new()
        }
        Args::FreeAll(notify) => {
            shared.host_restarted(caller, &notify.name, None).await;
            Encoder::new()
        }
    }
}

fn results(cookie: &Netobj, outcome: Result<Stat, Status>) -> Encoder {
    let stat = outcome.unwrap_or_else(|status| match status {
        // The only code after which a client tries again.
        Status::Grace | Status::Delay | UNCERTAIN => Stat::DeniedGracePeriod,
        Status::Stale | Status::BadHandle => Stat::StaleFh,
        Status::Rofs => Stat::Rofs,
        Status::FBig => Stat::Fbig,
        Status::Resource | Status::NoSpc => Stat::DeniedNolocks,
        Status::NoGrace => Stat::Denied,
        _ => Stat::Failed,
    });
    encoded(&Res { cookie: cookie.clone(), stat })
}

fn send_results(shared: &Arc<Shared>, remote: Remote, procedure: u32, results: Encoder) {
    let Ok(permit) = Arc::clone(&shared.nlm.results).try_acquire_owned() else { return };
    // The error of a session that is ending is no answer.
    if !shared.is_replying.load(std::sync::atomic::Ordering::Acquire) {
        return;
    }
    env::spawn(async move {
        let sent = async { remote.connect(PROGRAM, VERSION).await?.send(procedure, results).await };
        if let Err(error) = sent.await {
            tracing::debug!(client = %remote.ip, %error, "cannot send the result of a lock request");
        }
        drop(permit);
    });
}
