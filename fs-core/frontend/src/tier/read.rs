//! Reads stripes in objects. A read fetches only the blocks that it needs, until a client has read a stretch of the
//! object in order; then the following windows are fetched ahead, in parallel.

use super::Tier;
use super::{Table, layout, table};
use crate::StripeError;
use bytes::Bytes;
use namespace::tier::queries;
use namespace::tier::records::{Object, ObjectId};
use objects::StoreError;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};
use types::StripeId;

const WINDOW: u64 = 2 << 20;
/// Windows in memory, and how many of them one reader has ahead of it.
const WINDOWS_MAX: usize = 24;
const AHEAD: u64 = 6;
/// Read-ahead begins after this many bytes in order. Clients send reads in parallel, so "in order" is within a window.
const SEQUENTIAL_BYTES: u64 = 2 << 20;
/// Objects whose last read is remembered.
const STREAMS_MAX: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Bytes of an object that are not verified yet; `None` if they could not be fetched.
type Window = Arc<OnceCell<Option<Bytes>>>;

pub(super) struct ReadAhead {
    /// Where the last read of an object ended, and the bytes read in order up to there.
    streams: Table<ObjectId, (u64, u64)>,
    /// The oldest first.
    windows: Mutex<VecDeque<((ObjectId, u64), Window)>>,
    /// Bounds the requests that no read waits for.
    fetches: Arc<Semaphore>,
}

impl Default for ReadAhead {
    fn default() -> ReadAhead {
        let fetches = Arc::new(Semaphore::new(WINDOWS_MAX));
        ReadAhead { streams: table(STREAMS_MAX), windows: Mutex::default(), fetches }
    }
}

impl ReadAhead {
    fn is_sequential(&self, id: ObjectId, range: &Range<u64>) -> bool {
        let last = self.streams.get(&id).filter(|(end, _)| end.abs_diff(range.start) <= WINDOW);
        let before = last.map_or(0, |(_, bytes)| bytes);
        self.streams.insert(id, (range.end, before + (range.end - range.start)));
        before >= SEQUENTIAL_BYTES
    }

    /// The window, and whether it is new.
    fn window(&self, key: (ObjectId, u64)) -> (Window, bool) {
        let mut windows = self.windows.lock();
        if let Some((_, window)) = windows.iter().find(|(other, _)| *other == key) {
            return (window.clone(), false);
        }
        if windows.len() == WINDOWS_MAX {
            windows.pop_front();
        }
        let window = Window::default();
        windows.push_back((key, window.clone()));
        (window, true)
    }
}

impl Tier<'_> {
    /// Reads verified stored bytes of a stripe in the object `id`. Waits out an outage of the store for
    /// [`crate::Options::tier_wait`].
    pub(crate) async fn read_tiered(
        self,
        id: ObjectId,
        stripe: StripeId,
        range: Range<u32>,
    ) -> Result<Bytes, StripeError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let deadline = self.core.clock.monotonic() + self.core.options.tier_wait;
        let object = self.object_record(id).await?.ok_or(StripeError::Gone(stripe))?;
        let failed = |why: &dyn std::fmt::Display| {
            StripeError::Failed(format!("object {} in store {}: {why}", layout::key(&object), object.store))
        };
        let at = layout::locate(&object, stripe, &range).ok_or_else(|| failed(&"it lacks the stripe"))?;
        let verified = |framed: Bytes| layout::unframe(&object.nonce, stripe, &range, &framed);
        if self.state.read_ahead.is_sequential(id, &at)
            && let Some(data) = self.read_windows(id, &object, &at).await.and_then(verified)
        {
            return Ok(data);
        }
        let mut has_mismatched = false;
        loop {
            let left = deadline.saturating_sub(self.core.clock.monotonic()).max(RETRY_PAUSE);
            match self.download(&object, at.clone(), left).await.map(verified) {
                Ok(Some(data)) => return Ok(data),
                // The damage may have happened on the way.
                Ok(None) if !has_mismatched => has_mismatched = true,
                Ok(None) => {
                    self.state.note_damage(id, &object, "has a wrong checksum");
                    return Err(failed(&"a checksum is wrong"));
                }
                Err(StoreError::NotFound) => {
                    // An object is retired before it is deleted.
                    let now = self.core.query_stale(|map| queries::object(map, id)).await;
                    if now.is_ok_and(|now| now.is_none_or(|now| now.state.is_retired())) {
                        return Err(StripeError::Gone(stripe));
                    }
                    self.state.note_damage(id, &object, "is missing");
                    return Err(failed(&StoreError::NotFound));
                }
                // Waiting does not bring an object back from a cold storage class.
                Err(error) if error.is_cold() && self.state.is_damaged(id) => return Err(failed(&error)),
                Err(error) if self.core.clock.monotonic() + RETRY_PAUSE >= deadline => {
                    // The store may work and refuse only this object.
                    if let Ok(permit) = self.state.read_ahead.fetches.clone().try_acquire_owned() {
                        let (this, object) = (self.core.clone(), object.clone());
                        env::spawn(
                            async move { drop((this.tier().check_object(id, &object).await, permit)) },
                        );
                    }
                    return Err(failed(&error));
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// The state in the record may be out of date.
    pub(super) async fn object_record(self, id: ObjectId) -> Result<Option<Arc<Object>>, StripeError> {
        if let Some(object) = self.state.records.get(&id) {
            return Ok(Some(object));
        }
        let found = self.core.unlocked(|| self.core.query_with_removed(|map| queries::object(map, id))).await;
        let found = found.map_err(|error| StripeError::Failed(format!("an object's record: {error}")))?;
        Ok(found.map(Arc::new).inspect(|object| self.state.records.insert(id, object.clone())))
    }

    pub(super) async fn download(
        self,
        object: &Object,
        range: Range<u64>,
        timeout: Duration,
    ) -> Result<Bytes, StoreError> {
        let key = layout::key(object);
        let get = |store: objects::Store| async move { store.get_range(&key, range).await };
        let data = self.request(&object.store, (timeout, false), get).await?;
        self.state.downloaded.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(data)
    }

    /// Reads `range` through windows, and starts fetching those that follow.
    async fn read_windows(self, id: ObjectId, object: &Arc<Object>, range: &Range<u64>) -> Option<Bytes> {
        let (first, last) = (range.start / WINDOW, (range.end - 1) / WINDOW);
        let read_ahead = &self.state.read_ahead;
        let mut needed = Vec::new();
        for index in first..(last + 1 + AHEAD).min(layout::length(object).div_ceil(WINDOW)) {
            let (window, is_new) = read_ahead.window((id, index));
            if is_new && let Ok(permit) = read_ahead.fetches.clone().try_acquire_owned() {
                let (this, object, window) = (self.core.clone(), object.clone(), window.clone());
                env::spawn(async move {
                    this.tier().fill(&window, &object, index).await;
                    drop(permit);
                });
            }
            needed.extend((index <= last).then_some((index, window)));
        }
        let mut parts = Vec::new();
        for (index, window) in needed {
            let (data, start) = (self.fill(&window, object, index).await?, index * WINDOW);
            let (from, to) = (range.start.saturating_sub(start), (range.end - start).min(WINDOW));
            parts.push(data.slice(from as usize..to as usize));
        }
        Some(env::aligned::joined(parts))
    }

    async fn fill(self, window: &Window, object: &Object, index: u64) -> Option<Bytes> {
        let range = index * WINDOW..((index + 1) * WINDOW).min(layout::length(object));
        // The rest of the time is for a read without windows.
        let fetch = || async { self.download(object, range, self.core.options.tier_wait / 2).await.ok() };
        window.get_or_init(fetch).await.clone()
    }
}
