//! IOCTL (MS-SMB2 3.3.5.15).

use super::pipe;
use crate::call::{Call, Reply};
use crate::connection::Connection;
use crate::tree::Handle;
use smb_wire::flags::fsctl;
use smb_wire::negotiate::{Dialect, Offer};
use smb_wire::request::{HandleId, Ioctl};
use smb_wire::{SmbResult, Status, reply};

pub(super) async fn ioctl(call: &Call<'_>, id: HandleId, request: &Ioctl) -> SmbResult<Reply> {
    if !request.is_fsctl {
        return Err(Status::NOT_SUPPORTED);
    }
    let (status, output) = match request.code {
        fsctl::VALIDATE_NEGOTIATE_INFO => {
            let output = validate_negotiate(call.connection, request).ok_or_else(|| {
                call.connection.disconnect("the client's negotiation differs from the one that arrived");
                Status::ACCESS_DENIED
            })?;
            (Status::SUCCESS, output)
        }
        fsctl::DFS_GET_REFERRALS | fsctl::DFS_GET_REFERRALS_EX => return Err(Status::FS_DRIVER_REQUIRED),
        fsctl::QUERY_NETWORK_INTERFACE_INFO => {
            (Status::SUCCESS, crate::channels::interfaces(call, id, request.output_max)?)
        }
        smb_wire::continuity::FSCTL_REQUEST_RESILIENCY => {
            (Status::SUCCESS, super::reconnect::make_resilient(call, id, &request.input)?)
        }
        fsctl::PIPE_WAIT => return Err(Status::NOT_SUPPORTED),
        code => match (code, call.tree.handle(id)?) {
            (fsctl::PIPE_TRANSCEIVE, Handle::Pipe(pipe)) => pipe::transceive(call, &pipe, request).await?,
            (fsctl::ENUMERATE_SNAPSHOTS, Handle::File(_)) => {
                (Status::SUCCESS, super::previous_versions::enumerate(call, request).await?)
            }
            (_, Handle::File(open)) => super::file_control::run(call, &open, request).await?,
            _ => return Err(Status::INVALID_DEVICE_REQUEST),
        },
    };
    if output.len() > request.output_max {
        return Err(Status::INVALID_PARAMETER);
    }
    Ok(Reply::with_status(status, reply::ioctl(request.code, id, &output)))
}

/// Detects a downgrade (MS-SMB2 3.3.5.15.12). In 3.1.1 the pre-authentication hash does that instead.
fn validate_negotiate(connection: &Connection, request: &Ioctl) -> Option<Vec<u8>> {
    let negotiated = connection.negotiated.get().filter(|it| it.suite.dialect != Dialect::Smb311)?;
    let (claimed, seen) = (Offer::decode_validation(&request.input).ok()?, &negotiated.offer);
    let is_same = Dialect::best(&claimed.dialects) == Some(negotiated.suite.dialect)
        && (claimed.guid, claimed.security_mode, claimed.capabilities)
            == (seen.guid, seen.security_mode, seen.capabilities);
    is_same.then(|| negotiated.terms.encode_validation()).filter(|output| output.len() <= request.output_max)
}
