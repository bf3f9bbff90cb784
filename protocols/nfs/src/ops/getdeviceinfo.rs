//! GETDEVICEINFO (RFC 8881 section 18.40, RFC 8435 section 4.1).

use crate::compound::Compound;
use crate::layouts::require_flex_files;
use crate::rpc_client::encoded;
use crate::rpcbind::{netid, universal_address};
use bytes::Bytes;
use nfs_wire::layout::{
    Content, DEVICE_BYTES_MAX, FLEX_FILES, FlexDevice, FlexVersion, GetdeviceinfoArgs, GetdeviceinfoOk,
};
use nfs_wire::{Bitmap, IO_BYTES_MAX, Netaddr, Status, v3};
use xdr::{List, Opaque};

/// NOTIFY_DEVICEID4_CHANGE and NOTIFY_DEVICEID4_DELETE. Without them, Linux drops a device and its connection with
/// the last layout. None is ever sent, because an ID keeps its address.
const NOTIFICATIONS: Bitmap = Bitmap::of(&[1, 2]);

pub(super) fn getdeviceinfo(c: &Compound<'_>, args: GetdeviceinfoArgs) -> Result<GetdeviceinfoOk, Status> {
    c.shared.layout_key()?;
    require_flex_files(args.kind)?;
    let servers = c.shared.data_servers(c.caller.called());
    let at = servers.iter().find(|server| server.device() == args.device).ok_or(Status::NoEnt)?.address;
    let address = Netaddr {
        netid: Opaque(Bytes::from(netid(false, at.ip()))),
        addr: Opaque(Bytes::from(universal_address(at))),
    };
    // RFC 8435 has no tight coupling for NFSv3, but with it Linux sends each user's own credentials. The audit log
    // and the clearing of setuid bits need those.
    let size = IO_BYTES_MAX as u32;
    let version =
        FlexVersion { version: v3::VERSION, minor: 0, rsize: size, wsize: size, tightly_coupled: true };
    let body = match args.maxcount {
        0 => Bytes::new(),
        1..DEVICE_BYTES_MAX => return Err(Status::TooSmall),
        _ => encoded(&FlexDevice { addresses: List(vec![address]), versions: List(vec![version]) })
            .into_bytes(),
    };
    let address = Content { kind: FLEX_FILES, body: Opaque(body) };
    Ok(GetdeviceinfoOk { address, notification: args.notify.intersection(&NOTIFICATIONS) })
}
