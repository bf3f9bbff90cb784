//! The client's view of a remote shard: serves reads from its cache, records misses, and fetches them with
//! read-ahead.

use super::cache::{RangeCache, after};
use super::entries::unpack;
use super::member::Links;
use super::serve::ALIKE;
use super::wire::{Ask, Found, PAGE_ENTRIES, Tell, WANTS_MAX, Want};
use crate::{Locking, ShardView};
use bytes::Bytes;
use map::{Locked, MapError, OrderedMap, Visit};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Bytes that a view keeps; a question that needs more is too large.
const BYTES_MAX: usize = 64 << 20;
/// Entries of a range that are fetched at first.
const FIRST_ENTRIES: u32 = 128;
/// Entries behind a key that are fetched with it: with the first of its kind, the second, and all others.
const BEHIND: [u32; 3] = [0, 64, 256];

/// A snapshot of a remote shard, pinned at the first request. A read of an unfetched key gives
/// [`MapError::Absent`], and succeeds after [`ShardView::fetch`].
pub struct RemoteView {
    links: Arc<Links>,
    number: u64,
    locking: Locking,
    state: Mutex<State>,
    /// Held while something is fetched.
    fetching: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    cache: Arc<RangeCache>,
    wants: Vec<Want>,
    /// Ranges that begin at a lock. A scan of one fails without a fetch, so it cannot keep other wants from being served.
    locked: Vec<(Want, Locked)>,
    bytes: usize,
    /// Set once the server may know the view. It keeps the connection open.
    asked: Option<Arc<()>>,
    /// Whether the server knows it.
    open: bool,
    /// The index into [`BEHIND`] for the next key of each kind.
    keys: BTreeMap<Option<u8>, usize>,
}

impl RemoteView {
    pub(crate) fn new(links: Arc<Links>, locking: Locking) -> RemoteView {
        let number = links.number();
        RemoteView { links, number, locking, state: Mutex::default(), fetching: Default::default() }
    }

    fn cache(&self) -> Arc<RangeCache> {
        self.state.lock().cache.clone()
    }

    fn want(&self, want: impl FnOnce(&mut State) -> Want) -> MapError {
        let mut state = self.state.lock();
        let want = want(&mut state);
        if let Some(&(_, locked)) = state.locked.iter().find(|(range, _)| *range == want) {
            return MapError::Locked(locked);
        }
        if state.wants.len() < WANTS_MAX && !state.wants.contains(&want) {
            state.wants.push(want);
        }
        MapError::Absent
    }

    /// Asks for `wants`, which may be none.
    async fn ask(&self, wants: Vec<Want>) -> Result<(), MapError> {
        let open = {
            let mut state = self.state.lock();
            state.asked = Some(self.links.views.clone());
            (!state.open).then_some(self.locking)
        };
        let released = self.links.released();
        let ask = Ask::Read { view: self.number, open, wants: wants.clone(), released };
        let answer = self.links.read(ask).await;
        let (tell, payload) = answer.map_err(|error| MapError::Away(error.to_string()))?;
        let mut state = self.state.lock();
        state.open = true;
        let Tell::Read(found) = tell else { return Err(confused()) };
        self.learn(&mut state, &wants, found, payload)
    }

    fn learn(
        &self,
        state: &mut State,
        wants: &[Want],
        found: Vec<Found>,
        mut payload: Bytes,
    ) -> Result<(), MapError> {
        state.bytes += payload.len();
        if state.bytes > BYTES_MAX {
            return Err(MapError::Away(format!("a query reads over {BYTES_MAX} bytes of a shard")));
        }
        if found.len() != wants.len() {
            return Err(confused());
        }
        let cache = Arc::make_mut(&mut state.cache);
        for (at, (want, found)) in wants.iter().zip(found).enumerate() {
            if let Some(stopped) = found.stopped {
                return match (want, stopped.into()) {
                    // The reader may not need the later wants. If it does, it asks again.
                    _ if at > 0 => Ok(()),
                    // The reader has gone on after this scan, so it may be able to do without the range.
                    (Want::Range { .. }, MapError::Locked(locked)) if wants.len() > 1 => {
                        state.locked.push((want.clone(), locked));
                        Ok(())
                    }
                    (_, error) => Err(error),
                };
            }
            if !answers(want, &found) {
                return Err(confused());
            }
            let mut entries = Vec::new();
            for _ in 0..found.entries {
                let (key, value) = unpack(&mut payload).ok_or_else(confused)?;
                let in_order = entries.last().is_none_or(|(last, _)| *last < key);
                if key < found.from || key >= found.to || !in_order {
                    return Err(confused());
                }
                entries.push((key, value));
            }
            cache.learn(&found.from, &found.to, entries);
        }
        if payload.is_empty() { Ok(()) } else { Err(confused()) }
    }
}

/// Entries to fetch of a range. A new scan often needs only a few; a continued scan probably needs all.
fn page(goes_on: bool) -> u32 {
    if goes_on { PAGE_ENTRIES as u32 } else { FIRST_ENTRIES }
}

#[cfg(feature = "fuzz")]
impl RemoteView {
    /// Processes an arbitrary reply.
    pub(crate) fn learns(&self, wants: &[Want], found: Vec<Found>, payload: Bytes) -> Result<(), MapError> {
        self.learn(&mut self.state.lock(), wants, found, payload)
    }

    /// Whether anything is known.
    pub(crate) fn begins(&self, ascending: bool) -> bool {
        let cache = self.cache();
        if ascending {
            cache.end_behind(b"\0\x07key").is_some()
        } else {
            cache.begin_before(b"\0\x08").is_some()
        }
    }
}

/// Whether `found` fits `want` and makes progress.
fn answers(want: &Want, found: &Found) -> bool {
    if found.entries as usize > PAGE_ENTRIES || found.from >= found.to {
        return false;
    }
    match want {
        Want::Key { key, .. } => found.from == *key,
        Want::Range { from, to, ascending: true, .. } => found.from == *from && found.to <= *to,
        Want::Range { from, to, ascending: false, .. } => found.from >= *from && found.to == *to,
    }
}

fn confused() -> MapError {
    MapError::Away("the shard's reply does not match the request".to_owned())
}

impl Drop for RemoteView {
    fn drop(&mut self) {
        if self.state.get_mut().asked.is_some() {
            self.links.release(self.number);
        }
    }
}

impl ShardView for RemoteView {
    async fn open(&self) -> Result<(), MapError> {
        let _one = self.fetching.lock().await;
        if self.state.lock().open { Ok(()) } else { self.ask(Vec::new()).await }
    }

    fn forget(&self) {
        let mut state = self.state.lock();
        (state.cache, state.locked, state.bytes) = Default::default();
    }

    async fn fetch(&self) -> Result<bool, MapError> {
        let _one = self.fetching.lock().await;
        let wants = std::mem::take(&mut self.state.lock().wants);
        if wants.is_empty() {
            return Ok(false);
        }
        self.ask(wants).await.map(|()| true)
    }
}

impl OrderedMap for RemoteView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        let cache = self.cache();
        if cache.end_behind(key).is_some() {
            return Ok(cache.get(key).cloned());
        }
        Err(self.want(|state| {
            // A reader that goes on after a miss names the keys that it wants.
            if !state.wants.is_empty() {
                return Want::Key { key: Bytes::copy_from_slice(key), behind: 0 };
            }
            // One key of a kind is often all that is needed. Of many that are read one by one, those that are near
            // each other come together.
            let earlier = state.keys.entry(key.get(ALIKE - 1).copied()).or_default();
            let behind = BEHIND[*earlier];
            *earlier = (*earlier + 1).min(BEHIND.len() - 1);
            Want::Key { key: Bytes::copy_from_slice(key), behind }
        }))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        if from >= to {
            return Ok(());
        }
        let cache = self.cache();
        let end = cache.end_behind(from).map_or(from, |end| &end[..]).min(to);
        let entries = page(end > from);
        for (key, value) in cache.entries(from, end) {
            if !visit(key, value) {
                return Ok(());
            }
        }
        if end == to {
            return Ok(());
        }
        let (from, to) = (Bytes::copy_from_slice(end), Bytes::copy_from_slice(to));
        Err(self.want(|_| Want::Range { from, to, ascending: true, entries }))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        if from >= to {
            return Ok(());
        }
        let cache = self.cache();
        let begin = cache.begin_before(to).map_or(to, |begin| &begin[..]).max(from);
        let entries = page(begin < to);
        for (key, value) in cache.entries(begin, to).rev() {
            if !visit(key, value) {
                return Ok(());
            }
        }
        if begin == from {
            return Ok(());
        }
        let (from, to) = (Bytes::copy_from_slice(from), Bytes::copy_from_slice(begin));
        Err(self.want(|_| Want::Range { from, to, ascending: false, entries }))
    }
}

/// The range of one key.
pub(crate) fn one(key: &Bytes) -> (Bytes, Bytes) {
    (key.clone(), after(key))
}
