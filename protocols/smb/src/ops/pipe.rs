//! Named pipes on IPC$, through which clients ask about the server, its shares and its accounts.

use crate::accounts::Names;
use crate::call::{Call, Created, Reply};
use crate::tree::Handle;
use parking_lot::Mutex;
use smb_wire::file_info::{self, FileInfo, OpenInfo};
use smb_wire::flags::{access, attribute, info_type};
use smb_wire::reply::{self, CreateAction};
use smb_wire::request::{Create, HandleId, HandleRequest, Ioctl};
use smb_wire::{SmbResult, Status};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit};

/// How long a read waits for the write whose answer it is to get.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

const NOBODY: u32 = 65_534;

pub(crate) struct OpenPipe {
    pipe: Mutex<dcerpc::Pipe>,
    names: Names,
    written: Notify,
    _permit: OwnedSemaphorePermit,
}

impl OpenPipe {
    async fn write(&self, call: &Call<'_>, bytes: &[u8]) -> SmbResult<()> {
        let shares = call
            .server
            .config
            .listed_shares(&call.tree.pipe_user, &call.ctx.cred, call.connection.peer.ip())
            .await;
        let shares: Vec<dcerpc::Share> = shares.into_iter().map(described).collect();
        let lookups = self.pipe.lock().lookups(bytes);
        Box::pin(self.names.resolve(lookups)).await;
        self.pipe.lock().write(bytes, &shares).map_err(|error| {
            tracing::debug!(peer = %call.connection.peer, %error, "RPC request refused");
            Status::PIPE_DISCONNECTED
        })
    }

    fn read(&self, bytes_max: usize) -> Option<(Status, Vec<u8>)> {
        let (data, more) = self.pipe.lock().read(bytes_max)?;
        Some((if more { Status::BUFFER_OVERFLOW } else { Status::SUCCESS }, data))
    }
}

fn described(share: serve::Share) -> dcerpc::Share {
    dcerpc::Share {
        comment: share.options.comment.clone(),
        hidden: share.options.hidden,
        read_only: share.read_only,
        access_based_enumeration: share.options.access_based_enumeration,
        name: share.name,
    }
}

fn info() -> FileInfo {
    FileInfo { attributes: attribute::NORMAL, links: 1, ..FileInfo::default() }
}

pub(super) fn create(call: &Call<'_>, request: &Create) -> SmbResult<Reply> {
    let names = Names::new(&call.server.config, &call.tree.pipe_user);
    // Guests do not learn the names of users.
    let accounts =
        (call.ctx.cred.uid != NOBODY).then(|| Box::new(names.clone()) as Box<dyn dcerpc::Accounts>);
    let pipe = dcerpc::Pipe::open(&request.path, names.host.clone(), accounts)
        .ok_or(Status::OBJECT_NAME_NOT_FOUND)?;
    let permit =
        call.connection.pipes.clone().try_acquire_owned().map_err(|_| Status::INSUFFICIENT_RESOURCES)?;
    let pipe = OpenPipe { pipe: Mutex::new(pipe), names, written: Notify::new(), _permit: permit };
    let handle = call.tree.add(call.server.next_id(), Handle::Pipe(Arc::new(pipe)))?;
    Ok(Reply::ok(reply::create(CreateAction::Opened, &info(), handle, &[])).creating(Created::Handle(handle)))
}

pub(super) async fn transceive(
    call: &Call<'_>,
    pipe: &OpenPipe,
    request: &Ioctl,
) -> SmbResult<(Status, Vec<u8>)> {
    pipe.write(call, &request.input).await?;
    Ok(pipe.read(request.output_max).unwrap_or((Status::SUCCESS, Vec::new())))
}

pub(super) async fn run(
    call: &Call<'_>,
    id: HandleId,
    pipe: &OpenPipe,
    request: &HandleRequest,
) -> SmbResult<Reply> {
    match request {
        HandleRequest::Close { .. } => {
            call.tree.remove(id)?;
            pipe.written.notify_waiters();
            Ok(Reply::ok(reply::close(None)))
        }
        HandleRequest::Write(write) => {
            pipe.write(call, &write.data).await?;
            pipe.written.notify_waiters();
            Ok(Reply::ok(reply::write(write.data.len())))
        }
        HandleRequest::Read(read) => {
            let written = pipe.written.notified();
            let mut answer = pipe.read(read.length as usize);
            if answer.is_none() {
                call.waiter.wait(written, READ_TIMEOUT).await?;
                call.tree.handle(id)?;
                answer = pipe.read(read.length as usize);
            }
            let (status, data) = answer.ok_or(Status::IO_TIMEOUT)?;
            Ok(Reply::with_status(status, reply::read(&data)))
        }
        HandleRequest::QueryInfo(query) if query.info_type == info_type::FILE => {
            let open = OpenInfo { access: access::FILE_ALL, ..OpenInfo::default() };
            let (status, output) = file_info::encode(query.class, &info(), &open)?.fit(query.output_max)?;
            Ok(Reply::with_status(status, reply::query(&output)))
        }
        _ => Err(Status::NOT_SUPPORTED),
    }
}
