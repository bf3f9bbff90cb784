//! Buffers a chown that changes nothing, which tar makes for each file when it runs as root.
//!
//! On a file with unsynced data, the daemon does not make such a chown durable either. The reply has the old ctime and
//! no lease, and any request for attributes flushes first.

use super::WriteBehind;
use super::file::Version;
use crate::attr_cache::{Asked, AttrCache};
use std::sync::atomic::Ordering;
use types::{Attr, FileId};
use vfs::{Ctx, SetAttrOf};

impl WriteBehind {
    /// A mark for [`Self::attributes_set`], to take before the file is flushed.
    pub(crate) fn version(&self, file: FileId) -> Option<Version> {
        self.table.lock().files.get(&file)?.version()
    }

    /// Records the reply to a change of attributes. The kernel sends those of one file one at a time.
    pub(crate) fn attributes_set(&self, attr: &Attr, version: Version, asked: Asked) {
        if let Some(of) = self.table.lock().files.get_mut(&attr.file) {
            of.last_set = Some(Box::new((attr.clone(), version, asked)));
        }
    }

    /// Returns the file's attributes if the request has been buffered.
    pub(crate) fn keep_chown(&self, ctx: &Ctx, request: &SetAttrOf, cache: &AttrCache) -> Option<Attr> {
        let (file, set) = (request.file, &request.set);
        let (attr, version, asked) = *self.table.lock().files.get_mut(&file)?.last_set.take()?;
        // The delegation of a closed file may be returned at any moment.
        if request.if_ctime.is_some()
            || !cache.is_unchanged(asked, file)
            || !self.closes_with(file).is_empty()
        {
            return None;
        }
        let mut table = self.table.lock();
        if table.pauses > 0 || !table.files.get_mut(&file)?.keep_chown(ctx, set, &attr, version) {
            return None;
        }
        self.waiting.fetch_add(1, Ordering::Release);
        self.news.notify_one();
        Some(attr)
    }
}
