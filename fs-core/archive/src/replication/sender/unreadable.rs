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

/// Sorts ranges, and joins those that touch. While they are too many for the list, it also joins a file's ranges across
/// ever larger gaps. The data in such a gap stay readable at the copy, but are sent again in each transfer.
fn coalesce(ranges: &mut Vec<FileRange>) {
    ranges.sort_unstable();
    for gap in std::iter::once(0).chain((0..u64::BITS).map(|bits| 1_u64 << bits)) {
        ranges.dedup_by(|next, kept| {
            let is_near = next.0 == kept.0 && next.1.offset <= kept.1.end.saturating_add(gap);
            if is_near {
                kept.1.end = kept.1.end.max(next.1.end);
            }
            is_near
        });
        if ranges.len() <= RANGES_MAX {
            break;
        }
    }
}

/// The index of the part, among `count`, with which the transfer of `epoch` begins its retries. It differs between
/// transfers, so that parts that are slow to fail starve no others. Multiples of the golden ratio spread evenly.
fn first_retry(epoch: u64, count: usize) -> usize {
    let fraction = epoch.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((u128::from(fraction) * count as u128) >> u64::BITS) as usize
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
            Err(_) => {
                Err(self.blocked(ranges, &format!("more than {RANGES_MAX} files are unreadable")).await)
            }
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
            let version = types::Feature::MissingBlocks.version();
            let why = format!("the receiver needs cluster version {version} to go on without it");
            return Err(self.blocked(&[(ino, range)], &why).await);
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
        let (fs, mut parts) = (FsId::snapshot(self.span.new), Vec::<FileRange>::new());
        for (ino, range) in std::mem::take(listed) {
            for (extent, _) in
                self.files.snapshots().written_extents(FileId { fs, ino }, range, false).await?
            {
                parts.extend(messages(vec![(ino, extent)]).into_iter().flatten());
            }
        }
        let (first, mut wasted) = (first_retry(self.epoch, parts.len()), Duration::ZERO);
        parts.rotate_left(first);
        for (ino, range) in parts {
            let begun = Instant::now();
            if wasted >= RETRY_TIME || !self.try_data(ino.slot(), vec![(ino, range)]).await? {
                wasted += begun.elapsed();
                listed.push((ino, range));
            }
        }
        coalesce(listed);
        self.store_list(listed).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ByteRange, InodeId};

    #[test]
    fn every_part_is_retried_first_in_some_transfer() {
        assert_eq!(first_retry(7, 0), 0);
        for epochs_per_transfer in 1..=6 {
            let firsts: std::collections::BTreeSet<usize> =
                (0..40).map(|transfer| first_retry(transfer * epochs_per_transfer, 10)).collect();
            assert!(firsts.into_iter().eq(0..10));
        }
    }

    #[test]
    fn the_scattered_ranges_of_one_file_fit_into_the_list() {
        let (file, count) = (InodeId(9), RANGES_MAX as u64);
        let mut ranges: Vec<FileRange> = (0..count).map(|at| (file, ByteRange::new(at * 20, 10))).collect();
        coalesce(&mut ranges);
        assert_eq!(ranges.len(), RANGES_MAX);
        let others = [(file, ByteRange::new(1 << 40, 10)), (InodeId(10), ByteRange::new(0, 10))];
        ranges.extend(others);
        coalesce(&mut ranges);
        assert_eq!(ranges, [(file, ByteRange::new(0, count * 20 - 10)), others[0], others[1]]);
    }
}
