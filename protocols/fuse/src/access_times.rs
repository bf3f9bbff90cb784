//! `-o relatime`. The kernel leaves access times to a FUSE file system, so the first read of an open sets the time if
//! the old one is a day old, or not later than the last change.

use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Once;
use std::time::{SystemTime, UNIX_EPOCH};
use types::{Attr, Feature, FileId, FsError, NeedsUpgrade};
use vfs::{Ctx, NoteRead, OpenId, Vfs};

const DAY_SECONDS: i64 = 86_400;

/// The opens whose next read sets the access time.
#[derive(Default)]
pub(crate) struct AccessTimes(Mutex<HashSet<u64>>);

impl AccessTimes {
    pub(crate) fn opened(&self, open: OpenId, attr: &Attr) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs().cast_signed());
        let is_due =
            attr.atime <= attr.mtime.max(attr.ctime) || now.saturating_sub(attr.atime.seconds) >= DAY_SECONDS;
        if is_due && attr.file.fs.is_live() {
            self.0.lock().insert(open.0);
        }
    }

    /// Whether the open was due. It is not afterwards.
    pub(crate) fn take(&self, open: OpenId) -> bool {
        self.0.lock().remove(&open.0)
    }
}

/// A failure does not fail the read.
pub(crate) async fn note_read(vfs: &dyn Vfs, ctx: &Ctx, file: FileId) {
    static WARNING: Once = Once::new();
    match vfs.note_read(ctx, NoteRead { file }).await {
        Ok(()) => {}
        Err(FsError::NotSupported) => {
            WARNING.call_once(|| tracing::warn!("{}", NeedsUpgrade(Feature::AccessTimes)));
        }
        Err(error) => tracing::debug!(%file, %error, "cannot set the access time"),
    }
}
