//! SETCLIENTID_CONFIRM (RFC 7530 section 16.34).

use crate::compound::Compound;
use nfs_wire::{SetclientidConfirmArgs, Status};

pub(super) async fn setclientid_confirm(
    c: &mut Compound<'_>,
    args: SetclientidConfirmArgs,
) -> Result<(), Status> {
    let client = c.shared.clients.client(args.clientid)?;
    let _one = client.recording.lock().await;
    c.shared.note_peer(&client, c.caller.peer.address);
    c.shared.confirm_client(&client, &args, c.caller.principal()).await
}
