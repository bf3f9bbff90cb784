//! The Network Status Monitor: client and server tell each other of their restarts.
//!
//! A client's notification releases its locks. The server's makes the clients reclaim theirs. NLM cannot say that
//! reclaims are complete, so they end a third of a lease after the last one or after the notification, and after a
//! whole lease for a client that cannot be notified.

use super::hosts::{Host, HostKey, Phase};
use crate::auth::Caller;
use crate::dispatch::Request;
use crate::rpc_client::encoded;
use crate::server::Shared;
use bytes::Bytes;
use env::SpawnIn;
use env::awake;
use nfs_wire::nlm::Notify;
use nfs_wire::nsm::{Args, PROC_NOTIFY, PROGRAM, VERSION};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use xdr::Encoder;
use xdr::rpc::ReplyStatus;

const TICK: Duration = Duration::from_secs(1);
/// Notifications that are sent at a time; each needs a socket.
const NOTIFYING_MAX: usize = 256;

pub(crate) async fn run(shared: &Shared, request: Request) -> Result<Encoder, ReplyStatus> {
    request.require_version(VERSION, VERSION)?;
    let mut e = Encoder::new();
    match request.decode(Args::decode)? {
        Args::Null(()) => {}
        Args::Stat(_) => e.words(&[0, shared.nsm_state()]),
        Args::Notify(notify) => {
            shared.host_restarted(&request.caller, &notify.name, Some(notify.state)).await
        }
    }
    Ok(e)
}

/// Whether two names are of one machine. Its status monitor and its lock manager may disagree on adding the domain.
fn is_same_name(a: &[u8], b: &[u8]) -> bool {
    let (short, long) = if a.len() <= b.len() { (a, b) } else { (b, a) };
    long[..short.len()].eq_ignore_ascii_case(short) && long.get(short.len()).is_none_or(|next| *next == b'.')
}

impl Shared {
    /// Odd, which means up, and different in each run.
    fn nsm_state(&self) -> u32 {
        (self.config.instance >> 33) as u32 | 1
    }

    /// Releases the locks of the caller's machine, unless they were taken since it has the NSM state `state`.
    pub(super) async fn host_restarted(&self, caller: &Caller, name: &[u8], state: Option<u32>) {
        if !self.is_served(caller) {
            return;
        }
        let named = HostKey::new(caller, name);
        let is_named = |key: &&HostKey| key.ip == named.ip && is_same_name(&key.name, &named.name);
        let keys: Vec<HostKey> = super::locked(&self.nlm.hosts).keys().filter(is_named).cloned().collect();
        for key in keys {
            let Some(mut host) = self.known_host(&key).await else { continue };
            if Some(host.record.nsm_state) != state && self.speaks_for(caller, &host) {
                tracing::info!(client = %key.ip, "an NFSv3 client has restarted: releasing its locks");
                // The next tick repeats it.
                let _ = self.end_host(&mut host).await;
            }
        }
    }

    /// Notifies the hosts of the previous run, ends their reclaims, and drops hosts without locks. Never returns.
    pub(crate) async fn monitor_hosts(self: &Arc<Self>) {
        let (mut notifying, permits) = (JoinSet::new(), Arc::new(Semaphore::new(NOTIFYING_MAX)));
        for host in self.hosts() {
            notifying.spawn_boxed(Arc::clone(self).notify(host, Arc::clone(&permits)));
        }
        loop {
            env::ticks::tick(TICK).await;
            for host in self.hosts() {
                let Ok(mut host) = host.try_lock() else { continue };
                let now = awake::now();
                let is_idle =
                    host.held.is_empty() && host.waiters.is_empty() && now > host.used + self.config.lease;
                let outcome = match host.phase {
                    Phase::Reclaiming(until) if now >= until => self.end_reclaims(&mut host).await,
                    Phase::New | Phase::Active if is_idle => self.end_host(&mut host).await,
                    Phase::Ending => self.end_host(&mut host).await,
                    _ => Ok(()),
                };
                if let Err(status) = outcome {
                    tracing::debug!(client = %host.record.key.ip, ?status, "cannot update an NLM client yet");
                }
            }
        }
    }

    /// Sends SM_NOTIFY to a host until it answers, or may no longer reclaim.
    async fn notify(self: Arc<Self>, host: Arc<Host>, permits: Arc<Semaphore>) {
        let mut failure = None;
        loop {
            let (remote, phase) = {
                let host = host.lock().await;
                (host.monitor(), host.phase)
            };
            if !matches!(phase, Phase::Reclaiming(_)) {
                if let Some(error) = failure {
                    tracing::warn!(client = %remote.ip, %error, "an NFSv3 client was not notified of the restart: its locks are lost");
                }
                return;
            }
            // The client finds its mounts by this name, or by the source address.
            let notice =
                Notify { name: Bytes::from(remote.local.to_string()).into(), state: self.nsm_state() };
            let sent = async {
                let _permit = permits.acquire().await;
                remote.connect(PROGRAM, VERSION).await?.call::<()>(PROC_NOTIFY, encoded(&notice)).await
            };
            match sent.await {
                Ok(()) => break,
                Err(error) => failure = Some(error),
            }
            tokio::time::sleep(TICK).await;
        }
        let mut host = host.lock().await;
        if matches!(host.phase, Phase::Reclaiming(_)) {
            host.phase = Phase::Reclaiming(awake::now() + self.config.lease / 3);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_same_name;

    #[test]
    fn a_name_matches_with_and_without_its_domain() {
        assert!(is_same_name(b"Mac", b"mac.example.org") && is_same_name(b"mac", b"mac"));
        assert!(!is_same_name(b"mac", b"mac2") && !is_same_name(b"mac.a.org", b"mac.b.org"));
    }
}
