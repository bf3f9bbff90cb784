//! Blocked lock requests, and the GRANTED call that ends them.
//!
//! A blocked request polls the lock manager, under its host's lock. A request that waited inside the lock manager could
//! be granted while it is cancelled, and undoing that could take away a later lock of the same process.
//!
//! A granted lock is taken back only if the client certainly does not use it: it cancelled, it refused the first
//! GRANTED, or none could be sent. A client that is not reached gets the lock when it repeats its request.

use super::hosts::{Host, HostGuard, HostState};
use super::locked;
use super::locks::Target;
use crate::compound::FileRef;
use crate::rpc_client::{Remote, RpcClient, TIMEOUT, encoded};
use crate::server::Shared;
use crate::state::note_range;
use crate::status::UNCERTAIN;
use crate::v3::retry_deferred;
use bytes::Bytes;
use env::{Random, SystemRandom};
use nfs_wire::Status;
use nfs_wire::nlm::{self, PROC_GRANTED, PROC_GRANTED_MSG, PROGRAM, Res, Stat, TestArgs, VERSION};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::timeout;
use types::ByteRange;
use vfs::LockKind;

const POLL_FIRST: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);
/// Blocked requests of one host.
const WAITERS_MAX: usize = 1024;
/// How often GRANTED is sent without an answer.
const GRANT_ATTEMPTS: u32 = 3;

/// A blocked request, until the client knows that it was granted.
pub(super) struct Waiter {
    /// Tells it from a later request for the same lock.
    id: u64,
    /// Once it is granted: the parts of its range that the process did not hold before.
    gained: Option<Vec<ByteRange>>,
}

/// The task of a blocked request.
struct Blocked {
    shared: Arc<Shared>,
    host: Arc<Host>,
    id: u64,
    file: FileRef,
    target: Target,
    lock: nlm::Lock,
    remote: Remote,
    is_message: bool,
    _permit: OwnedSemaphorePermit,
}

impl HostState {
    /// The process has locked or unlocked `target`, so the grants that overlap it must never be taken back.
    pub(super) fn accept_grants(&mut self, target: Target) {
        self.waiters.retain(|other, waiter| {
            let overlaps =
                (other.file, other.svid) == (target.file, target.svid) && other.range.overlaps(&target.range);
            !overlaps || waiter.gained.is_none()
        });
    }
}

impl Shared {
    /// Lets the request for `target` wait, unless it does already.
    pub(super) fn block(
        self: &Arc<Self>,
        host: &mut HostGuard,
        target: Target,
        (file, lock): (FileRef, &nlm::Lock),
        (remote, is_message): (Remote, bool),
    ) -> Result<Stat, Status> {
        if host.waiters.contains_key(&target) {
            return Ok(Stat::Blocked);
        }
        let permit = Arc::clone(&self.nlm.blocked).try_acquire_owned().ok();
        let _permit = permit.filter(|_| host.waiters.len() < WAITERS_MAX).ok_or(Status::Resource)?;
        let id = SystemRandom.next();
        host.waiters.insert(target, Waiter { id, gained: None });
        let (shared, host) = (Arc::clone(self), Arc::clone(HostGuard::mutex(host)));
        env::spawn(
            Blocked { shared, host, id, file, target, lock: lock.clone(), remote, is_message, _permit }.run(),
        );
        Ok(Stat::Blocked)
    }

    /// Ends the blocked request for `target`, and takes back what it has gained.
    pub(super) async fn withdraw(&self, host: &mut HostState, target: Target) -> Result<(), Status> {
        for range in host.waiters.get(&target).and_then(|waiter| waiter.gained.clone()).unwrap_or_default() {
            self.release(host, Target { range, ..target }).await?;
        }
        host.waiters.remove(&target);
        Ok(())
    }
}

impl Blocked {
    /// The host, while this request is still its waiter.
    async fn host(&self) -> Option<HostGuard> {
        let host = Arc::clone(&self.host).lock_owned().await;
        let is_waiting = host.waiters.get(&self.target).is_some_and(|waiter| waiter.id == self.id);
        (is_waiting && self.shared.is_replying.load(Ordering::Acquire)).then_some(host)
    }

    async fn run(self) {
        if self.acquire().await.is_none() {
            return;
        }
        for attempt in 0..GRANT_ATTEMPTS {
            let connected = self.remote.connect(PROGRAM, VERSION).await;
            if self.host().await.is_none() {
                return;
            }
            let answer = match connected {
                Ok(client) => self.send_granted(client).await,
                Err(error) => {
                    tracing::debug!(client = %self.remote.ip, %error, "cannot notify a client of a granted lock");
                    (attempt == 0).then_some(Stat::Denied)
                }
            };
            match answer {
                Some(stat) if stat != Stat::Granted && attempt == 0 => return self.take_back().await,
                // The client refuses a repeated call if it has accepted an earlier one.
                Some(_) => {
                    return self
                        .host()
                        .await
                        .into_iter()
                        .for_each(|mut host| host.accept_grants(self.target));
                }
                None => {}
            }
        }
    }

    /// Polls until the lock is granted; `None` if the request has ended otherwise.
    async fn acquire(&self) -> Option<()> {
        let (target, mut pause) = (self.target, POLL_FIRST);
        loop {
            // A release through another protocol or node is noticed by the timeout.
            let _ = timeout(pause, self.shared.nlm.released.notified()).await;
            pause = POLL_MAX.min(2 * pause);
            let mut host = self.host().await?;
            let mut gained = vec![target.range];
            for held in host.held.get(&(target.file, target.svid)).into_iter().flatten() {
                note_range(&mut gained, *held, false);
            }
            match self.shared.try_lock(&mut host, &self.file, target, false).await {
                Ok(true) => {
                    host.accept_grants(target);
                    host.waiters.insert(target, Waiter { id: self.id, gained: Some(gained) });
                    return Some(());
                }
                Ok(false) | Err(Status::Delay | Status::Grace | UNCERTAIN) => {}
                Err(_) => {
                    host.waiters.remove(&target);
                    return None;
                }
            }
        }
    }

    /// The client's answer, if it gives one.
    async fn send_granted(&self, mut client: RpcClient) -> Option<Stat> {
        let cookie = SystemRandom.next().to_be_bytes();
        let arguments = encoded(&TestArgs {
            cookie: Bytes::copy_from_slice(&cookie).into(),
            exclusive: self.target.kind == LockKind::Exclusive,
            lock: self.lock.clone(),
        });
        if !self.is_message {
            return client.call::<Res>(PROC_GRANTED, arguments).await.ok().map(|res| res.stat);
        }
        let (key, (sender, answer)) = ((self.remote.ip, cookie), oneshot::channel());
        locked(&self.shared.nlm.grants).insert(key, sender);
        let (_, answer) = tokio::join!(client.send(PROC_GRANTED_MSG, arguments), timeout(TIMEOUT, answer));
        locked(&self.shared.nlm.grants).remove(&key);
        answer.ok()?.ok()
    }

    async fn take_back(&self) {
        let withdraw = || async {
            let Some(mut host) = self.host().await else { return Ok(()) };
            self.shared.withdraw(&mut host, self.target).await
        };
        if let Err(status) = retry_deferred(withdraw).await {
            tracing::warn!(client = %self.remote.ip, ?status, "cannot take back a lock that its client has refused");
        }
    }
}
