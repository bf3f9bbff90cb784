//! Lists whose entries start with the offset of the next: extended attributes (MS-FSCC 2.4.16), streams (2.4.47) and
//! change notifications (2.7.1).

use crate::fields::{Fields, Writer, utf16};
use crate::{SmbResult, Status};

/// An extended attribute. An empty value stands for none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ea {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
}

/// A list in the making.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    bytes: Vec<u8>,
    /// Where the last entry starts.
    last: usize,
}

impl Chain {
    /// Adds FILE_FULL_EA_INFORMATION, or returns false if the list would exceed `bytes_max`.
    pub fn push_ea(&mut self, ea: &Ea, bytes_max: usize) -> bool {
        let head = Writer::new().u8(0).u8(ea.name.len() as u8).size16(ea.value.len());
        self.push(4, head.bytes(&ea.name).u8(0).bytes(&ea.value), bytes_max)
    }

    /// Adds FILE_NOTIFY_INFORMATION, or returns false if the list would exceed `bytes_max`.
    pub fn push_change(&mut self, action: u32, path: &str, bytes_max: usize) -> bool {
        let entry = Writer::new().u32(action).counted_text(path);
        let padding = entry.0.len().next_multiple_of(4) - entry.0.len();
        self.push(4, entry.zeros(padding), bytes_max)
    }

    /// Adds FILE_STREAM_INFORMATION. The name of a file's own data is empty.
    pub fn push_stream(&mut self, name: &str, size: u64, allocation: u64) {
        let name = utf16(&format!(":{name}:$DATA"));
        self.push(8, Writer::new().size32(name.len()).u64(size).u64(allocation).bytes(&name), usize::MAX);
    }

    fn push(&mut self, alignment: usize, entry: Writer, bytes_max: usize) -> bool {
        let start = self.bytes.len().next_multiple_of(alignment);
        if start + 4 + entry.0.len() > bytes_max {
            return false;
        }
        if start > 0 {
            let next = (start - self.last) as u32;
            self.bytes[self.last..self.last + 4].copy_from_slice(&next.to_le_bytes());
        }
        self.bytes.resize(start + 4, 0);
        self.bytes.extend(entry.0);
        self.last = start;
        true
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// A list of FILE_FULL_EA_INFORMATION.
pub fn decode_eas(input: &[u8]) -> SmbResult<Vec<Ea>> {
    const NEED_EA: u8 = 0x80;
    let entries = decode(input, |entry| {
        let (name_bytes, value_bytes) = (usize::from(entry.u8(5)?), entry.size16(6)?);
        let (name, value) = (entry.slice(8, name_bytes)?, entry.slice(9 + name_bytes, value_bytes)?);
        Ok((entry.u8(4)? & !NEED_EA == 0).then(|| Ea { name: name.to_vec(), value: value.to_vec() }))
    })?;
    entries.into_iter().map(|ea| ea.ok_or(Status::INVALID_EA_NAME)).collect()
}

/// A list of FILE_GET_EA_INFORMATION.
pub fn decode_ea_names(input: &[u8]) -> SmbResult<Vec<Vec<u8>>> {
    decode(input, |entry| Ok(entry.slice(5, entry.u8(4)?.into())?.to_vec()))
}

/// Entries cannot overlap, so the result is no larger than the input.
fn decode<T>(mut rest: &[u8], entry: impl Fn(Fields<'_>) -> SmbResult<T>) -> SmbResult<Vec<T>> {
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let own = Fields(rest)
            .size32(0)
            .and_then(|next| if next == 0 { Ok(rest) } else { Fields(rest).slice(0, next) });
        let own = own.map_err(|_| Status::EA_LIST_INCONSISTENT)?;
        entries.push(entry(Fields(own)).map_err(|_| Status::EA_LIST_INCONSISTENT)?);
        rest = &rest[own.len()..];
    }
    Ok(entries)
}
