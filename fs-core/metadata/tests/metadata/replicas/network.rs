//! A simulated network that delays, loses and repeats messages, and can be cut in either direction.

use bytes::Bytes;
use env::{Random, SeededRandom};
use metadata::{RAFT_MESSAGE_BYTES_MAX, RaftTransport, ReplicaSet, TransportFuture};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::sleep;

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Faults {
    pub(crate) delay_max_ms: u64,
    pub(crate) loss_percent: u64,
    /// The copy arrives up to five seconds later.
    pub(crate) duplicate_percent: u64,
}

#[derive(Default)]
pub(crate) struct Network {
    pub(crate) seed: u64,
    pub(crate) faults: Faults,
    /// Nothing gets from the first voter to the second.
    pub(crate) cut: BTreeSet<(u64, u64)>,
    /// The same for all but urgent messages.
    pub(crate) cut_bulk: BTreeSet<(u64, u64)>,
    /// Calls to these voters fail at once.
    pub(crate) refuses: BTreeSet<u64>,
    pub(crate) listeners: BTreeMap<u64, (Handle, ReplicaSet)>,
    /// How many messages were sent, and the latest that was not urgent.
    pub(crate) sent: (u64, Bytes),
    /// The simulation's time.
    pub(crate) now: Duration,
    /// The calls that wait for a reply, by receiver, sender and number.
    pub(crate) calls: BTreeMap<(u64, u64, u64), oneshot::Sender<Bytes>>,
}

/// One voter's end of the network.
pub(crate) struct Endpoint {
    pub(crate) voter: u64,
    pub(crate) network: Arc<Mutex<Network>>,
}

impl RaftTransport for Endpoint {
    fn call(&self, to: u64, urgent: bool, message: Bytes) -> TransportFuture {
        assert!(message.len() <= if urgent { 4096 } else { RAFT_MESSAGE_BYTES_MAX });
        let (from, mut network) = (self.voter, self.network.lock());
        network.sent.0 += 1;
        if network.refuses.contains(&to) {
            return Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) });
        }
        if !urgent {
            network.sent.1 = message.clone();
        }
        let is_cut = network.cut.contains(&(from, to)) || !urgent && network.cut_bulk.contains(&(from, to));
        let (faults, listener) = (network.faults, network.listeners.get(&to).cloned());
        // tokio wakes the waiters of a watch channel in random order, so a message's fate must not depend
        // on the order of sends.
        let mut hasher = DefaultHasher::new();
        (network.seed, network.now, from, to, &message).hash(&mut hasher);
        let random = SeededRandom::new(hasher.finish());
        let delay = |max_ms: u64| Duration::from_millis(random.below(max_ms + 1));
        let happens = |percent| random.below(100) < percent;
        let (there, back) = (delay(faults.delay_max_ms), delay(faults.delay_max_ms));
        let (loses_request, loses_reply) = (happens(faults.loss_percent), happens(faults.loss_percent));
        let duplicate = happens(faults.duplicate_percent).then(|| delay(5000));
        // Most losses break a connection, and so are noticed. A partition is not.
        let is_noticed = !is_cut && happens(90);
        let (replier, reply) = oneshot::channel();
        if let Some((runtime, set)) = listener.filter(|_| !is_cut && !loses_request) {
            let call = (to, from, network.sent.0);
            network.calls.insert(call, replier);
            for (after, is_original) in
                [(there, true)].into_iter().chain(duplicate.map(|after| (after, false)))
            {
                let (set, message, network) = (set.clone(), message.clone(), self.network.clone());
                runtime.spawn(async move {
                    sleep(after).await;
                    let reply = set.handle(message).await;
                    sleep(back).await;
                    if is_original && let Some(replier) = network.lock().calls.remove(&call) {
                        let _ = replier.send(reply);
                    }
                });
            }
        }
        let network = self.network.clone();
        Box::pin(async move {
            let reply = reply.await.ok().filter(|_| !loses_reply);
            let is_cut = network.lock().cut.contains(&(to, from));
            match reply {
                Some(reply) if !is_cut => Ok(reply),
                _ if is_noticed && !is_cut => Err(io::ErrorKind::ConnectionReset.into()),
                _ => std::future::pending().await,
            }
        })
    }
}
