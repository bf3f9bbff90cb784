//! The data types that several services use (MS-DTYP): SIDs, counted strings and security descriptors.

use crate::ndr::{Reader, Writer};
use types::Sid;

/// The SID without its relative id.
pub(crate) fn domain_of(sid: &Sid) -> Sid {
    Sid::new(sid.authority, sid.parts.split_last().map_or(&[], |(_, domain)| domain))
}

/// A self-relative security descriptor with one entry, which gives Everyone these rights.
pub(crate) fn descriptor_for_everyone(rights: u32) -> Vec<u8> {
    let mut out = Writer::default();
    // The header, which points only at the DACL; the DACL's header; the entry.
    out.u16(1).u16(0x8004).u32(0).u32(0).u32(0).u32(20);
    out.u16(2).u16(28).u32(1);
    let mut bytes = out.u16(0).u16(20).u32(rights).finish();
    Sid::new(1, &[0]).write(&mut bytes);
    bytes
}

impl<'a> Reader<'a> {
    /// Skips the first argument of many calls: the client's name for this server.
    pub(crate) fn after_server_name(stub: &'a [u8]) -> Option<Reader<'a>> {
        let mut request = Reader::new(stub);
        if request.pointer()? {
            request.string()?;
        }
        Some(request)
    }

    /// `count` RPC_UNICODE_STRINGs with their referents.
    pub(crate) fn texts(&mut self, count: u32) -> Option<Vec<Option<String>>> {
        // Each has its two lengths, then a pointer.
        let present = (0..count).map(|_| self.u32().and(self.pointer())).collect::<Option<Vec<_>>>()?;
        present
            .into_iter()
            .map(|is_present| if is_present { self.string().map(Some) } else { Some(None) })
            .collect()
    }

    /// A counted array of pointers to SIDs.
    pub(crate) fn sids(&mut self) -> Option<Vec<Sid>> {
        let (count, has_array) = (self.u32()?, self.pointer()?);
        if (has_array && self.u32()? != count) || (!has_array && count != 0) {
            return None;
        }
        (0..count).try_for_each(|_| self.pointer()?.then_some(()))?;
        (0..count).map(|_| self.sid()).collect()
    }

    pub(crate) fn sid(&mut self) -> Option<Sid> {
        let parts = usize::try_from(self.u32()?).ok().filter(|parts| *parts <= Sid::PARTS_MAX)?;
        let mut bytes = self.bytes(8 + 4 * parts)?;
        Sid::read(&mut bytes).filter(|_| bytes.is_empty())
    }
}

impl Writer {
    /// A count and a pointer to that many elements, which the caller writes next.
    pub(crate) fn array_header(&mut self, count: usize) -> &mut Writer {
        self.u32(count as u32).pointer().u32(count as u32)
    }

    /// RPC_UNICODE_STRINGs that are empty and have no referents.
    pub(crate) fn no_texts(&mut self, count: usize) -> &mut Writer {
        (0..count).fold(self, |writer, _| writer.u32(0).null())
    }

    pub(crate) fn sid(&mut self, sid: &Sid) -> &mut Writer {
        let mut bytes = Vec::new();
        sid.write(&mut bytes);
        self.u32(sid.parts.len() as u32).bytes(&bytes)
    }

    /// An RPC_UNICODE_STRING; [`Self::text`] writes its referent.
    pub(crate) fn text_header(&mut self, text: &str) -> &mut Writer {
        let bytes = 2 * text.encode_utf16().count() as u32;
        self.u32(bytes | (bytes + 2) << 16).pointer()
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Writer {
        let count = text.encode_utf16().count() as u32;
        text.encode_utf16().fold(self.u32(count + 1).u32(0).u32(count), Writer::u16)
    }
}
