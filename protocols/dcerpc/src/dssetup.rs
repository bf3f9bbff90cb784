//! The server's role in its domain (MS-DSSP).

use crate::Host;
use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::status::{ERROR_INVALID_PARAMETER, SUCCESS};

const GET_PRIMARY_DOMAIN_INFORMATION: u16 = 0;
const STANDALONE_SERVER: u32 = 2;
const MEMBER_SERVER: u32 = 3;

/// Executes one call and returns the stub data of its response.
pub(crate) fn call(operation: u16, stub: &[u8], host: &Host) -> Result<Vec<u8>, Fault> {
    if operation != GET_PRIMARY_DOMAIN_INFORMATION {
        return Err(Fault::UnknownOperation);
    }
    let level = Reader::new(stub).u16().ok_or(Fault::BadStubData)?;
    let mut reply = Writer::default();
    if !(1..=3).contains(&level) {
        return Ok(reply.null().u32(ERROR_INVALID_PARAMETER).finish());
    }
    reply.pointer().u32(level.into());
    match (level, &host.domain) {
        // No flags, so the domain's GUID is absent. The domain's name stands in for the forest's.
        (1, Some(domain)) => {
            reply.u32(MEMBER_SERVER).u32(0).pointer().pointer().pointer().bytes(&[0; 16]);
            reply.string(&domain.short_name).string(&domain.dns_name).string(&domain.dns_name)
        }
        (1, None) => {
            reply.u32(STANDALONE_SERVER).u32(0).pointer().null().null().bytes(&[0; 16]);
            reply.string(host.workgroup())
        }
        // Neither an upgrade nor a change of role is in progress.
        (2, _) => reply.u32(0).u16(0),
        _ => reply.u16(0),
    };
    Ok(reply.u32(SUCCESS).finish())
}
