//! The server service (MS-SRVS): listing shares, and describing a share or the server.
//!
//! Explorer's Security tab reads the levels with a share's path and descriptor, so only guests are denied them. The
//! path is made from the share's name, and does not reveal its directory.

use crate::dtyp::descriptor_for_everyone;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::status::{ERROR_ACCESS_DENIED, ERROR_INVALID_LEVEL, NERR_NET_NAME_NOT_FOUND, SUCCESS};
use crate::{Host, Share};

const NETR_SHARE_ENUM: u16 = 15;
const NETR_SHARE_GET_INFO: u16 = 16;
const NETR_SERVER_GET_INFO: u16 = 21;
const NETR_SHARE_ENUM_STICKY: u16 = 36;

const IPC: &str = "IPC$";
const STYPE_DISKTREE: u32 = 0;
const STYPE_IPC_SPECIAL: u32 = 0x8000_0003;
/// The only share flag in use: there is no DFS, and client-side caching is manual.
const ACCESS_BASED_ENUMERATION: u32 = 0x800;
const UNLIMITED_USES: u32 = u32::MAX;
const FULL_CONTROL: u32 = 0x1f_01ff;
const READ_AND_EXECUTE: u32 = 0x12_00a9;
pub(crate) const PLATFORM_ID_NT: u32 = 500;
/// The major and minor version of Windows that the server reports.
pub(crate) const VERSION: (u32, u32) = (6, 1);
/// SV_TYPE_SERVER, SV_TYPE_NT and SV_TYPE_SERVER_NT.
const SERVER_TYPE: u32 = 0x9002;

/// Executes one call and returns the stub data of its response.
pub(crate) fn call(
    operation: u16,
    stub: &[u8],
    host: &Host,
    shares: &[Share],
    is_guest: bool,
) -> Result<Vec<u8>, Fault> {
    let ipc = Share { name: IPC.to_owned(), comment: "Remote IPC".to_owned(), ..Share::default() };
    let disks = shares.iter().filter(|share| !share.name.eq_ignore_ascii_case(IPC));
    let mut shares: Vec<&Share> = disks.chain([&ipc]).collect();
    let response = match operation {
        NETR_SHARE_ENUM | NETR_SHARE_ENUM_STICKY => {
            shares.retain(|share| !share.hidden && (operation == NETR_SHARE_ENUM || share.name != IPC));
            share_enum(stub, &shares, is_guest)
        }
        NETR_SHARE_GET_INFO => share_get_info(stub, &shares, is_guest),
        NETR_SERVER_GET_INFO => server_get_info(stub, &host.name),
        _ => return Err(Fault::UnknownOperation),
    };
    response.ok_or(Fault::BadStubData)
}

/// MS-SRVS 3.1.4.8. Returns all remaining shares, whatever length the client prefers.
fn share_enum(stub: &[u8], shares: &[&Share], is_guest: bool) -> Option<Vec<u8>> {
    let mut request = Reader::after_server_name(stub)?;
    let (level, _discriminant) = (request.u32()?, request.u32()?);
    let mut reply = Writer::default();
    reply.u32(level).u32(level);
    match level {
        0 | 1 | 501 => {}
        2 | 502 if !is_guest => {}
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
fn share_get_info(stub: &[u8], shares: &[&Share], is_guest: bool) -> Option<Vec<u8>> {
    let mut request = Reader::after_server_name(stub)?;
    let (name, level) = (request.string()?.to_uppercase(), request.u32()?);
    let mut reply = Writer::default();
    reply.u32(level);
    match (level, shares.iter().find(|share| share.name.to_uppercase() == name)) {
        (2 | 502 | 503, _) if is_guest || level == 503 => reply.null().u32(ERROR_ACCESS_DENIED),
        (0..=2 | 501 | 502, Some(share)) => share_infos(reply.pointer(), level, &[*share]).u32(SUCCESS),
        (1005, Some(share)) => reply.pointer().u32(flags(share)).u32(SUCCESS),
        (0..=2 | 501 | 502 | 1005, None) => reply.null().u32(NERR_NET_NAME_NOT_FOUND),
        (1004 | 1006 | 1501, _) => reply.null().u32(ERROR_INVALID_LEVEL),
        // The union has no arm for this level.
        _ => reply.u32(ERROR_INVALID_LEVEL),
    };
    Some(reply.finish())
}

fn flags(share: &Share) -> u32 {
    u32::from(share.access_based_enumeration) * ACCESS_BASED_ENUMERATION
}

/// SHARE_INFO_0, _1, _2, _501 or _502 of each share, then what they point to.
fn share_infos<'a>(reply: &'a mut Writer, level: u32, shares: &[&Share]) -> &'a mut Writer {
    let has_path = matches!(level, 2 | 502);
    let descriptor = |share: &Share| {
        descriptor_for_everyone(if share.read_only { READ_AND_EXECUTE } else { FULL_CONTROL })
    };
    for &share in shares {
        reply.pointer();
        if level != 0 {
            reply.u32(if share.name == IPC { STYPE_IPC_SPECIAL } else { STYPE_DISKTREE }).pointer();
        }
        if has_path {
            // No share-level permissions, count of connections or password.
            reply.u32(0).u32(UNLIMITED_USES).u32(0).pointer().null();
        }
        if level == 501 {
            reply.u32(flags(share));
        } else if level == 502 {
            reply.u32(descriptor(share).len() as u32).pointer();
        }
    }
    for &share in shares {
        reply.string(&share.name);
        if level != 0 {
            reply.string(&share.comment);
        }
        if has_path {
            let path = if share.name == IPC { String::new() } else { format!("C:\\{}", share.name) };
            reply.string(&path);
        }
        if level == 502 {
            let bytes = descriptor(share);
            reply.u32(bytes.len() as u32).bytes(&bytes);
        }
    }
    reply
}

/// MS-SRVS 3.1.4.17.
fn server_get_info(stub: &[u8], server_name: &str) -> Option<Vec<u8>> {
    let level = Reader::after_server_name(stub)?.u32()?;
    let mut reply = Writer::default();
    reply.u32(level);
    match level {
        100 => reply.pointer().u32(PLATFORM_ID_NT).pointer().string(server_name).u32(SUCCESS),
        101 => {
            let (major, minor) = VERSION;
            reply.pointer().u32(PLATFORM_ID_NT).pointer().u32(major).u32(minor).u32(SERVER_TYPE).pointer();
            reply.string(server_name).string("Plexus").u32(SUCCESS)
        }
        102 | 103 | 502 | 503 => reply.null().u32(ERROR_ACCESS_DENIED),
        _ => reply.null().u32(ERROR_INVALID_LEVEL),
    };
    Some(reply.finish())
}
