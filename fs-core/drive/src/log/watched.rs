//! A file system that remembers the first failed sync, and that writes what it allocates.
//!
//! The engine panics where a sync fails. Here it is told that all is well, and the commit thread,
//! which looks at [`Failed`] before it acknowledges anything, poisons the log. Nothing is removed or begun from then on:
//! the engine takes the copies that it has made for durable.
//!
//! The engine takes whatever it cannot read of the last file for a torn tail. So a file is not cut of which a read has failed.
//! And it takes a file that it cannot look at for none, and would begin it anew. So it has to open all that were listed before it does anything else.
//!
//! Space that was allocated and never written is written for the first time with a record, and then every sync has the file
//! system below write down that it is used now: another write and another flush of the drive. So it is filled with zeros first.
//!
//! Files are used again, and what was in them has often left the system's memory. Where a record ends within a block, the system would
//! read the rest of that block from the drive first. So the last block of a record is written whole.

use super::synced::{Ends, QUEUES};
use parking_lot::Mutex;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use std::io::{Error, ErrorKind, Read, Result, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use types::limits::BLOCK_BYTES;

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// The first failure, once there is one.
#[derive(Clone, Default)]
pub(super) struct Failed(Arc<OnceLock<String>>);

impl Failed {
    pub(super) fn reason(&self) -> Option<String> {
        self.0.get().cloned()
    }

    pub(super) fn set(&self, reason: String) {
        let _ = self.0.set(reason);
    }

    fn has_not(&self) -> Result<()> {
        self.reason().map_or(Ok(()), |reason| Err(Error::other(reason)))
    }
}

pub(super) struct Watched<F> {
    inner: Arc<F>,
    failed: Failed,
    /// Files that are there, and that the engine has not opened yet.
    unseen: Mutex<Vec<PathBuf>>,
    ends: Arc<Ends>,
}

impl<F> Watched<F> {
    pub(super) fn new(inner: Arc<F>, failed: Failed, listed: Vec<PathBuf>, ends: Arc<Ends>) -> Watched<F> {
        Watched { inner, failed, unseen: Mutex::new(listed), ends }
    }

    fn has_seen_all(&self) -> Result<()> {
        let overlooked = |file: &PathBuf| Err(Error::other(format!("cannot stat {}", file.display())));
        self.unseen.lock().first().map_or(Ok(()), overlooked)
    }

    fn may_change(&self) -> Result<()> {
        self.has_seen_all().and(self.failed.has_not())
    }
}

/// The index in [`QUEUES`] of a file's queue, and the file's number.
fn file_id(path: &Path) -> Option<(usize, u64)> {
    let queue = QUEUES.iter().position(|queue| path.extension().is_some_and(|it| it == *queue))?;
    Some((queue, path.file_stem()?.to_str()?.parse().ok()?))
}

pub(super) struct WatchedHandle<H> {
    file_id: Option<(usize, u64)>,
    inner: Arc<H>,
    failed: Failed,
    /// A read of this file.
    unread: Failed,
}

pub(super) struct WatchedReader<R> {
    inner: R,
    unread: Failed,
}

pub(super) struct WatchedWriter<W> {
    inner: W,
    /// Bytes that the file has.
    size: usize,
    file_id: Option<(usize, u64)>,
    ends: Arc<Ends>,
}

impl<H: Handle> Handle for WatchedHandle<H> {
    fn truncate(&self, offset: usize) -> Result<()> {
        self.unread.has_not()?;
        self.inner.truncate(offset)
    }

    fn file_size(&self) -> Result<usize> {
        self.inner.file_size()
    }

    fn sync(&self) -> Result<()> {
        // After a failure the kernel may call dirty pages clean: a second sync proves nothing.
        if self.failed.0.get().is_none()
            && let Err(e) = self.inner.sync()
        {
            tracing::error!(error = %e, "a sync of the log failed");
            let _ = self.failed.0.set(format!("a sync failed: {e}"));
        }
        Ok(())
    }
}

impl<R: Read> Read for WatchedReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> Result<usize> {
        self.inner.read(buf).inspect_err(|e| {
            if e.kind() != ErrorKind::Interrupted {
                let _ = self.unread.0.set(format!("a read failed: {e}"));
            }
        })
    }
}

impl<R: Seek> Seek for WatchedReader<R> {
    fn seek(&mut self, pos: SeekFrom) -> Result<u64> {
        self.inner.seek(pos)
    }
}

impl<W: Write + Seek> Write for WatchedWriter<W> {
    fn write(&mut self, buf: &[u8]) -> Result<usize> {
        self.inner.write(buf)
    }

    /// Writes zeros behind a record to the end of its last block, as nothing there is of use. But not behind the file's header: that is written
    /// before the file's new name is durable, and under the old name the rest still counts.
    fn write_all(&mut self, buf: &[u8]) -> Result<()> {
        let begin = self.inner.stream_position()? as usize;
        let end = begin + buf.len();
        // A file's header is no record, and the engine does not always sync it.
        if let Some((queue, number)) = self.file_id.filter(|_| begin > 0) {
            self.ends.note_write(queue, (number, end as u64));
        }
        let last_block = (end / BLOCK_BYTES * BLOCK_BYTES).max(begin);
        let block_end = end.next_multiple_of(BLOCK_BYTES);
        if begin == 0 || block_end > self.size {
            return self.inner.write_all(buf);
        }
        let (whole, rest) = buf.split_at(last_block - begin);
        self.inner.write_all(whole)?;
        let mut block = [0; BLOCK_BYTES];
        block[..rest.len()].copy_from_slice(rest);
        self.inner.write_all(&block[..block_end - last_block])?;
        self.inner.seek(SeekFrom::Start(end as u64))?;
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        self.inner.flush()
    }
}

impl<W: Write + Seek> WatchedWriter<W> {
    fn fill(&mut self, offset: usize, size: usize) -> Result<()> {
        self.inner.seek(SeekFrom::Start(offset as u64))?;
        let mut left = size;
        while left > 0 {
            let some = left.min(ZEROS.len());
            self.inner.write_all(&ZEROS[..some])?;
            left -= some;
        }
        Ok(())
    }
}

impl<W: Seek> Seek for WatchedWriter<W> {
    fn seek(&mut self, pos: SeekFrom) -> Result<u64> {
        self.inner.seek(pos)
    }
}

impl<W: WriteExt + Write + Seek> WriteExt for WatchedWriter<W> {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.inner.truncate(offset)?;
        self.size = offset;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        self.inner.allocate(offset, size)?;
        self.size = self.size.max(offset + size);
        let at = self.inner.stream_position()?;
        let filled = self.fill(offset, size);
        self.inner.seek(SeekFrom::Start(at))?;
        filled
    }
}

impl<F: FileSystem> FileSystem for Watched<F> {
    type Handle = WatchedHandle<F::Handle>;
    type Reader = WatchedReader<F::Reader>;
    type Writer = WatchedWriter<F::Writer>;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<Self::Handle> {
        self.may_change()?;
        let file_id = file_id(path.as_ref());
        let inner = Arc::new(self.inner.create(path)?);
        Ok(WatchedHandle { file_id, inner, failed: self.failed.clone(), unread: Failed::default() })
    }

    fn open<P: AsRef<Path>>(&self, path: P, perm: Permission) -> Result<Self::Handle> {
        self.unseen.lock().retain(|file| file != path.as_ref());
        let file_id = file_id(path.as_ref());
        let inner = Arc::new(self.inner.open(path, perm)?);
        Ok(WatchedHandle { file_id, inner, failed: self.failed.clone(), unread: Failed::default() })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        self.may_change()?;
        self.inner.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        self.may_change()?;
        self.inner.rename(from, to)
    }

    fn new_reader(&self, handle: Arc<Self::Handle>) -> Result<Self::Reader> {
        self.has_seen_all()?;
        Ok(WatchedReader {
            inner: self.inner.new_reader(handle.inner.clone())?,
            unread: handle.unread.clone(),
        })
    }

    fn new_writer(&self, handle: Arc<Self::Handle>) -> Result<Self::Writer> {
        let size = handle.inner.file_size()?;
        Ok(WatchedWriter {
            inner: self.inner.new_writer(handle.inner.clone())?,
            size,
            file_id: handle.file_id,
            ends: self.ends.clone(),
        })
    }
}
