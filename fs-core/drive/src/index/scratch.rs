//! The file that holds the segments of an index that are not in memory. It has no name, and ends with the process.

use super::Located;
use super::record::{Reader, write};
use crc_fast::crc32_iscsi;
use env::BlockError;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use types::limits::BLOCK_BYTES;

/// The file is created when it is first written. The lock is never held during I/O.
#[derive(Default)]
pub(super) struct Scratch(Mutex<Space>);

#[derive(Default)]
struct Space {
    file: Option<Arc<File>>,
    end: u64,
    /// The offsets of unused places, by their blocks.
    free: BTreeMap<usize, Vec<u64>>,
}

/// A segment in the file. Its place is reused only after the last reader has dropped it.
pub(super) struct Stored {
    scratch: Arc<Scratch>,
    offset: u64,
    length: usize,
    checksum: u32,
    pub(super) chunks: usize,
}

impl Scratch {
    /// Writes chunks, which are in order. Calls must not overlap.
    pub(super) fn store(self: &Arc<Self>, directory: &Path, chunks: &[Located]) -> io::Result<Stored> {
        let (mut bytes, mut before) = (Vec::new(), None);
        for chunk in chunks {
            write(before.replace(chunk), chunk, &mut bytes);
        }
        let file = match self.file() {
            Some(file) => file,
            None => Arc::new(tempfile::tempfile_in(directory)?),
        };
        let (length, checksum, blocks) =
            (bytes.len(), crc32_iscsi(&bytes), bytes.len().div_ceil(BLOCK_BYTES));
        // Whole blocks, so that the kernel need not read the last one first.
        bytes.resize(blocks * BLOCK_BYTES, 0);
        let offset = {
            let mut space = self.0.lock();
            let reused = space.free.get_mut(&blocks).and_then(Vec::pop);
            let offset = reused.unwrap_or(space.end);
            space.end = space.end.max(offset + bytes.len() as u64);
            space.file = Some(file.clone());
            offset
        };
        let stored = Stored { scratch: self.clone(), offset, length, checksum, chunks: chunks.len() };
        file.write_all_at(&bytes, offset)?;
        Ok(stored)
    }

    pub(super) fn file(&self) -> Option<Arc<File>> {
        self.0.lock().file.clone()
    }

    pub(super) fn close(&self) {
        let file = self.0.lock().file.take();
        drop(file);
    }
}

impl Stored {
    pub(super) fn read(&self) -> Result<Vec<Located>, BlockError> {
        let failed = |message: String| BlockError::Io { operation: "read the chunk index", code: 0, message };
        let (file, mut bytes) = (self.scratch.file().ok_or(BlockError::Gone)?, vec![0; self.length]);
        file.read_exact_at(&mut bytes, self.offset).map_err(|error| failed(error.to_string()))?;
        if crc32_iscsi(&bytes) != self.checksum {
            return Err(failed("its checksum is wrong".to_owned()));
        }
        Ok(Reader::new(&bytes).collect())
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        self.scratch.0.lock().free.entry(self.length.div_ceil(BLOCK_BYTES)).or_default().push(self.offset);
    }
}
