//! CANCEL (MS-SMB2 3.3.5.16), which has no reply.

use crate::connection::Connection;
use crate::session::Session;
use smb_wire::Header;
use smb_wire::flags::header;

/// Clients do not always sign a CANCEL, so only a wrong signature makes it void.
pub(crate) fn cancel(connection: &Connection, head: &Header, message: &[u8], encrypted_by: Option<&Session>) {
    if encrypted_by.is_none()
        && head.has(header::SIGNED)
        && !connection
            .session(head.session_id)
            .is_some_and(|session| connection.signer(&session).verify(head, message))
    {
        return;
    }
    let id = if head.has(header::ASYNC) { head.async_id } else { head.message_id };
    if let Some(waiter) = connection.requests.lock().get(&id) {
        waiter.cancel();
    }
}
