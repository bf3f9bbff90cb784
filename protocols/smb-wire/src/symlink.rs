//! Symbolic links as reparse points (MS-FSCC 2.1.2.4) and as errors of CREATE (MS-SMB2 2.2.2.2.1).

use crate::fields::{Fields, Writer, utf16};
use crate::{SmbResult, Status};

pub const TAG: u32 = 0xA000_000C;
const ERROR_TAG: u32 = 0x4C4D_5953;
const RELATIVE: u32 = 0x1;

/// The reparse data of a link. Every target is relative: one that starts with a backslash, to the client's root.
/// `unparsed_bytes` is 0 except in an error.
pub fn encode(target: &str, unparsed_bytes: usize) -> Vec<u8> {
    let target = utf16(target);
    let out = Writer::new().u32(TAG).size16(12 + 2 * target.len()).size16(unparsed_bytes);
    let out = out.u16(0).size16(target.len()).size16(target.len()).size16(target.len());
    out.u32(RELATIVE).bytes(&target).bytes(&target).0
}

/// The substitute name in the reparse data of a link.
pub fn decode(input: &[u8]) -> SmbResult<String> {
    let input = Fields(input);
    let header = Fields(input.slice(0, 8).map_err(|_| Status::IO_REPARSE_DATA_INVALID)?);
    if header.u32(0)? != TAG {
        return Err(Status::NOT_SUPPORTED);
    }
    let target = || Fields(input.slice(8, input.size16(4)?)?).text(12 + input.size16(8)?, input.size16(10)?);
    target().map_err(|_| Status::IO_REPARSE_DATA_INVALID)
}

/// The body of a STOPPED_ON_SYMLINK reply. `unparsed` is the rest of the path after the link. SMB 3.1.1 wraps the data
/// in an error context.
pub fn error(target: &str, unparsed: &str, in_context: bool) -> Vec<u8> {
    let link = encode(target, utf16(unparsed).len());
    let mut data = Writer::new().size32(4 + link.len()).u32(ERROR_TAG).bytes(&link).0;
    if in_context {
        data = Writer::new().size32(data.len()).u32(0).bytes(&data).0;
    }
    Writer::new().u16(9).u8(in_context.into()).u8(0).size32(data.len()).bytes(&data).0
}
