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
const ID_EXTENDED: u8 = 60;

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
        let fixed_bytes = match class {
            NAMES => 12,
            DIRECTORY => 64,
            FULL => 68,
            ID_FULL => 80,
            ID_EXTENDED => 88,
            BOTH => 94,
            ID_BOTH => 104,
            _ => return Err(Status::INVALID_INFO_CLASS),
        };
        if output_max < fixed_bytes {
            return Err(Status::INFO_LENGTH_MISMATCH);
        }
        Ok(Listing { class, output_max, bytes: Vec::new(), last: 0 })
    }

    /// Adds an entry, or returns false if it does not fit.
    pub fn push(&mut self, name: &str, file: &FileInfo) -> bool {
        self.push_with(name, file, None)
    }

    /// Whether the class has a place for Apple's attributes.
    pub fn takes_apple_attributes(&self) -> bool {
        self.class == ID_BOTH
    }

    /// As [`Listing::push`], for a client that may have asked for Apple's attributes.
    pub fn push_with(
        &mut self,
        name: &str,
        file: &FileInfo,
        apple: Option<&crate::apple::Attributes>,
    ) -> bool {
        let name = utf16(name);
        let mut entry = Writer::new().u32(0).u32(0);
        if self.class != NAMES {
            entry = file.times(entry).u64(file.end_of_file).u64(file.allocation).u32(file.attributes);
        }
        entry = entry.size32(name.len());
        // The size of extended attributes is zero, or the tag of a reparse point. The short name is empty.
        let tag = file.reparse_tag();
        entry = match (self.class, apple) {
            (FULL, _) => entry.u32(tag),
            (BOTH, _) => entry.u32(tag).zeros(26),
            (ID_BOTH, Some(apple)) => apple.encode(entry, tag).u64(file.id),
            (ID_BOTH, None) => entry.u32(tag).zeros(28).u64(file.id),
            (ID_FULL, _) => entry.u32(tag).zeros(4).u64(file.id),
            (ID_EXTENDED, _) => entry.u32(0).u32(tag).u64(file.id).u64(0),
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
