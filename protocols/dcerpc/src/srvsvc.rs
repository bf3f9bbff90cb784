//! The server service (MS-SRVS): listing shares, and describing a share or the server.
//!
//! Information levels that Windows reserves for administrators are denied.

use crate::bind::SYNTAX_BYTES;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;

/// 4b324fc8-1670-01d3-1278-5a47bf6ee188, version 3.0.
pub(crate) const INTERFACE: &[u8; SYNTAX_BYTES] =
    b"\xc8\x4f\x32\x4b\x70\x16\xd3\x01\x12\x78\x5a\x47\xbf\x6e\xe1\x88\x03\0\0\0";
/// The secondary address in a bind_ack.
pub(crate) const ADDRESS: &[u8] = b"\\PIPE\\srvsvc\0";

const NETR_SHARE_ENUM: u16 = 15;
const NETR_SHARE_GET_INFO: u16 = 16;
const NETR_SERVER_GET_INFO: u16 = 21;

const SUCCESS: u32 = 0;
const ERROR_ACCESS_DENIED: u32 = 5;
const ERROR_INVALID_LEVEL: u32 = 124;
const NERR_NET_NAME_NOT_FOUND: u32 = 2310;

const IPC: &str = "IPC$";
const STYPE_DISKTREE: u32 = 0;
const STYPE_IPC_SPECIAL: u32 = 0x8000_0003;
/// No DFS, manual client-side caching.
const SHARE_FLAGS: u32 = 0;
const PLATFORM_ID_NT: u32 = 500;
/// SV_TYPE_SERVER, SV_TYPE_NT and SV_TYPE_SERVER_NT.
const SERVER_TYPE: u32 = 0x9002;

/// Executes one call and returns the stub data of its response.
pub(crate) fn call(
    operation: u16,
    stub: &[u8],
    server_name: &str,
    shares: &[String],
) -> Result<Vec<u8>, Fault> {
    let disks = shares.iter().map(String::as_str).filter(|name| !name.eq_ignore_ascii_case(IPC));
    let shares: Vec<&str> = disks.chain([IPC]).collect();
    let response = match operation {
        NETR_SHARE_ENUM => share_enum(stub, &shares),
        NETR_SHARE_GET_INFO => share_get_info(stub, &shares),
        NETR_SERVER_GET_INFO => server_get_info(stub, server_name),
        _ => return Err(Fault::UnknownOperation),
    };
    response.ok_or(Fault::BadStubData)
}

/// Skips the first argument of every call: the client's name for this server.
fn arguments(stub: &[u8]) -> Option<Reader<'_>> {
    let mut request = Reader::new(stub);
    if request.pointer()? {
        request.string()?;
    }
    Some(request)
}

/// MS-SRVS 3.1.4.8. Returns all remaining shares, whatever length the client prefers.
fn share_enum(stub: &[u8], shares: &[&str]) -> Option<Vec<u8>> {
    let mut request = arguments(stub)?;
    let (level, _discriminant) = (request.u32()?, request.u32()?);
    let mut reply = Writer::default();
    reply.u32(level).u32(level);
    match level {
        0 | 1 | 501 => {}
        2 | 502 | 503 => {
            return Some(reply.pointer().u32(0).null().u32(0).null().u32(ERROR_ACCESS_DENIED).finish());
        }
        // The union has no arm for this level.
        _ => return Some(reply.u32(0).null().u32(ERROR_INVALID_LEVEL).finish()),
    }
    if request.pointer()? {
        let (_count, has_array) = (request.u32()?, request.pointer()?);
        // The container is an output; clients send it empty.
        if has_array && request.u32()? != 0 {
            return None;
        }
    }
    let _preferred_bytes = request.u32()?;
    let resume = if request.pointer()? { Some(request.u32()?) } else { None };

    let shares = shares.get(resume.unwrap_or(0) as usize..).unwrap_or_default();
    let count = shares.len() as u32;
    reply.pointer().u32(count).pointer().u32(count);
    share_infos(&mut reply, level, shares);
    reply.u32(count);
    match resume {
        Some(_) => reply.pointer().u32(0),
        None => reply.null(),
    };
    Some(reply.u32(SUCCESS).finish())
}

/// MS-SRVS 3.1.4.10.
fn share_get_info(stub: &[u8], shares: &[&str]) -> Option<Vec<u8>> {
    let mut request = arguments(stub)?;
    let (name, level) = (request.string()?.to_uppercase(), request.u32()?);
    let mut reply = Writer::default();
    reply.u32(level);
    match (level, shares.iter().find(|share| share.to_uppercase() == name)) {
        (0 | 1 | 501, Some(share)) => share_infos(reply.pointer(), level, &[share]).u32(SUCCESS),
        (1005, Some(_)) => reply.pointer().u32(SHARE_FLAGS).u32(SUCCESS),
        (0 | 1 | 501 | 1005, None) => reply.null().u32(NERR_NET_NAME_NOT_FOUND),
        (2 | 502 | 503, _) => reply.null().u32(ERROR_ACCESS_DENIED),
        (1004 | 1006 | 1501, _) => reply.null().u32(ERROR_INVALID_LEVEL),
        // The union has no arm for this level.
        _ => reply.u32(ERROR_INVALID_LEVEL),
    };
    Some(reply.finish())
}

/// SHARE_INFO_0, _1 or _501 of each share, then the strings that they point to.
fn share_infos<'a>(reply: &'a mut Writer, level: u32, shares: &[&str]) -> &'a mut Writer {
    for share in shares {
        reply.pointer();
        if level != 0 {
            reply.u32(if *share == IPC { STYPE_IPC_SPECIAL } else { STYPE_DISKTREE }).pointer();
        }
        if level == 501 {
            reply.u32(SHARE_FLAGS);
        }
    }
    for share in shares {
        reply.string(share);
        if level != 0 {
            reply.string(if *share == IPC { "Remote IPC" } else { "" });
        }
    }
    reply
}

/// MS-SRVS 3.1.4.17.
fn server_get_info(stub: &[u8], server_name: &str) -> Option<Vec<u8>> {
    let level = arguments(stub)?.u32()?;
    let mut reply = Writer::default();
    reply.u32(level);
    match level {
        100 => reply.pointer().u32(PLATFORM_ID_NT).pointer().string(server_name).u32(SUCCESS),
        101 => {
            let (major, minor) = (6, 1);
            reply.pointer().u32(PLATFORM_ID_NT).pointer().u32(major).u32(minor).u32(SERVER_TYPE).pointer();
            reply.string(server_name).string("Plexus").u32(SUCCESS)
        }
        102 | 103 | 502 | 503 => reply.null().u32(ERROR_ACCESS_DENIED),
        _ => reply.null().u32(ERROR_INVALID_LEVEL),
    };
    Some(reply.finish())
}
