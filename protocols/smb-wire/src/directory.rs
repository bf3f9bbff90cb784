//! Directory information classes for QUERY_DIRECTORY (MS-FSCC 2.4).

use crate::fields::{Writer, utf16};
use crate::file_info::FileInfo;
use crate::{SmbResult, Status};

const DIRECTORY: u8 = 1;
const FULL: u8 = 2;
const BOTH: u8 = 3;
const NAMES: u8 = 12;
const ID_BOTH: u8 = 37;
const ID_FULL: u8 = 38;

/// The output buffer of one QUERY_DIRECTORY.
#[derive(Debug)]
pub struct Listing {
    class: u8,
    output_max: usize,
    bytes: Vec<u8>,
    /// Where the last entry starts.
    last: usize,
}

impl Listing {
    pub fn new(class: u8, output_max: usize) -> SmbResult<Listing> {
        if !matches!(class, DIRECTORY | FULL | BOTH | NAMES | ID_BOTH | ID_FULL) {
            return Err(Status::INVALID_INFO_CLASS);
        }
        Ok(Listing { class, output_max, bytes: Vec::new(), last: 0 })
    }

    /// Adds an entry, or returns false if it does not fit.
    pub fn push(&mut self, name: &str, file: &FileInfo) -> bool {
        let name = utf16(name);
        let mut entry = Writer::new().u32(0).u32(0);
        if self.class != NAMES {
            entry = file.times(entry).u64(file.end_of_file).u64(file.allocation).u32(file.attributes);
        }
        entry = entry.size32(name.len());
        // The size of extended attributes and the short name are zero.
        entry = match self.class {
            FULL => entry.zeros(4),
            BOTH => entry.zeros(30),
            ID_BOTH => entry.zeros(32).u64(file.id),
            ID_FULL => entry.zeros(8).u64(file.id),
            _ => entry,
        };
        let start = self.bytes.len().next_multiple_of(8);
        if start + entry.0.len() + name.len() > self.output_max {
            return false;
        }
        if start > 0 {
            let next = (start - self.last) as u32;
            self.bytes[self.last..self.last + 4].copy_from_slice(&next.to_le_bytes());
        }
        self.bytes.resize(start, 0);
        self.bytes.extend(entry.bytes(&name).0);
        self.last = start;
        true
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}
