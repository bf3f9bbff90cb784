//! The files that make up one block file, which may be longer than its file system lets a file be.
//!
//! The first file is `NAME`. Each further file is `NAME.OFFSET`, where OFFSET is the sum of the lengths of the files
//! before it, in decimal. A missing or short file therefore ends the block file, and never shifts the later bytes.

use crate::{durable, space};
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use types::limits::BLOCK_BYTES;

/// The length of a file where one file is not enough. A file of ext4 ends at 16 TiB less 4 KiB.
const SPLIT_BYTES: u64 = (16 << 40) - (1 << 30);

/// The file that begins at byte `start` of the block file `path`.
#[must_use]
pub fn name(path: &Path, start: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if start > 0 {
        name.push(format!(".{start}"));
    }
    name.into()
}

/// All files of the block file `path` in order, with their offsets. Files behind a missing one are listed too.
///
/// # Errors
/// Those of the file system. A missing directory has no files.
pub fn list(path: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let found = entry?.file_name();
        let start: u64 = Path::new(&found).extension().and_then(|it| it.to_str()?.parse().ok()).unwrap_or(0);
        let file = name(path, start);
        if start.is_multiple_of(BLOCK_BYTES as u64) && file.file_name() == Some(found.as_os_str()) {
            files.push((start, file));
        }
    }
    files.sort();
    Ok(files)
}

/// The file in which a range of the block file `path` begins, and the part of the range in that file.
#[must_use]
pub fn locate(path: &Path, range: Range<u64>) -> (PathBuf, Range<u64>) {
    let starts: Vec<u64> = list(path).unwrap_or_default().into_iter().map(|(start, _)| start).collect();
    let (before, after) = starts.split_at(starts.partition_point(|start| *start <= range.start));
    let start = before.last().copied().unwrap_or(0);
    let end = after.first().map_or(range.end, |next| range.end.min(*next));
    (name(path, start), range.start - start..end - start)
}

/// How long a file may be when the block file `path` gets `length` bytes. The result is below `length` only if the
/// file system cannot have one file of that length.
///
/// # Errors
/// Those of the file system. `path` must exist.
pub fn file_bytes_max(path: &Path, length: u64) -> io::Result<u64> {
    if length <= SPLIT_BYTES {
        return Ok(SPLIT_BYTES);
    }
    // Linux refuses to seek beyond the largest file that a file system can have.
    match File::open(path)?.seek(SeekFrom::Start(length)) {
        Ok(_) => Ok(length),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(SPLIT_BYTES),
        Err(error) => Err(error),
    }
}

/// Durably gives the block file `path` exactly `length` preallocated bytes. No file grows beyond `file_bytes_max`,
/// which is a positive multiple of 4 KiB. A failure or a crash keeps the bytes below the old and the new length.
///
/// # Errors
/// Those of the file system.
pub fn resize(path: &Path, length: u64, file_bytes_max: u64) -> io::Result<()> {
    remove_from(path, length.max(1))?;
    let mut start = 0;
    while start < length {
        let file = name(path, start);
        let held = space::held(&file)?;
        let is_followed = held > 0 && name(path, start + held).try_exists()?;
        let bytes = (length - start).min(if is_followed { held } else { held.max(file_bytes_max) });
        space::hold(&file, bytes)?;
        File::open(&file)?.sync_all()?;
        start += bytes;
    }
    durable::sync_parent(path)
}

/// Removes all files of the block file `path`, if there are any. The first file goes last.
///
/// # Errors
/// Those of the file system.
pub fn remove(path: &Path) -> io::Result<()> {
    remove_from(path, 0)
}

fn remove_from(path: &Path, offset: u64) -> io::Result<()> {
    list(path)?
        .iter()
        .rev()
        .filter(|(start, _)| *start >= offset)
        .try_for_each(|(_, file)| fs::remove_file(file))
}
