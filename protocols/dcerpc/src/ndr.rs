//! Little-endian NDR primitives (C706 chapter 14). Integers are aligned to their size.

/// Decodes values; `None` means that the data are short or invalid.
pub struct Reader<'a> {
    data: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub fn new(data: &'a [u8]) -> Reader<'a> {
        Reader { data, at: 0 }
    }

    /// The next bytes, unaligned.
    pub fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let bytes = self.data.get(self.at..)?.get(..length)?;
        self.at += length;
        Some(bytes)
    }

    /// What has not been read.
    pub fn rest(self) -> &'a [u8] {
        self.data.get(self.at..).unwrap_or_default()
    }

    fn aligned<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.at = self.at.next_multiple_of(N);
        self.bytes(N)?.try_into().ok()
    }

    /// A 16-bit number.
    pub fn u16(&mut self) -> Option<u16> {
        self.aligned().map(u16::from_le_bytes)
    }

    /// A 32-bit number.
    pub fn u32(&mut self) -> Option<u32> {
        self.aligned().map(u32::from_le_bytes)
    }

    /// A unique pointer: whether it points to something.
    pub fn pointer(&mut self) -> Option<bool> {
        Some(self.u32()? != 0)
    }

    /// A conformant varying UTF-16 string, up to its terminator.
    pub fn string(&mut self) -> Option<String> {
        let (capacity, offset, count) = (self.u32()?, self.u32()?, self.u32()?);
        if offset != 0 || count > capacity {
            return None;
        }
        let (units, _) = self.bytes((count as usize).checked_mul(2)?)?.as_chunks();
        let units = units.iter().copied().map(u16::from_le_bytes).take_while(|unit| *unit != 0);
        Some(String::from_utf16_lossy(&units.collect::<Vec<_>>()))
    }
}

/// Encodes values.
#[derive(Default)]
pub struct Writer {
    data: Vec<u8>,
    pointers: u32,
}

impl Writer {
    /// Bytes, unaligned.
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Writer {
        self.data.extend_from_slice(bytes);
        self
    }

    fn aligned(&mut self, bytes: &[u8]) -> &mut Writer {
        self.data.resize(self.data.len().next_multiple_of(bytes.len()), 0);
        self.bytes(bytes)
    }

    /// A 16-bit number.
    pub fn u16(&mut self, value: u16) -> &mut Writer {
        self.aligned(&value.to_le_bytes())
    }

    /// A 32-bit number.
    pub fn u32(&mut self, value: u32) -> &mut Writer {
        self.aligned(&value.to_le_bytes())
    }

    /// A unique pointer that is not null. The caller writes the referent.
    pub fn pointer(&mut self) -> &mut Writer {
        self.pointers += 1;
        self.u32(0x2_0000 + 4 * self.pointers)
    }

    /// A null pointer.
    pub fn null(&mut self) -> &mut Writer {
        self.u32(0)
    }

    /// A conformant varying UTF-16 string with a terminator.
    pub fn string(&mut self, text: &str) -> &mut Writer {
        let count = text.encode_utf16().count() as u32 + 1;
        self.u32(count).u32(0).u32(count);
        text.encode_utf16().chain([0]).fold(self, Writer::u16)
    }

    /// Takes what was written.
    pub fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.data)
    }
}
