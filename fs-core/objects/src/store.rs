//! The requests that Plexus makes of a store, and the stores by name.

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutPayload};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Longest error text that is passed on; it can contain a reply's whole body.
const MESSAGE_CHARS_MAX: usize = 400;

/// Why a request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// The settings are invalid, or there are none of that name.
    #[error("{0}")]
    Settings(String),
    /// The store says that the object, or the bucket, does not exist.
    #[error("the object or its bucket does not exist")]
    NotFound,
    /// The store is away, overloaded or refuses the request. A change may have happened all the same.
    #[error("{0}")]
    Failed(String),
}

impl From<object_store::Error> for StoreError {
    fn from(error: object_store::Error) -> StoreError {
        if matches!(error, object_store::Error::NotFound { .. }) {
            return StoreError::NotFound;
        }
        let text = error.to_string();
        let line = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        StoreError::Failed(line.take(MESSAGE_CHARS_MAX).collect())
    }
}

/// Failures that a simulation injects into a store in memory.
#[derive(Debug, Default)]
pub struct Faults {
    /// Requests fail without effect.
    pub is_away: AtomicBool,
    /// Changes take effect and then fail.
    pub loses_replies: AtomicBool,
}

/// An open store. Keys are relative to its prefix, with `/` between their parts. A request is retried for a few
/// seconds; callers decide whether to wait out a longer outage.
#[derive(Clone, Debug)]
pub struct Store {
    inner: Arc<dyn ObjectStore>,
    faults: Option<Arc<Faults>>,
}

impl Store {
    pub(crate) fn new(inner: Arc<dyn ObjectStore>) -> Store {
        Store { inner, faults: None }
    }

    /// An empty store in memory, for simulations.
    #[must_use]
    pub fn in_memory(faults: Arc<Faults>) -> Store {
        Store { inner: Arc::new(InMemory::new()), faults: Some(faults) }
    }

    fn inject(&self, fault: fn(&Faults) -> &AtomicBool) -> Result<(), StoreError> {
        match &self.faults {
            Some(faults) if fault(faults).load(Ordering::Relaxed) => {
                Err(StoreError::Failed("injected".into()))
            }
            _ => Ok(()),
        }
    }

    fn path(&self, key: &str) -> Result<Path, StoreError> {
        self.inject(|faults| &faults.is_away)?;
        Ok(Path::from(key))
    }

    /// Writes the concatenation of `parts` in one request, replacing any object of that key.
    ///
    /// # Errors
    /// Any [`StoreError`].
    #[env::boxed]
    pub async fn put(&self, key: &str, parts: Vec<Bytes>) -> Result<(), StoreError> {
        self.inner.put(&self.path(key)?, PutPayload::from_iter(parts)).await?;
        self.inject(|faults| &faults.loses_replies)
    }

    /// Reads a whole object.
    ///
    /// # Errors
    /// Any [`StoreError`]; [`StoreError::Failed`] if the object is longer than `bytes_max`.
    #[env::boxed]
    pub async fn get(&self, key: &str, bytes_max: u64) -> Result<Bytes, StoreError> {
        self.read(key, GetOptions::default(), bytes_max).await
    }

    /// Reads exactly `range` of an object.
    ///
    /// # Errors
    /// Any [`StoreError`]; [`StoreError::Failed`] if the object ends before the range does.
    #[env::boxed]
    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let length = range.end.saturating_sub(range.start);
        if length == 0 {
            return Ok(Bytes::new());
        }
        let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let data = self.read(key, options, length).await?;
        if data.len() as u64 != length {
            return Err(StoreError::Failed(format!("object {key} is too short")));
        }
        Ok(data)
    }

    /// Does not trust the length that the store announces.
    async fn read(&self, key: &str, options: GetOptions, bytes_max: u64) -> Result<Bytes, StoreError> {
        let reply = self.inner.get_opts(&self.path(key)?, options).await?;
        let announced = reply.range.end.saturating_sub(reply.range.start).min(bytes_max);
        let mut data = BytesMut::with_capacity(usize::try_from(announced).unwrap_or(0));
        let mut stream = reply.into_stream();
        while let Some(part) = stream.try_next().await? {
            if (data.len() + part.len()) as u64 > bytes_max {
                return Err(StoreError::Failed(format!("object {key} is longer than {bytes_max} bytes")));
            }
            data.extend_from_slice(&part);
        }
        Ok(data.freeze())
    }

    /// The length of an object.
    ///
    /// # Errors
    /// Any [`StoreError`].
    #[env::boxed]
    pub async fn size(&self, key: &str) -> Result<u64, StoreError> {
        Ok(self.inner.head(&self.path(key)?).await?.size)
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// Any [`StoreError`] but [`StoreError::NotFound`].
    #[env::boxed]
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        match self.inner.delete(&self.path(key)?).await.map_err(StoreError::from) {
            Ok(()) | Err(StoreError::NotFound) => self.inject(|faults| &faults.loses_replies),
            Err(error) => Err(error),
        }
    }

    /// Keys and lengths of up to `limit` objects below the directory `prefix`, in no particular order.
    ///
    /// # Errors
    /// Any [`StoreError`].
    #[env::boxed]
    pub async fn list(&self, prefix: &str, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        let (mut stream, mut listed) = (self.inner.list(Some(&self.path(prefix)?)).take(limit), Vec::new());
        while let Some(object) = stream.try_next().await? {
            listed.push((object.location.to_string(), object.size));
        }
        Ok(listed)
    }

    /// Checks that the credentials may write, read a range and delete, with an object whose key ends in `nonce`.
    ///
    /// # Errors
    /// Any [`StoreError`].
    #[env::boxed]
    pub async fn probe(&self, nonce: u64) -> Result<(), StoreError> {
        let key = format!("probe-{nonce:016x}");
        self.put(&key, vec![Bytes::from_static(b"plexus probe")]).await?;
        let read = self.get_range(&key, 7..12).await;
        self.delete(&key).await?;
        if read? != b"probe"[..] {
            return Err(StoreError::Failed("the store returned other bytes than were written".into()));
        }
        Ok(())
    }
}

/// The configured stores by name. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Stores(Arc<RwLock<BTreeMap<String, Store>>>);

impl Stores {
    /// The store of that name.
    ///
    /// # Errors
    /// [`StoreError::Settings`] if there is none.
    pub fn get(&self, name: &str) -> Result<Store, StoreError> {
        let store = self.0.read().get(name).cloned();
        store.ok_or_else(|| StoreError::Settings(format!("there is no object store named {name}")))
    }

    /// Replaces all stores. Requests in progress finish with the old settings.
    pub fn replace(&self, stores: BTreeMap<String, Store>) {
        *self.0.write() = stores;
    }
}
