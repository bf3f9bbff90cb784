//! The bodies of replies (MS-SMB2 2.2.2 to 2.2.40), without the header.

use crate::fields::Writer;
use crate::file_info::FileInfo;
use crate::header::HEADER_BYTES;
use crate::request::HandleId;

/// Also the body of an interim reply.
pub fn error() -> Vec<u8> {
    Writer::new().u16(9).zeros(7).0
}

/// LOGOFF, TREE_DISCONNECT, FLUSH, LOCK and ECHO.
pub fn empty() -> Vec<u8> {
    Writer::new().u16(4).u16(0).0
}

pub fn session_setup(encrypt_data: bool, token: &[u8]) -> Vec<u8> {
    session_setup_with(if encrypt_data { 0x4 } else { 0 }, token)
}

/// The last reply of an anonymous logon.
pub fn null_session_setup(token: &[u8]) -> Vec<u8> {
    session_setup_with(0x2, token)
}

fn session_setup_with(flags: u16, token: &[u8]) -> Vec<u8> {
    with_buffer(Writer::new().u16(9).u16(flags).size16(HEADER_BYTES + 8).size16(token.len()), token)
}

#[derive(Clone, Copy, Debug)]
pub enum ShareType {
    Disk = 1,
    Pipe = 2,
}

pub fn tree_connect(share_type: ShareType, flags: u32, capabilities: u32, maximal_access: u32) -> Vec<u8> {
    Writer::new().u16(16).u8(share_type as u8).u8(0).u32(flags).u32(capabilities).u32(maximal_access).0
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CreateAction {
    Superseded = 0,
    Opened = 1,
    Created = 2,
    Overwritten = 3,
}

#[derive(Clone, Copy, Debug)]
pub enum CreateContext {
    Apple { query: crate::apple::Query, full_sync: bool },
    Continuity(crate::continuity::Granted),
    MaximalAccess(u32),
    OnDiskId { file: u64, volume: u64 },
}

/// [`crate::continuity::set_oplock_level`] adds an oplock.
pub fn create(
    action: CreateAction,
    info: &FileInfo,
    handle: HandleId,
    contexts: &[CreateContext],
) -> Vec<u8> {
    let mut list = Writer::default();
    for (index, context) in contexts.iter().enumerate() {
        let (name, data) = match *context {
            CreateContext::Apple { query, full_sync } => (b"AAPL", query.reply(full_sync)),
            CreateContext::Continuity(granted) => granted.encode(),
            CreateContext::MaximalAccess(mask) => (b"MxAc", Writer::new().u32(0).u32(mask).0),
            CreateContext::OnDiskId { file, volume } => {
                (b"QFid", Writer::new().u64(file).u64(volume).zeros(16).0)
            }
        };
        let next = if index + 1 == contexts.len() { 0 } else { 24 + data.len().next_multiple_of(8) };
        list = list
            .align()
            .size32(next)
            .u16(16)
            .u16(4)
            .u16(0)
            .u16(24)
            .size32(data.len())
            .bytes(name)
            .align()
            .bytes(&data);
    }
    let list_at = if contexts.is_empty() { 0 } else { HEADER_BYTES + 88 };
    let out = info.summary(Writer::new().u16(89).u16(0).u32(action as u32)).u32(0);
    out.u64(handle.persistent).u64(handle.volatile).size32(list_at).size32(list.0.len()).bytes(&list.0).0
}

pub fn close(info: Option<&FileInfo>) -> Vec<u8> {
    let out = Writer::new().u16(60).u16(info.is_some().into()).u32(0);
    info.unwrap_or(&FileInfo::default()).summary(out).0
}

pub fn read(data: &[u8]) -> Vec<u8> {
    Writer(before_read_data(data.len())).bytes(data).0
}

/// The part of a READ reply that precedes its `length` bytes of data.
pub fn before_read_data(length: usize) -> Vec<u8> {
    let fixed = Writer::new().u16(17).size16(HEADER_BYTES + 16).size32(length).zeros(8);
    if length == 0 { with_buffer(fixed, &[]) } else { fixed.0 }
}

pub fn write(count: usize) -> Vec<u8> {
    Writer::new().u16(17).u16(0).size32(count).zeros(8).0
}

pub fn ioctl(code: u32, handle: HandleId, output: &[u8]) -> Vec<u8> {
    const BUFFER_AT: usize = HEADER_BYTES + 48;
    let out = Writer::new().u16(49).u16(0).u32(code).u64(handle.persistent).u64(handle.volatile);
    out.size32(BUFFER_AT).u32(0).size32(BUFFER_AT).size32(output.len()).zeros(8).bytes(output).0
}

/// The output of FSCTL_SRV_ENUMERATE_SNAPSHOTS (MS-SMB2 2.2.32.2). If the tokens do not all fit, it has only their
/// number and size.
pub fn snapshots(tokens: &[String], output_max: usize) -> Vec<u8> {
    let units = tokens.iter().flat_map(|token| token.encode_utf16().chain([0])).chain([0]);
    let array: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
    let head = Writer::new().size32(tokens.len());
    if tokens.is_empty() || 12 + array.len() > output_max {
        return head.u32(0).size32(array.len()).zeros(4).0;
    }
    head.size32(tokens.len()).size32(array.len()).bytes(&array).0
}

/// QUERY_DIRECTORY and QUERY_INFO.
pub fn query(output: &[u8]) -> Vec<u8> {
    with_buffer(Writer::new().u16(9).size16(HEADER_BYTES + 8).size32(output.len()), output)
}

pub fn set_info() -> Vec<u8> {
    Writer::new().u16(2).0
}

/// The structure size counts one byte of the buffer, so an empty buffer is sent as one zero.
fn with_buffer(fixed: Writer, buffer: &[u8]) -> Vec<u8> {
    fixed.bytes(if buffer.is_empty() { &[0] } else { buffer }).0
}
