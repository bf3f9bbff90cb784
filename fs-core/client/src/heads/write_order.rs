//! Serializes overlapping writes of a head session, so that it retains them in the order in which the owner
//! applied them. A mount needs none of this: its kernel serializes writes, and its FUSE head those of killed callers.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;
use types::{ByteRange, FileId};

/// The writes that are in flight or queued.
#[derive(Default)]
pub(super) struct WriteOrder {
    table: Mutex<Table>,
    finished: Notify,
}

#[derive(Default)]
struct Table {
    next: u64,
    /// The number and range of each write, in order of arrival.
    files: HashMap<FileId, Vec<(u64, ByteRange)>>,
}

/// Keeps later overlapping writes waiting.
pub(super) struct WriteTurn {
    order: Arc<WriteOrder>,
    file: FileId,
    number: u64,
}

impl WriteOrder {
    /// Waits until all earlier writes that overlap `range` have finished.
    pub(super) async fn turn(self: &Arc<Self>, file: FileId, range: ByteRange) -> WriteTurn {
        let number = {
            let table = &mut *self.table.lock();
            table.next += 1;
            table.files.entry(file).or_default().push((table.next, range));
            table.next
        };
        let turn = WriteTurn { order: self.clone(), file, number };
        let blocks = |(other, bytes): &(u64, ByteRange)| *other < number && bytes.overlaps(&range);
        loop {
            let finished = self.finished.notified();
            if !self.table.lock().files.get(&file).is_some_and(|writes| writes.iter().any(blocks)) {
                return turn;
            }
            finished.await;
        }
    }
}

impl Drop for WriteTurn {
    fn drop(&mut self) {
        let mut table = self.order.table.lock();
        if let Some(writes) = table.files.get_mut(&self.file) {
            writes.retain(|(number, _)| *number != self.number);
            if writes.is_empty() {
                table.files.remove(&self.file);
            }
        }
        drop(table);
        self.order.finished.notify_waiters();
    }
}
