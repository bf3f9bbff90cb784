//! The duplicate request cache, for the versions without sessions (RFC 1813 section 4.5, RFC 7530 section 9.1.8).
//!
//! A client that gets no reply sends the call again with the same xid. A change that has run gets its first reply,
//! and one that is still running is waited for. The cache is in memory and drops its oldest replies first.

use crate::auth::Caller;
use bytes::Bytes;
use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use xdr::rpc::ReplyStatus;
use xdr::{Decoder, Encoder};

/// Memory for all entries.
const BUDGET_BYTES: usize = 32 << 20;
/// What an entry takes besides its reply.
const ENTRY_BYTES: usize = 192;
/// A longer reply is not cached. Only a compound that also reads has one.
const REPLY_BYTES_MAX: usize = 4096;
/// How long a reply is kept: Linux retransmits over TCP after 60 s, at most 600 s.
const TTL: Duration = Duration::from_secs(600);
/// Bytes of the arguments that tell a retransmission from another call with the same xid.
const DIGEST_BYTES_MAX: usize = 1024;

/// Identifies a call.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    peer: SocketAddr,
    xid: u32,
    digest: u64,
}

impl Key {
    /// `procedure` is the program, version and procedure number.
    pub(crate) fn new(caller: &Caller, xid: u32, procedure: [u32; 3], arguments: &Decoder) -> Key {
        let bytes = arguments.clone().into_rest();
        let mut hasher = DefaultHasher::new();
        (
            procedure,
            caller.principal(),
            caller.security(),
            bytes.len(),
            &bytes[..bytes.len().min(DIGEST_BYTES_MAX)],
        )
            .hash(&mut hasher);
        Key { peer: caller.peer.address, xid, digest: hasher.finish() }
    }
}

#[derive(Clone)]
enum Entry {
    /// The channel closes when the call ends.
    Running(watch::Receiver<()>),
    Done(Bytes),
}

#[derive(Default)]
struct Table {
    entries: HashMap<Key, Entry>,
    /// The finished calls, oldest first.
    order: VecDeque<(Key, Instant)>,
    bytes: usize,
}

impl Table {
    fn trim(&mut self, now: Instant) {
        while let Some(&(key, at)) = self.order.front()
            && (self.bytes > env::share::budget(BUDGET_BYTES) || now.duration_since(at) > TTL)
        {
            self.order.pop_front();
            if let Some(Entry::Done(reply)) = self.entries.remove(&key) {
                self.bytes -= ENTRY_BYTES + reply.len();
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct ReplyCache(Mutex<Table>);

/// A running call. Dropping it stores the reply, if there is one, and wakes the duplicates.
struct Running<'a> {
    cache: &'a ReplyCache,
    key: Key,
    reply: Option<Bytes>,
    _ended: watch::Sender<()>,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut table = self.cache.table();
        let Some(reply) = self.reply.take() else {
            table.entries.remove(&self.key);
            return;
        };
        table.bytes += ENTRY_BYTES + reply.len();
        table.entries.insert(self.key, Entry::Done(reply));
        table.order.push_back((self.key, Instant::now()));
    }
}

impl ReplyCache {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, key: Key) -> Result<Running<'_>, Entry> {
        let mut table = self.table();
        table.trim(Instant::now());
        if let Some(entry) = table.entries.get(&key) {
            return Err(entry.clone());
        }
        let (sender, receiver) = watch::channel(());
        table.entries.insert(key, Entry::Running(receiver));
        Ok(Running { cache: self, key, reply: None, _ended: sender })
    }

    /// The results of `call`, which runs unless it is a duplicate.
    pub(crate) async fn once(
        &self,
        key: Key,
        call: impl Future<Output = Result<Encoder, ReplyStatus>>,
    ) -> Result<Encoder, ReplyStatus> {
        let mut running = loop {
            match self.begin(key) {
                Ok(running) => break running,
                Err(Entry::Running(mut ended)) => while ended.changed().await.is_ok() {},
                Err(Entry::Done(reply)) => {
                    let mut results = Encoder::new();
                    results.fixed_opaque(&reply);
                    return Ok(results);
                }
            }
        };
        let results = call.await?;
        if results.len() <= REPLY_BYTES_MAX {
            running.reply = Some(Bytes::copy_from_slice(&results.clone().into_bytes()));
        }
        Ok(results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn call(cache: &ReplyCache, xid: u32, reply: u32) -> u32 {
        let key = Key { peer: SocketAddr::from(([127, 0, 0, 1], 1)), xid, digest: 0 };
        let run = async {
            tokio::task::yield_now().await;
            let mut results = Encoder::new();
            results.words(&[reply; REPLY_BYTES_MAX / 4]);
            Ok(results)
        };
        Decoder::new(cache.once(key, run).await.unwrap().into_bytes()).u32().unwrap()
    }

    #[tokio::test]
    async fn duplicates_get_the_first_reply_until_newer_ones_displace_it() {
        let cache = ReplyCache::default();
        assert_eq!(tokio::join!(biased; call(&cache, 0, 1), call(&cache, 0, 2)), (1, 1));
        assert_eq!(call(&cache, 0, 3).await, 1);
        for xid in 1..=(BUDGET_BYTES / REPLY_BYTES_MAX) as u32 {
            assert_eq!(call(&cache, xid, xid).await, xid);
        }
        assert_eq!(call(&cache, 0, 4).await, 4);
        assert!(cache.table().bytes <= BUDGET_BYTES + ENTRY_BYTES + REPLY_BYTES_MAX);
    }
}
