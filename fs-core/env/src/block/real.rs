//! Opening a real file: preallocation, direct I/O, choice of the engine.

use super::joined::JoinedFile;
use super::pool::PoolFile;
use super::uring::UringFile;
use super::{BlockError, Engine, SharedBlockFile, files};
use crate::space;
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::limits::BLOCK_BYTES;

/// How to open a real block file.
#[derive(Clone, Debug)]
pub struct OpenBlockFile {
    /// Its first file.
    pub path: PathBuf,
    /// Create it with this many bytes, preallocated; an existing file is refused. `None` opens what is there.
    pub create: Option<u64>,
    /// The engine.
    pub engine: Engine,
}

impl OpenBlockFile {
    /// Opens or creates the file. Blocks: call it where that does no harm.
    ///
    /// # Errors
    /// [`BlockError::Io`] with what the file system said (`ENOSPC` when the space is not there),
    /// [`BlockError::BadRange`] for a length that is no multiple of 4 KiB.
    pub fn open(&self) -> Result<SharedBlockFile, BlockError> {
        if let Some(length) = self.create {
            self.preallocate(length)?;
        }
        let first = open_direct(&self.path)?;
        let mut length = first.metadata().map_err(|e| BlockError::io("stat", &e))?.len();
        if length == 0 || !length.is_multiple_of(BLOCK_BYTES as u64) {
            return Err(BlockError::BadRange { offset: 0, length });
        }
        let mut parts = vec![self.start_engine(first, length)?];
        loop {
            let next = files::name(&self.path, length);
            // An interrupted growth may have left a last file without a whole block.
            let held = space::held(&next).map_err(|e| BlockError::io("stat", &e))?;
            let bytes = held - held % BLOCK_BYTES as u64;
            if bytes == 0 {
                break;
            }
            parts.push(self.start_engine(open_direct(&next)?, bytes)?);
            length += bytes;
        }
        if parts.len() == 1 { Ok(parts.remove(0)) } else { Ok(Arc::new(JoinedFile::new(parts))) }
    }

    fn start_engine(&self, file: File, length: u64) -> Result<SharedBlockFile, BlockError> {
        match self.engine {
            Engine::Pool => Ok(Arc::new(PoolFile::new(file, length))),
            Engine::Uring => Ok(Arc::new(UringFile::new(file, length)?)),
            Engine::Auto => {
                let spare = file.try_clone().map_err(|e| BlockError::io("dup", &e))?;
                match UringFile::new(file, length) {
                    Ok(uring) => Ok(Arc::new(uring)),
                    Err(error) => {
                        tracing::warn!(path = %self.path.display(), %error, "io_uring is unavailable: using threads for I/O");
                        Ok(Arc::new(PoolFile::new(spare, length)))
                    }
                }
            }
        }
    }

    fn preallocate(&self, length: u64) -> Result<(), BlockError> {
        if length == 0 || !length.is_multiple_of(BLOCK_BYTES as u64) {
            return Err(BlockError::BadRange { offset: 0, length });
        }
        File::create_new(&self.path).map_err(|e| BlockError::io("create", &e))?;
        let allocate = || -> io::Result<()> {
            let file_bytes_max = files::file_bytes_max(&self.path, length)?;
            // Otherwise file after file would fill the file system before the error comes.
            if length > file_bytes_max && length > space::free(&self.path)? {
                return Err(rustix::io::Errno::NOSPC.into());
            }
            files::resize(&self.path, length, file_bytes_max)
        };
        let made = allocate().map_err(|e| BlockError::io("fallocate", &e));
        // The files are ours, made a moment ago: do not leave them in the way of the next try.
        if made.is_err()
            && let Err(error) = files::remove(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a partially created file");
        }
        made
    }
}

/// With O_DIRECT; without it where the file system has none (some tmpfs, overlays).
fn open_direct(path: &Path) -> Result<File, BlockError> {
    let open = |flags: OFlags| {
        let flags = i32::try_from(flags.bits()).unwrap_or(0);
        OpenOptions::new().read(true).write(true).custom_flags(flags).open(path)
    };
    match open(OFlags::DIRECT) {
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::INVAL.raw_os_error()) => {
            tracing::warn!(path = %path.display(), "no direct I/O on this file system");
            open(OFlags::empty()).map_err(|e| BlockError::io("open", &e))
        }
        result => result.map_err(|e| BlockError::io("open", &e)),
    }
}
