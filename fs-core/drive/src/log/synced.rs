//! The synced marks: how far each of the engine's two queues has been durable. Format: docs/formats/log.md.
//!
//! The commit thread only notes positions in memory. A thread of its own stores and syncs them, after the records. A
//! mark can therefore lag but cannot be ahead, and a queue that ends earlier has lost a durable record.
//!
//! Positions count bytes of files, not entries. Log truncations and purges append records, so they never move a
//! position back.

use crate::MARK_DELAY;
use parking_lot::{Condvar, Mutex};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

/// The extension of each queue's files: new records, and old ones that the engine has copied.
pub(super) const QUEUES: [&str; 2] = ["raftlog", "rewrite"];
/// The file with the mark of each queue.
pub(super) const FILES: [&str; 2] = ["synced", "synced-rewrite"];
const VERSION: u8 = 1;

/// The number of a log file, and an offset in it.
pub(super) type Position = (u64, u64);

fn encode((number, offset): Position) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.extend(number.to_be_bytes());
    bytes.extend(offset.to_be_bytes());
    let checksum = crc_fast::crc32_iso_hdlc(&bytes);
    bytes.extend(checksum.to_be_bytes());
    bytes
}

/// The mark of a queue; `None` if its file is missing or torn.
pub(super) fn read(dir: &Path, queue: usize) -> Option<Position> {
    let bytes = fs::read(dir.join(FILES[queue])).ok()?;
    let field = |at: usize| bytes.get(at..)?.first_chunk::<8>().copied().map(u64::from_be_bytes);
    field(1).zip(field(9)).filter(|position| bytes.starts_with(&encode(*position)))
}

/// The ends of the records that this run has written.
#[derive(Default)]
pub(super) struct Ends {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    written: [Position; 2],
    durable: [Position; 2],
    /// `durable` has changed since the marks were stored.
    is_due: bool,
    is_closed: bool,
}

impl Ends {
    /// Notes the end of a record that is not durable yet.
    pub(super) fn note_write(&self, queue: usize, end: Position) {
        self.state.lock().written[queue] = end;
    }

    /// Notes that all records are durable.
    fn note_sync(&self) {
        let mut state = self.state.lock();
        if state.durable != state.written {
            state.durable = state.written;
            if !std::mem::replace(&mut state.is_due, true) {
                self.changed.notify_one();
            }
        }
    }

    /// Waits for a change, and then for further ones. Returns the durable ends, and whether the log is closed.
    fn wait(&self) -> ([Position; 2], bool) {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !state.is_due && !state.is_closed);
        self.changed.wait_while_for(&mut state, |state| !state.is_closed, MARK_DELAY);
        state.is_due = false;
        (state.durable, state.is_closed)
    }
}

/// The thread that stores the marks.
pub(super) struct MarkWriter {
    ends: Arc<Ends>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl MarkWriter {
    /// Creates the files, whose directory the caller must sync. They stay open, so that no mark can reach another log
    /// that takes over the directory's name.
    pub(super) fn start(dir: &Path, ends: Arc<Ends>) -> io::Result<MarkWriter> {
        let files = FILES.map(|name| {
            let opened = File::options().write(true).create(true).truncate(false).open(dir.join(name));
            // The log must also open on a full file system.
            opened.inspect_err(|error| tracing::warn!(%error, "cannot open the log's mark {name}")).ok()
        });
        let of_thread = ends.clone();
        let thread = env::threads::spawn("log-marks", move || store(&of_thread, &files))?;
        Ok(MarkWriter { ends, thread: Mutex::new(Some(thread)) })
    }

    /// Call when all records that were written are durable. Does no I/O.
    pub(super) fn note_sync(&self) {
        self.ends.note_sync();
    }

    /// Stores the marks at once, and ends the thread. Blocks on the disk.
    pub(super) fn close(&self) {
        self.ends.state.lock().is_closed = true;
        self.ends.changed.notify_one();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}

impl Drop for MarkWriter {
    fn drop(&mut self) {
        self.close();
    }
}

/// After a failure, a mark lags until the log changes again.
fn store(ends: &Ends, files: &[Option<File>; 2]) {
    let (mut stored, mut has_warned) = ([Position::default(); 2], false);
    loop {
        let (durable, is_closed) = ends.wait();
        for ((file, stored), end) in files.iter().zip(&mut stored).zip(durable) {
            let Some(file) = file.as_ref().filter(|_| *stored != end) else { continue };
            match file.write_all_at(&encode(end), 0).and_then(|()| file.sync_data()) {
                Ok(()) => *stored = end,
                Err(error) if !has_warned => {
                    tracing::warn!(%error, "cannot store how far the log is durable; will retry");
                    has_warned = true;
                }
                Err(_) => {}
            }
        }
        if is_closed {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_frozen() {
        assert_eq!(encode((2, 3)), [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 249, 182, 67, 194]);
    }
}
