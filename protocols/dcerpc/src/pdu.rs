//! The common PDU header, and the replies to requests (C706 12.6).

use crate::PipeError;
use crate::ndr::Writer;

pub(crate) const HEADER_BYTES: usize = 16;
/// The largest fragment in either direction, as on Windows' named pipes.
pub(crate) const FRAGMENT_BYTES_MAX: u16 = 4280;
/// The fragment size that every implementation must accept.
pub(crate) const FRAGMENT_BYTES_MIN: u16 = 1432;
const RESPONSE_HEADER_BYTES: usize = HEADER_BYTES + 8;
/// Little-endian integers, ASCII characters.
const LITTLE_ENDIAN: u8 = 0x10;

/// PDU types.
pub(crate) mod kind {
    pub(crate) const REQUEST: u8 = 0;
    pub(crate) const RESPONSE: u8 = 2;
    pub(crate) const FAULT: u8 = 3;
    pub(crate) const BIND: u8 = 11;
    pub(crate) const BIND_ACK: u8 = 12;
    pub(crate) const BIND_NAK: u8 = 13;
    pub(crate) const ALTER_CONTEXT: u8 = 14;
    pub(crate) const ALTER_CONTEXT_RESPONSE: u8 = 15;
    pub(crate) const CANCEL: u8 = 18;
    pub(crate) const ORPHANED: u8 = 19;
}

/// PDU flags.
pub(crate) mod flag {
    pub(crate) const FIRST: u8 = 0x01;
    pub(crate) const LAST: u8 = 0x02;
    pub(crate) const DID_NOT_EXECUTE: u8 = 0x20;
    pub(crate) const OBJECT_UUID: u8 = 0x80;
}

/// Why a call was not executed.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    BadStubData = 0x6f7,
    ContextMismatch = 0x1c00_001a,
    UnknownOperation = 0x1c01_0002,
    UnknownInterface = 0x1c01_0003,
}

pub(crate) struct Header {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    /// Of the whole fragment; at least [`HEADER_BYTES`].
    pub(crate) length: usize,
    pub(crate) has_auth: bool,
    pub(crate) call_id: u32,
}

impl Header {
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Header, PipeError> {
        let [5, 0 | 1, kind, flags, LITTLE_ENDIAN, _, _, _, length_0, length_1, auth_0, auth_1, call_id @ ..] =
            *bytes
        else {
            return Err(PipeError::Protocol("not a little-endian PDU of version 5"));
        };
        let length = usize::from(u16::from_le_bytes([length_0, length_1]));
        if !(HEADER_BYTES..=usize::from(FRAGMENT_BYTES_MAX)).contains(&length) {
            return Err(PipeError::Protocol("invalid fragment length"));
        }
        Ok(Header {
            kind,
            flags,
            length,
            has_auth: [auth_0, auth_1] != [0, 0],
            call_id: u32::from_le_bytes(call_id),
        })
    }
}

pub(crate) fn encode(kind: u8, flags: u8, call_id: u32, body: &[u8]) -> Vec<u8> {
    let length = (HEADER_BYTES + body.len()) as u16;
    let mut pdu = Writer::default();
    pdu.bytes(&[5, 0, kind, flags, LITTLE_ENDIAN, 0, 0, 0])
        .u16(length)
        .u16(0)
        .u32(call_id)
        .bytes(body)
        .finish()
}

/// The fragments of a response, each at most `fragment_bytes` long.
pub(crate) fn response(call_id: u32, context: u16, stub: &[u8], fragment_bytes: u16) -> Vec<Vec<u8>> {
    // A multiple of 8 keeps the stub's alignment in every fragment.
    let step = (usize::from(fragment_bytes) - RESPONSE_HEADER_BYTES) / 8 * 8;
    let fragment = |(index, part): (usize, &[u8])| {
        let remaining = stub.len() - index * step;
        let first = if index == 0 { flag::FIRST } else { 0 };
        let last = if remaining == part.len() { flag::LAST } else { 0 };
        let body = Writer::default().u32(remaining as u32).u16(context).u16(0).bytes(part).finish();
        encode(kind::RESPONSE, first | last, call_id, &body)
    };
    stub.chunks(step).enumerate().map(fragment).collect()
}

pub(crate) fn fault(call_id: u32, context: u16, fault: Fault) -> Vec<u8> {
    let body = Writer::default().u32(0).u16(context).u16(0).u32(fault as u32).u32(0).finish();
    encode(kind::FAULT, flag::FIRST | flag::LAST | flag::DID_NOT_EXECUTE, call_id, &body)
}
