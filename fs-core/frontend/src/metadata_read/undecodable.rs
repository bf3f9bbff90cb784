//! The undecodable records that this owner's reads have met, and reads that go on without them.
//!
//! A query that meets such a record runs again, on a map that hides it and reports its key. Other queries pay nothing.

use crate::{ShardsView, View};
use bytes::Bytes;
use map::{MapError, OrderedMap, Reads, Visit};
use metadata::MetadataError;
use namespace::queries::{Answer, QueryError};
use namespace::undecodable::{Decodable, is_inconsistent};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::FileId;

const RECORDS_MAX: usize = 1024;

/// The key of each record, with the file that needs it, if that is known.
#[derive(Default)]
pub(crate) struct Undecodable(Mutex<BTreeMap<Vec<u8>, Option<FileId>>>);

impl Undecodable {
    /// Runs `query`, and notes the record if it fails because of one.
    pub(crate) fn report<T>(
        &self,
        map: &dyn OrderedMap,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Answer<T> {
        let found = query(map);
        if is_inconsistent(&found) {
            drop(self.hiding(map, query));
        }
        found
    }

    /// Runs `query`. Returns `None` if it needs an undecodable record.
    pub(crate) fn unless_damaged<T>(
        &self,
        map: &dyn OrderedMap,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Answer<Option<T>> {
        let found = self.report(map, query);
        if is_inconsistent(&found) { Ok(None) } else { found.map(Some) }
    }

    /// Runs `query` as if the undecodable records did not exist. Nothing may be freed because a record is absent.
    pub(crate) fn skip<T>(
        &self,
        map: &dyn OrderedMap,
        query: impl Fn(&dyn OrderedMap) -> Answer<T>,
    ) -> Answer<T> {
        self.retry(query(map), map, query)
    }

    /// Returns `first`, or, if that has met an undecodable record, what `again` finds without these records.
    pub(crate) fn retry<T>(
        &self,
        first: Answer<T>,
        map: &dyn OrderedMap,
        again: impl FnOnce(&dyn OrderedMap) -> Answer<T>,
    ) -> Answer<T> {
        if !is_inconsistent(&first) {
            return first;
        }
        match self.hiding(map, again) {
            // It needs the record, which must not pass for a deleted one.
            Err(QueryError::Fs(_)) => first,
            found => found,
        }
    }

    /// A view on which every query skips the undecodable records.
    pub(crate) fn skipping_view(self: &Arc<Self>, view: View) -> View {
        Box::new(SkippingView { view, undecodable: self.clone() })
    }

    pub(crate) fn records(&self) -> BTreeMap<Vec<u8>, Option<FileId>> {
        self.0.lock().clone()
    }

    /// Whether `file` is known to need such a record.
    pub(crate) fn affects(&self, file: FileId) -> bool {
        self.0.lock().values().any(|known| *known == Some(file))
    }

    /// The record has been repaired or deleted.
    pub(crate) fn remove(&self, key: &[u8]) {
        self.0.lock().remove(key);
    }

    fn hiding<T>(&self, map: &dyn OrderedMap, query: impl FnOnce(&dyn OrderedMap) -> T) -> T {
        let note = |key: &[u8], file: Option<FileId>| self.note(key, file);
        query(&Decodable::new(map, &note))
    }

    fn note(&self, key: &[u8], file: Option<FileId>) {
        let mut records = self.0.lock();
        if let Some(known) = records.get_mut(key) {
            *known = known.or(file);
        } else if records.len() < RECORDS_MAX {
            tracing::error!(key = %key.escape_ascii(), ?file, "a metadata record cannot be decoded");
            records.insert(key.to_vec(), file);
        }
    }
}

struct SkippingView {
    view: View,
    undecodable: Arc<Undecodable>,
}

impl OrderedMap for SkippingView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.undecodable.hiding(&self.view, |map| map.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.undecodable.hiding(&self.view, |map| map.scan(from, to, visit))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), MapError> {
        self.undecodable.hiding(&self.view, |map| map.scan_back(from, to, visit))
    }
}

#[env::boxed]
impl ShardsView for SkippingView {
    fn asked(&self) -> usize {
        self.view.asked()
    }

    async fn ask_all(&self) -> Result<(), MetadataError> {
        self.view.ask_all().await
    }

    async fn ask_own(&self) -> Result<(), MetadataError> {
        self.view.ask_own().await
    }

    async fn fetch(&self) -> Result<(), MapError> {
        self.view.fetch().await
    }

    fn forget(&self) {
        self.view.forget();
    }

    fn older(&self, reads: Reads) -> Option<Reads> {
        self.view.older(reads)
    }

    fn again(&self) -> View {
        self.undecodable.skipping_view(self.view.again())
    }
}
