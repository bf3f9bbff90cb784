//! Ranges that the source cannot read: the copy records them as missing, and every later transfer tries them again.

use super::{Request, Transfer, messages};
use crate::{ArchiveError, Result};
use bytes::Bytes;
use frontend::Delivery;
use namespace::replica::missing::{RANGES_MAX, set_list};
use namespace::replica::{Change, FileRange};
use std::time::Duration;
use tokio::time::Instant;
use types::{FileId, FsId};

/// The time that one transfer spends on ranges that are still unreadable.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// Sorts ranges, and joins those that touch.
fn coalesce(ranges: &mut Vec<FileRange>) {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.0 == kept.0 && next.1.offset <= kept.1.end;
        if touches {
            kept.1.end = kept.1.end.max(next.1.end);
        }
        touches
    });
}

impl Transfer {
    async fn change(&self, change: Change) -> Result<()> {
        let (epoch, slot) = (self.epoch, change.ino().slot());
        let delivery = Delivery { epoch, slot, position: None, records: vec![change], ranges: Vec::new() };
        self.request(Request::Deliver(delivery), Bytes::new()).await
    }

    async fn blocked(&self, ranges: &[FileRange], why: &str) -> ArchiveError {
        let names = self.files.snapshots().name_files(FsId::snapshot(self.span.new), ranges).await;
        let names = if names.is_empty() { "a deleted file".to_owned() } else { names.join(", ") };
        ArchiveError::Blocked(format!(
            "cannot read {names}, and {why}: restore or delete the unreadable files"
        ))
    }

    async fn store_list(&self, ranges: &[FileRange]) -> Result<()> {
        match set_list(ranges) {
            Ok(change) => self.change(change).await,
            Err(_) => Err(self.blocked(ranges, &format!("more than {RANGES_MAX} ranges are missing")).await),
        }
    }

    /// Lists the range before it marks it, so that no missing extent is ever unlisted.
    pub(super) async fn mark_missing(&self, (ino, range): FileRange) -> Result<()> {
        // The data return with their store, but the copy's snapshot would lack them for good.
        let file = FileId { fs: FsId::snapshot(self.span.new), ino };
        if self.files.snapshots().awaits_store(file, range).await? {
            return Err(types::FsError::Io.into());
        }
        let mut missing = self.missing.lock().await;
        let Some(listed) = missing.as_mut() else {
            let why = "the receiver needs cluster version 13 to go on without it";
            return Err(self.blocked(&[(ino, range)], why).await);
        };
        listed.push((ino, range));
        coalesce(listed);
        self.store_list(listed).await?;
        self.change(Change::Missing { ino, range }).await
    }

    /// Sends what the snapshot has in the ranges that the copy lacks. The diff removes the rest of those ranges.
    pub(super) async fn retry_missing(&self) -> Result<()> {
        let mut missing = self.missing.lock().await;
        let Some(listed) = missing.as_mut().filter(|listed| !listed.is_empty()) else { return Ok(()) };
        let (fs, mut wasted) = (FsId::snapshot(self.span.new), Duration::ZERO);
        for (ino, range) in std::mem::take(listed) {
            for (extent, _) in
                self.files.snapshots().written_extents(FileId { fs, ino }, range, false).await?
            {
                for part in messages(vec![(ino, extent)]) {
                    let begun = Instant::now();
                    if wasted >= RETRY_TIME || !self.try_data(ino.slot(), part.clone()).await? {
                        wasted += begun.elapsed();
                        listed.extend(part);
                    }
                }
            }
            coalesce(listed);
        }
        self.store_list(listed).await
    }
}
