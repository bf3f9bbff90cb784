//! The message header, compounds, and the transform header of encrypted frames.

use crate::fields::{Fields, Writer};
use crate::flags::header::ASYNC;
use crate::{SmbResult, Status};
use bytes::Bytes;
use std::ops::Range;

pub const HEADER_BYTES: usize = 64;
/// The position of the signature in a header.
pub const SIGNATURE: Range<usize> = 48..64;
/// Messages in one compound.
pub const COMPOUND_MAX: usize = 128;
const MAGIC: [u8; 4] = *b"\xFESMB";

/// MS-SMB2 2.2.1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Header {
    pub credit_charge: u16,
    pub status: u32,
    pub command: u16,
    /// Requested by the client, or granted by the server.
    pub credits: u16,
    pub flags: u32,
    pub next_command: u32,
    pub message_id: u64,
    /// With the flag `ASYNC`, in place of `process_id` and `tree_id`.
    pub async_id: u64,
    pub process_id: u32,
    pub tree_id: u32,
    pub session_id: u64,
}

impl Header {
    pub fn decode(message: &[u8]) -> SmbResult<Header> {
        let fields = Fields(Fields(message).slice(0, HEADER_BYTES)?);
        if fields.array(0)? != MAGIC || fields.size16(4)? != HEADER_BYTES {
            return Err(Status::INVALID_PARAMETER);
        }
        let mut header = Header {
            credit_charge: fields.u16(6)?,
            status: fields.u32(8)?,
            command: fields.u16(12)?,
            credits: fields.u16(14)?,
            flags: fields.u32(16)?,
            next_command: fields.u32(20)?,
            message_id: fields.u64(24)?,
            session_id: fields.u64(40)?,
            ..Header::default()
        };
        if header.has(ASYNC) {
            header.async_id = fields.u64(32)?;
        } else {
            (header.process_id, header.tree_id) = (fields.u32(32)?, fields.u32(36)?);
        }
        Ok(header)
    }

    /// Appends the header, with a signature of zeros.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = Writer(std::mem::take(out)).bytes(&MAGIC).size16(HEADER_BYTES).u16(self.credit_charge);
        let start = start.u32(self.status).u16(self.command).u16(self.credits).u32(self.flags);
        let start = start.u32(self.next_command).u64(self.message_id);
        let ids = if self.has(ASYNC) {
            start.u64(self.async_id)
        } else {
            start.u32(self.process_id).u32(self.tree_id)
        };
        *out = ids.u64(self.session_id).zeros(SIGNATURE.len()).0;
    }

    pub fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// In a request of SMB 3, the low half of the status field.
    pub fn channel_sequence(&self) -> u16 {
        self.status as u16
    }

    /// The message ids that the request uses up.
    pub fn charge(&self) -> u16 {
        self.credit_charge.max(1)
    }
}

/// Splits a frame into its messages, each with its header and its padding.
pub fn split_compound(mut frame: Bytes) -> SmbResult<Vec<(Header, Bytes)>> {
    let mut messages = Vec::new();
    while messages.len() < COMPOUND_MAX {
        let header = Header::decode(&frame)?;
        let next = header.next_command as usize;
        if next == 0 {
            messages.push((header, frame));
            return Ok(messages);
        }
        if next < HEADER_BYTES || next > frame.len() || !next.is_multiple_of(8) {
            break;
        }
        messages.push((header, frame.split_to(next)));
    }
    Err(Status::INVALID_PARAMETER)
}

/// MS-SMB2 2.2.41.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transform {
    pub tag: [u8; 16],
    pub nonce: [u8; 16],
    pub message_bytes: usize,
    pub session_id: u64,
}

impl Transform {
    pub const BYTES: usize = 52;
    pub const MAGIC: [u8; 4] = *b"\xFDSMB";
    /// The position of the authentication tag.
    pub const TAG: Range<usize> = 4..20;
    /// The part of the header that the tag covers.
    pub const AUTHENTICATED: Range<usize> = 20..52;
    const ENCRYPTED: u16 = 1;

    /// Decodes the header of a whole frame.
    pub fn decode(frame: &[u8]) -> SmbResult<Transform> {
        let fields = Fields(frame);
        let message_bytes = fields.rest(Self::BYTES)?.len();
        if fields.array(0)? != Self::MAGIC
            || fields.size32(36)? != message_bytes
            || fields.u16(42)? != Self::ENCRYPTED
        {
            return Err(Status::INVALID_PARAMETER);
        }
        let (tag, nonce) = (fields.array(4)?, fields.array(20)?);
        Ok(Transform { tag, nonce, message_bytes, session_id: fields.u64(44)? })
    }

    pub fn encode(&self) -> Vec<u8> {
        let start = Writer::new().bytes(&Self::MAGIC).bytes(&self.tag).bytes(&self.nonce);
        start.size32(self.message_bytes).u16(0).u16(Self::ENCRYPTED).u64(self.session_id).0
    }
}
