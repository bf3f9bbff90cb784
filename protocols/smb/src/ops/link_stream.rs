//! The `com.apple.*` streams of symbolic links, which are accepted and discarded.
//!
//! A link has no streams. But macOS marks the links of a downloaded application with attributes such as
//! `com.apple.quarantine`, and its client passes a refusal on to the program that copies them. Other streams may hold a
//! user's data, so they are refused. The open has no handle in the core, and cannot change the link.

use crate::attrs::{file_info, maximal_access};
use crate::call::{Call, Created, Reply};
use crate::tree::Handle;
use smb_wire::file_info::FileInfo;
use smb_wire::flags::{access, info_type, option};
use smb_wire::reply::{self, CreateAction};
use smb_wire::request::{Create, HandleId, HandleRequest};
use smb_wire::set_info::FileChange;
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use types::{Attr, Name};
use vfs::EntryPath;

pub(crate) struct LinkStream {
    info: FileInfo,
    _permit: OwnedSemaphorePermit,
}

/// Whether a CREATE makes a stream that is discarded if its file is a link.
pub(super) fn is_discarded(request: &Create, stream: &Name) -> bool {
    request.options & option::OPEN_REPARSE_POINT != 0
        && request.disposition.creates()
        && stream.as_bytes().starts_with(b"com.apple.")
}

pub(super) async fn create(
    call: &Call<'_>,
    entry: &EntryPath,
    link: &Attr,
    permit: OwnedSemaphorePermit,
) -> SmbResult<Reply> {
    if maximal_access(call, link, None).await? & access::WRITE_ATTRIBUTES == 0 {
        return Err(Status::ACCESS_DENIED);
    }
    let info = file_info(link, call.tree.disk()?.root, Some(&entry.name));
    let stream = Arc::new(LinkStream { info, _permit: permit });
    let handle = call.tree.add(call.server.next_id(), Handle::LinkStream(stream))?;
    Ok(Reply::ok(reply::create(CreateAction::Created, &info, handle, &[])).creating(Created::Handle(handle)))
}

pub(super) fn run(
    call: &Call<'_>,
    id: HandleId,
    stream: &LinkStream,
    request: &HandleRequest,
) -> SmbResult<Reply> {
    let body = match request {
        HandleRequest::Close { query_attributes } => {
            call.tree.remove(id)?;
            reply::close(query_attributes.then_some(&stream.info))
        }
        HandleRequest::Write(write) => reply::write(write.data.len()),
        HandleRequest::Flush => reply::empty(),
        HandleRequest::Read(_) => return Err(Status::END_OF_FILE),
        // After its write, Apple's client sets the modification time back. Here the write has not changed it.
        HandleRequest::SetInfo(set)
            if set.info_type == info_type::FILE
                && matches!(FileChange::decode(set.class, &set.input), Ok(FileChange::Basic(_))) =>
        {
            reply::set_info()
        }
        _ => return Err(Status::NOT_SUPPORTED),
    };
    Ok(Reply::ok(body))
}
