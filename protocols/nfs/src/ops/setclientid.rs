//! SETCLIENTID (RFC 7530 section 16.33).

use crate::clients::Ended;
use crate::compound::Compound;
use env::awake;
use nfs_wire::{SetclientidArgs, SetclientidOk, Status};

pub(super) async fn setclientid(
    c: &mut Compound<'_>,
    args: SetclientidArgs,
) -> Result<SetclientidOk, Status> {
    let mut ended = Ended::new();
    let reply = c.shared.clients.setclientid(&args.client, c.caller.principal(), awake::now(), &mut ended);
    c.shared.end_clients(ended).await;
    reply
}
