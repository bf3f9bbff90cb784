//! Little-endian fields: bounds-checked reading at fixed offsets, and writing in sequence.

use crate::{SmbResult, Status};
use bytes::Bytes;

/// Reads fields at offsets from the start of a structure.
#[derive(Clone, Copy)]
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// An empty slice is valid at any offset: clients leave the offsets of absent buffers unset.
    pub fn slice(self, at: usize, length: usize) -> SmbResult<&'a [u8]> {
        if length == 0 {
            return Ok(&[]);
        }
        self.rest(at)?.get(..length).ok_or(Status::INVALID_PARAMETER)
    }

    pub fn rest(self, at: usize) -> SmbResult<&'a [u8]> {
        self.0.get(at..).ok_or(Status::INVALID_PARAMETER)
    }

    pub fn array<const N: usize>(self, at: usize) -> SmbResult<[u8; N]> {
        self.rest(at)?.first_chunk().copied().ok_or(Status::INVALID_PARAMETER)
    }

    pub fn u8(self, at: usize) -> SmbResult<u8> {
        self.array(at).map(u8::from_le_bytes)
    }

    pub fn u16(self, at: usize) -> SmbResult<u16> {
        self.array(at).map(u16::from_le_bytes)
    }

    pub fn u32(self, at: usize) -> SmbResult<u32> {
        self.array(at).map(u32::from_le_bytes)
    }

    pub fn u64(self, at: usize) -> SmbResult<u64> {
        self.array(at).map(u64::from_le_bytes)
    }

    /// A 16-bit offset, length or count.
    pub fn size16(self, at: usize) -> SmbResult<usize> {
        self.u16(at).map(usize::from)
    }

    /// A 32-bit offset, length or count.
    pub fn size32(self, at: usize) -> SmbResult<usize> {
        self.u32(at).map(|size| size as usize)
    }

    pub fn u16_list(self, at: usize, count: usize) -> SmbResult<Vec<u16>> {
        Ok(units(self.slice(at, count * 2)?).collect())
    }

    /// UTF-16 text of `length` bytes.
    pub fn text(self, at: usize, length: usize) -> SmbResult<String> {
        if !length.is_multiple_of(2) {
            return Err(Status::INVALID_PARAMETER);
        }
        let text: Result<String, _> = char::decode_utf16(units(self.slice(at, length)?)).collect();
        text.map_err(|_| Status::OBJECT_NAME_INVALID)
    }
}

fn units(bytes: &[u8]) -> impl Iterator<Item = u16> {
    bytes.as_chunks::<2>().0.iter().map(|unit| u16::from_le_bytes(*unit))
}

/// A buffer of `message`, without a copy.
pub fn buffer(message: &Bytes, at: usize, length: usize) -> SmbResult<Bytes> {
    Ok(message.slice_ref(Fields(message).slice(at, length)?))
}

pub fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Builds a structure field by field.
#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn new() -> Writer {
        Writer(Vec::with_capacity(128))
    }

    pub fn bytes(mut self, bytes: &[u8]) -> Writer {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn u8(self, value: u8) -> Writer {
        self.bytes(&[value])
    }

    pub fn u16(self, value: u16) -> Writer {
        self.bytes(&value.to_le_bytes())
    }

    pub fn u32(self, value: u32) -> Writer {
        self.bytes(&value.to_le_bytes())
    }

    pub fn u64(self, value: u64) -> Writer {
        self.bytes(&value.to_le_bytes())
    }

    /// The length of a buffer that the server made, in 16 bits.
    pub fn size16(self, size: usize) -> Writer {
        self.u16(u16::try_from(size).unwrap_or(u16::MAX))
    }

    /// The length of a buffer that the server made, in 32 bits.
    pub fn size32(self, size: usize) -> Writer {
        self.u32(u32::try_from(size).unwrap_or(u32::MAX))
    }

    pub fn zeros(mut self, count: usize) -> Writer {
        self.0.resize(self.0.len() + count, 0);
        self
    }

    /// Pads to a multiple of 8 bytes.
    pub fn align(mut self) -> Writer {
        self.0.resize(self.0.len().next_multiple_of(8), 0);
        self
    }

    /// UTF-16 text after its 32-bit length in bytes.
    pub fn counted_text(self, text: &str) -> Writer {
        let text = utf16(text);
        self.size32(text.len()).bytes(&text)
    }
}
