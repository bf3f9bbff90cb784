//! The workstation service (MS-WKST): the names of the server and of its domain.

use crate::Host;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::srvsvc::{PLATFORM_ID_NT, VERSION};
use crate::status::{ERROR_ACCESS_DENIED, ERROR_INVALID_LEVEL, SUCCESS};

const GET_INFO: u16 = 0;
const GET_JOIN_INFORMATION: u16 = 20;
const IN_WORKGROUP: u16 = 2;
const IN_DOMAIN: u16 = 3;

/// Executes one call and returns the stub data of its response.
pub(crate) fn call(operation: u16, stub: &[u8], host: &Host) -> Result<Vec<u8>, Fault> {
    match operation {
        GET_INFO => get_info(stub, host).ok_or(Fault::BadStubData),
        GET_JOIN_INFORMATION => {
            let state = if host.domain.is_some() { IN_DOMAIN } else { IN_WORKGROUP };
            Ok(Writer::default().pointer().string(host.workgroup()).u16(state).u32(SUCCESS).finish())
        }
        _ => Err(Fault::UnknownOperation),
    }
}

/// NetrWkstaGetInfo.
fn get_info(stub: &[u8], host: &Host) -> Option<Vec<u8>> {
    let level = Reader::after_server_name(stub)?.u32()?;
    let mut reply = Writer::default();
    reply.u32(level);
    match level {
        100..=102 => {
            reply.pointer().u32(PLATFORM_ID_NT).pointer().pointer().u32(VERSION.0).u32(VERSION.1);
            // Level 101 adds the absent LAN root, and 102 the number of interactive users.
            for _ in 100..level {
                reply.u32(0);
            }
            reply.string(&host.name).string(host.workgroup()).u32(SUCCESS)
        }
        502 => reply.null().u32(ERROR_ACCESS_DENIED),
        1013 | 1018 | 1046 => reply.null().u32(ERROR_INVALID_LEVEL),
        // The union has no arm for this level.
        _ => reply.u32(ERROR_INVALID_LEVEL),
    };
    Some(reply.finish())
}
