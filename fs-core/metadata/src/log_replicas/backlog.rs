//! The writes that have not been sent to one log replica yet.

use drive::log::LogWrite;

/// A backlog of so many writes or bytes is flushed at once.
const WRITES_MAX: usize = 16;
const BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Backlog {
    /// Each with the number of the last write that is in it.
    writes: Vec<(u64, LogWrite)>,
    bytes: usize,
}

fn only_appends(write: &LogWrite) -> bool {
    let LogWrite { cut_from, entries: _, marks, purge_to } = write;
    cut_from.is_none() && marks.is_empty() && purge_to.is_none()
}

impl Backlog {
    /// Entries that follow one another become one write: all shards share the queue of a drive's log.
    pub(super) fn add(&mut self, sequence: u64, write: &LogWrite) {
        self.bytes += write.bytes();
        match self.writes.last_mut() {
            Some((last, before)) if only_appends(before) && only_appends(write) => {
                before.entries.extend_from_slice(&write.entries);
                *last = sequence;
            }
            _ => self.writes.push((sequence, write.clone())),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.writes.len() >= WRITES_MAX || self.bytes >= BYTES_MAX
    }

    pub(super) fn into_writes(self) -> Vec<(u64, LogWrite)> {
        self.writes
    }
}
