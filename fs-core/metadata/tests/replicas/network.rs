//! A simulated network that delays, loses and repeats messages, and can be cut in either direction.

use bytes::Bytes;
use env::{Random, SeededRandom};
use metadata::{RAFT_MESSAGE_BYTES_MAX, RaftTransport, ReplicaSet, TransportFuture};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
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
    pub(crate) listeners: BTreeMap<u64, (Handle, ReplicaSet)>,
    /// How many messages were sent, and the latest that was not urgent.
    pub(crate) sent: (u64, Bytes),
    /// One generator for each link, so that the order of sends to different peers does not matter.
    pub(crate) links: BTreeMap<(u64, u64, bool), SeededRandom>,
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
        if !urgent {
            network.sent.1 = message.clone();
        }
        let is_cut = network.cut.contains(&(from, to)) || !urgent && network.cut_bulk.contains(&(from, to));
        let (faults, listener) = (network.faults, network.listeners.get(&to).cloned());
        let seed = network.seed ^ (from << 48) ^ (to << 32) ^ (u64::from(urgent) << 31);
        let random = network.links.entry((from, to, urgent)).or_insert_with(|| SeededRandom::new(seed));
        let delay = |max_ms: u64| Duration::from_millis(random.below(max_ms + 1));
        let happens = |percent| random.below(100) < percent;
        let (there, back) = (delay(faults.delay_max_ms), delay(faults.delay_max_ms));
        let (loses_request, loses_reply) = (happens(faults.loss_percent), happens(faults.loss_percent));
        let duplicate = happens(faults.duplicate_percent).then(|| delay(5000));
        // Most losses break a connection, and so are noticed. A partition is not.
        let is_noticed = !is_cut && happens(90);
        drop(network);

        let delivery = listener.filter(|_| !is_cut && !loses_request).map(|(runtime, set)| {
            let deliver = |after| {
                let (set, message) = (set.clone(), message.clone());
                runtime.spawn(async move {
                    sleep(after).await;
                    let reply = set.handle(message).await;
                    sleep(back).await;
                    reply
                })
            };
            duplicate.map(deliver);
            deliver(there)
        });
        let network = self.network.clone();
        Box::pin(async move {
            let reply = match delivery {
                Some(delivery) => delivery.await.ok().filter(|_| !loses_reply),
                None => None,
            };
            let is_cut = network.lock().cut.contains(&(to, from));
            match reply {
                Some(reply) if !is_cut => Ok(reply),
                _ if is_noticed && !is_cut => Err(io::ErrorKind::ConnectionReset.into()),
                _ => std::future::pending().await,
            }
        })
    }
}
