//! The input and output of file system controls (MS-FSCC 2.3, MS-SMB2 2.2.31 and 2.2.32).

use crate::fields::{Fields, Writer};
use crate::request::HandleId;
use crate::{SmbResult, Status};

pub const GET_COMPRESSION: u32 = 0x0009_003C;
pub const GET_OBJECT_ID: u32 = 0x0009_009C;
pub const SET_REPARSE_POINT: u32 = 0x0009_00A4;
pub const GET_REPARSE_POINT: u32 = 0x0009_00A8;
pub const CREATE_OR_GET_OBJECT_ID: u32 = 0x0009_00C0;
pub const SET_SPARSE: u32 = 0x0009_00C4;
pub const GET_INTEGRITY: u32 = 0x0009_027C;
pub const STREAM_SNAPSHOTS: u32 = 0x0009_0440;
pub const QUERY_ALLOCATED_RANGES: u32 = 0x0009_40CF;
pub const SET_ZERO_DATA: u32 = 0x0009_80C8;
pub const DUPLICATE_EXTENTS: u32 = 0x0009_8344;
pub const DUPLICATE_EXTENTS_EX: u32 = 0x0009_83E8;
pub const SET_COMPRESSION: u32 = 0x0009_C040;
pub const SET_INTEGRITY: u32 = 0x0009_C280;
pub const REQUEST_RESUME_KEY: u32 = 0x0014_0078;
pub const COPYCHUNK: u32 = 0x0014_40F2;
pub const COPYCHUNK_WRITE: u32 = 0x0014_80F2;

/// Names the source of a server-side copy.
pub type ResumeKey = [u8; 24];

/// A run of bytes to copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chunk {
    pub from: u64,
    pub to: u64,
    pub length: u64,
}

/// SRV_COPYCHUNK_COPY.
pub fn decode_copy(input: &[u8]) -> SmbResult<(ResumeKey, Vec<Chunk>)> {
    let input = Fields(input);
    let chunks = input.slice(32, input.size32(24)?.saturating_mul(24))?.chunks(24).map(Fields);
    let chunk = |it: Fields<'_>| Ok(Chunk { from: it.u64(0)?, to: it.u64(8)?, length: it.u32(16)?.into() });
    Ok((input.array(0)?, chunks.map(chunk).collect::<SmbResult<_>>()?))
}

/// SRV_COPYCHUNK_RESPONSE: what was copied or, with INVALID_PARAMETER, the server's limits.
pub fn copied(chunks: usize, chunk_bytes: usize, bytes: usize) -> Vec<u8> {
    Writer::new().size32(chunks).size32(chunk_bytes).size32(bytes).0
}

pub fn resume_key(key: &ResumeKey) -> Vec<u8> {
    Writer::new().bytes(key).zeros(8).0
}

/// DUPLICATE_EXTENTS_DATA.
pub fn decode_duplicate(input: &[u8]) -> SmbResult<(HandleId, Chunk)> {
    let input = Fields(input);
    let source = HandleId { persistent: input.u64(0)?, volatile: input.u64(8)? };
    Ok((source, Chunk { from: offset(input, 16)?, to: offset(input, 24)?, length: offset(input, 32)? }))
}

/// The DUPLICATE_EXTENTS_DATA within a DUPLICATE_EXTENTS_DATA_EX. An atomic clone is not offered.
pub fn unwrap_duplicate(input: &[u8]) -> SmbResult<&[u8]> {
    if Fields(input).u32(48)? == 0 { Ok(&input[8..48]) } else { Err(Status::NOT_SUPPORTED) }
}

/// FSCTL_GET_INTEGRITY_INFORMATION_BUFFER of a file that is no integrity stream.
pub fn integrity(cluster_bytes: usize) -> Vec<u8> {
    Writer::new().zeros(8).size32(cluster_bytes).size32(cluster_bytes).0
}

/// Two offsets, or an offset and a length.
pub fn decode_pair(input: &[u8]) -> SmbResult<(u64, u64)> {
    Ok((offset(Fields(input), 0)?, offset(Fields(input), 8)?))
}

/// FILE_ALLOCATED_RANGE_BUFFER for each offset and length.
pub fn ranges(ranges: &[(u64, u64)]) -> Vec<u8> {
    ranges.iter().fold(Writer::new(), |out, (offset, length)| out.u64(*offset).u64(*length)).0
}

/// FILE_OBJECTID_BUFFER.
pub fn object_id(object: &[u8; 16], volume: &[u8; 16]) -> Vec<u8> {
    Writer::new().bytes(object).bytes(volume).bytes(object).zeros(16).0
}

fn offset(input: Fields<'_>, at: usize) -> SmbResult<u64> {
    Some(input.u64(at)?).filter(|value| *value <= i64::MAX as u64).ok_or(Status::INVALID_PARAMETER)
}
