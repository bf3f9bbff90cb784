//! Verifies the log's files before the engine opens them.
//!
//! raft-engine truncates the newest file at the first record it cannot decode, and any file whose last record has
//! bad entries. That is right only for a torn tail, so this read-only pass tells torn tails from damage first.
//! The layout and the rules are in docs/formats/log.md.

use super::LogError;
use super::synced::Position;
use raft_engine::env::{FileSystem, Handle, Permission};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The engine's magic, format 2, no alignment.
const FILE_HEADER: &[u8] =
    b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0";
/// Format 1, which the engine gives to a file whose header was torn. Its footers are not signed.
const UNSIGNED_FILE_HEADER: &[u8] =
    b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5\0\0\0\0\0\0\0\x01";
const RECORD_HEADER_BYTES: usize = 16;
/// The engine refuses to write larger records.
const RECORD_BYTES_MAX: u64 = 1 << 32;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// Verifies the files of one of the engine's queues, and logs a torn tail. Returns whether that may be an
/// acknowledged record that was damaged, and where the valid records end. Files are reused once they have reached
/// `file_bytes`.
pub(super) fn queue<F: FileSystem>(
    files: &F,
    paths: &[PathBuf],
    file_bytes: u64,
) -> Result<(bool, Position), LogError> {
    scan(files, paths, file_bytes)?.map_err(|Damage { file, at }| {
        let part = if at == 0 { "file header" } else { "record" };
        LogError::Damaged(format!("{}: bad {part} at byte {at}", file.display()))
    })
}

/// The first bad record or file header of a queue.
pub(super) struct Damage {
    pub(super) file: PathBuf,
    pub(super) at: u64,
}

/// As [`queue`], with the place of any damage. The outer error is a failed read.
pub(super) fn scan<F: FileSystem>(
    files: &F,
    paths: &[PathBuf],
    file_bytes: u64,
) -> Result<Result<(bool, Position), Damage>, LogError> {
    let (mut drops_record, mut valid_end) = (false, (0, 0));
    let number = |path: &PathBuf| Some((path.file_stem()?.to_str()?.parse().ok()?, path.clone()));
    let mut numbered: Vec<(u64, PathBuf)> = paths.iter().filter_map(number).collect();
    numbered.sort();
    // Files before a gap were freed, and the engine does not read them.
    let first = numbered.windows(2).rposition(|pair| pair[1].0 - pair[0].0 != 1).map_or(0, |gap| gap + 1);
    for (n, (sequence, path)) in numbered.iter().enumerate().skip(first) {
        let name = path.display();
        let bytes = read(files, path).map_err(|error| LogError::Open {
            dir: path.parent().unwrap_or(path).display().to_string(),
            reason: format!("{name}: {error}"),
        })?;
        let formats = [(FILE_HEADER, *sequence as u32), (UNSIGNED_FILE_HEADER, 0)];
        let readings = formats.map(|(header, signature)| LogFile {
            bytes: &bytes,
            header,
            signature,
            is_newest: n + 1 == numbered.len(),
            is_rewrite: path.extension().is_some_and(|it| it == "rewrite"),
        });
        let reading = readings.iter().find(|file| bytes.starts_with(file.header));
        let end = match reading {
            Some(file) => file.valid_end(),
            None if readings.iter().all(|file| file.is_newest && file.header_is_torn()) => Ok(0),
            None => Err(0),
        };
        let end = match end {
            Ok(end) => end,
            Err(at) => return Ok(Err(Damage { file: path.clone(), at: at as u64 })),
        };
        valid_end = (*sequence, end as u64);
        if !is_zero(&bytes[end..]) {
            tracing::warn!(file = %name, offset = end, "found a torn log tail, or old content of a reused file");
            let file = reading.unwrap_or(&readings[0]);
            drops_record |= !file.is_rewrite && !file.is_old_content(end, file_bytes);
        }
    }
    Ok(Ok((drops_record, valid_end)))
}

fn read<F: FileSystem>(files: &F, path: &Path) -> io::Result<Vec<u8>> {
    let handle = Arc::new(files.open(path, Permission::ReadOnly)?);
    let mut bytes = vec![0; handle.file_size()?];
    let mut reader = files.new_reader(handle)?;
    reader.rewind()?;
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// A file's bytes, read in one of the engine's formats.
struct LogFile<'a> {
    bytes: &'a [u8],
    header: &'static [u8],
    /// Mixed into the checksum of every footer, so that old records of a reused file are invalid.
    signature: u32,
    is_newest: bool,
    /// Only in these files are several records written between two syncs.
    is_rewrite: bool,
}

/// Offsets of a record's parts in its file, according to its header.
#[derive(Clone, Copy)]
struct Record {
    entries: usize,
    footer: usize,
    end: usize,
}

impl LogFile<'_> {
    /// The offset where valid content ends, or as the error the offset of damage.
    fn valid_end(&self) -> Result<usize, usize> {
        let mut at = self.header.len();
        while at < self.bytes.len() {
            let record = self.record(at);
            if let Some(record) = record.filter(|record| self.has_footer(*record)) {
                // The engine keeps a torn copy that is not the last record; the original takes precedence.
                let is_kept = || {
                    self.is_rewrite
                        && record.end < self.bytes.len()
                        && self.has_hole(record.entries, record.footer)
                };
                if self.has_entries(record) || is_kept() {
                    at = record.end;
                    continue;
                }
            }
            return if self.is_newest && self.is_torn(at, record) { Ok(at) } else { Err(at) };
        }
        Ok(at)
    }

    /// Whether the bytes from `at` on are left from an earlier use of the file.
    fn is_old_content(&self, at: usize, file_bytes: u64) -> bool {
        let last_bytes = (file_bytes as usize).saturating_sub(RECORD_HEADER_BYTES);
        let is_reused = self.bytes.get(last_bytes..).is_some_and(|bytes| !is_zero(bytes));
        // Old content seldom begins with a record. If it does, that is signed with an earlier file's number.
        let is_old = |record: Record| {
            self.signature_of(record.footer, record.end).is_some_and(|it| it < self.signature)
        };
        is_reused && self.record(at).is_none_or(is_old)
    }

    /// The header of a queue's first file is synced together with the first records.
    fn header_is_torn(&self) -> bool {
        let Some(first) = self.next_valid(self.header.len()) else { return true };
        let is_alone = || self.record(first).is_some_and(|record| self.next_valid(record.end).is_none());
        is_zero(&self.bytes[..self.header.len()])
            && (self.is_rewrite || first == self.header.len() && is_alone())
    }

    /// Whether a power loss explains the bad record at `at`.
    fn is_torn(&self, at: usize, record: Option<Record>) -> bool {
        // Entries hold users' data, which may look like records.
        let from = record.map_or(at + 1, |it| if self.has_entries(it) { it.footer } else { it.end });
        let Some(next) = self.next_valid(from) else { return true };
        if let Some(record) = record.filter(|record| record.end == next) {
            // The header is intact, and perhaps the entries: zeros in those parts are content, not holes.
            let from = if self.has_entries(record) { record.footer } else { record.entries };
            return self.is_rewrite && self.has_hole(from, record.end);
        }
        let end = record.map_or(next, |record| record.end.min(next));
        self.is_rewrite && (self.has_hole(at, at + RECORD_HEADER_BYTES) || self.has_hole(at, end))
    }

    /// Whether the part of `from..to` in some sector is all zeros, as if it had never been written.
    fn has_hole(&self, from: usize, to: usize) -> bool {
        let Some(bytes) = self.bytes.get(from..to) else { return true };
        let (head, rest) = bytes.split_at((SECTOR_BYTES - from % SECTOR_BYTES).min(bytes.len()));
        is_zero(head) || rest.chunks(SECTOR_BYTES).any(is_zero)
    }

    fn next_valid(&self, from: usize) -> Option<usize> {
        if self.bytes.get(from..).is_none_or(is_zero) {
            return None;
        }
        let is_valid = |record: Record| self.has_footer(record) && self.has_entries(record);
        (from..self.bytes.len()).find(|at| self.record(*at).is_some_and(is_valid))
    }

    /// The record at `at`, if its header is plausible; it may end beyond the file.
    fn record(&self, at: usize) -> Option<Record> {
        let (first, rest) = self.bytes.get(at..)?.split_first_chunk::<8>()?;
        let (first, footer) = (u64::from_be_bytes(*first), u64::from_be_bytes(*rest.first_chunk::<8>()?));
        let (length, compression) = (first >> 8, first & 0xff);
        let is_plausible = compression == 0
            && length < RECORD_BYTES_MAX
            && (RECORD_HEADER_BYTES as u64..length).contains(&footer);
        is_plausible.then(|| Record {
            entries: at + RECORD_HEADER_BYTES,
            footer: at + footer as usize,
            end: at + length as usize,
        })
    }

    fn has_entries(&self, record: Record) -> bool {
        record.entries == record.footer || self.checksum_fits(record.entries, record.footer, 0)
    }

    fn has_footer(&self, record: Record) -> bool {
        self.checksum_fits(record.footer, record.end, self.signature)
    }

    fn checksum_fits(&self, from: usize, to: usize, signature: u32) -> bool {
        self.signature_of(from, to) == Some(signature)
    }

    /// The signature with which the checksum at the end of `from..to` would be right.
    fn signature_of(&self, from: usize, to: usize) -> Option<u32> {
        let (content, stored) = self.bytes.get(from..to)?.split_last_chunk::<4>()?;
        (!content.is_empty()).then(|| crc_fast::crc32_iso_hdlc(content) ^ u32::from_le_bytes(*stored))
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(entries: &[u8]) -> Vec<u8> {
        let summed = |bytes: &[u8]| [bytes, &crc_fast::crc32_iso_hdlc(bytes).to_le_bytes()].concat();
        let (entries, footer) = (summed(entries), summed(b"footer"));
        let footer_at = (RECORD_HEADER_BYTES + entries.len()) as u64;
        let length = footer_at + footer.len() as u64;
        [&(length << 8).to_be_bytes()[..], &footer_at.to_be_bytes(), &entries, &footer].concat()
    }

    #[test]
    fn old_content_of_a_reused_file_is_not_taken_for_a_dropped_record() {
        let mut bytes = [record(&[7; 100]), record(&[8; 100])].concat();
        let is_old = |bytes: &[u8], at, file_bytes| {
            LogFile { bytes, header: FILE_HEADER, signature: 5, is_newest: true, is_rewrite: false }
                .is_old_content(at, file_bytes)
        };
        assert!(is_old(&bytes, 0, 200) && is_old(&bytes, 30, 200));
        assert!(!is_old(&bytes, 30, 1000), "the file has never been full");
        bytes[122] ^= 1;
        assert!(!is_old(&bytes, 0, 200), "a record that no file has signed");
    }

    #[test]
    fn zeros_in_the_intact_parts_of_a_rewritten_record_do_not_excuse_its_damage() {
        let mut bytes = [UNSIGNED_FILE_HEADER, &record(&[0; 2000])].concat();
        let end = bytes.len();
        bytes.extend(record(b"next"));
        let valid_end = |bytes: &[u8]| {
            let header = UNSIGNED_FILE_HEADER;
            LogFile { bytes, header, signature: 0, is_newest: true, is_rewrite: true }.valid_end()
        };
        assert_eq!(valid_end(&bytes), Ok(bytes.len()));
        bytes[end - 6] ^= 1;
        assert_eq!(valid_end(&bytes), Err(UNSIGNED_FILE_HEADER.len()));
    }
}
