//! What macOS clients get beyond plain SMB.
//!
//! They keep Finder information, resource forks and extended attributes in ordinary named streams. The AAPL context
//! adds attributes to listings, which saves two requests for each entry, and allows renames that Windows refuses.

use crate::call::Call;
use crate::ops::stream;
use crate::status::status;
use smb_wire::SmbResult;
use smb_wire::apple::{Attributes, INFO_BYTES, Query};
use smb_wire::flags::access;
use smb_wire::reply::CreateContext;
use std::sync::atomic::{AtomicBool, Ordering};
use types::{Attr, Cred, FileKind};
use vfs::{NamedStream, Read};

/// What a client has negotiated on a tree.
#[derive(Default)]
pub(crate) struct Negotiated {
    pub(crate) is_client: AtomicBool,
    pub(crate) lists_attributes: AtomicBool,
}

/// Answers an AAPL context. Every flush reaches the drives, but only a Time Machine share says so: that is how macOS
/// decides whether it may keep backups there.
pub(crate) fn negotiate(call: &Call<'_>, query: Query) -> CreateContext {
    call.tree.apple.is_client.store(true, Ordering::Relaxed);
    call.tree.apple.lists_attributes.fetch_or(query.wants_attributes(), Ordering::Relaxed);
    let full_sync = call.tree.disk.as_ref().is_some_and(|disk| disk.share.options.time_machine);
    CreateContext::Apple { query, full_sync }
}

/// The attributes of an entry for a listing.
pub(crate) async fn attributes(call: &Call<'_>, attr: &Attr, maximal_access: u32) -> SmbResult<Attributes> {
    let mut attributes = Attributes { maximal_access, ..Attributes::default() };
    for NamedStream { name, attr: data } in stream::list(call, attr.file, None).await? {
        if name.as_bytes().eq_ignore_ascii_case(b"AFP_Resource") {
            attributes.resource_fork_bytes = data.size;
        } else if name.as_bytes().eq_ignore_ascii_case(b"AFP_AfpInfo")
            && attributes.maximal_access & access::READ_DATA != 0
        {
            let read = Read { file: data.file, open: None, offset: 0, length: INFO_BYTES as u32 };
            match call.vfs.read(&call.server.ctx(Cred::root()), read).await {
                Ok(info) => attributes.set_finder_info(&info.data, attr.kind == FileKind::Directory),
                // A client is writing it.
                Err(types::FsError::ShareConflict) => {}
                Err(error) => return Err(status(error)),
            }
        }
    }
    Ok(attributes)
}
