//! Finds the session, tree and open of a request, and runs its command.

mod acknowledge;
pub(crate) mod cancel;
mod change_notify;
mod close;
pub(crate) mod copy;
mod create;
mod created;
mod ea;
mod file_control;
mod flush;
mod ioctl;
pub(crate) mod link_stream;
mod lock;
pub(crate) mod negotiate;
pub(crate) mod opening;
pub(crate) mod pipe;
mod previous_versions;
pub(crate) mod query_directory;
mod query_info;
mod read;
mod reconnect;
mod rename;
mod session_setup;
mod set_info;
mod sparse;
pub(crate) mod stream;
mod symlink;
mod tree_connect;
mod write;

use crate::call::{Call, Reply};
use crate::compound::Member;
use crate::connection::Connection;
use crate::related::Related;
use crate::server::Server;
use crate::session::Session;
use crate::tree::Handle;
use smb_wire::negotiate::Dialect;
use smb_wire::request::{HandleId, HandleRequest};
use smb_wire::{Header, Request, SmbResult, Status, reply};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// While the core is busy or in its grace period, a request is retried this often and for this long.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);

/// Where a request arrived.
pub(crate) struct Scope<'a> {
    pub(crate) server: &'a Server,
    pub(crate) connection: &'a Connection,
    pub(crate) session: Option<&'a Arc<Session>>,
    pub(crate) member: &'a Member,
    pub(crate) related: &'a Related,
    pub(crate) weight: usize,
    pub(crate) is_encrypted: bool,
}

pub(crate) async fn run(scope: &Scope<'_>, head: &Header, request: Request) -> SmbResult<Reply> {
    let _timer = crate::metered::timer(head.command);
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match Box::pin(on_connection(scope, head, &request)).await {
            Err(Status::RETRY) if Instant::now() > deadline => return Err(Status::IO_TIMEOUT),
            Err(Status::RETRY) => scope.member.waiter.wait(std::future::pending(), RETRY_INTERVAL).await?,
            result => return result,
        }
    }
}

async fn on_connection(scope: &Scope<'_>, head: &Header, request: &Request) -> SmbResult<Reply> {
    let Scope { server, connection, member, weight, .. } = *scope;
    match request {
        Request::Negotiate(request) => return negotiate::negotiate(scope, request),
        Request::SessionSetup(request) => {
            return session_setup::session_setup(scope, head.session_id, request).await;
        }
        Request::Echo => return Ok(Reply::ok(reply::empty())),
        _ => {}
    }

    let session = scope.session.filter(|session| !session.is_ended()).ok_or(Status::USER_SESSION_DELETED)?;
    let cred = session.cred(&server.config).await;
    if cred == Err(Status::USER_SESSION_DELETED) {
        session.end(server).await;
    }
    let cred = crate::privileges::with_membership(&server.config, cred?).await;
    if session.is_expired() && !releases(request) {
        return Err(Status::NETWORK_SESSION_EXPIRED);
    }
    match request {
        Request::Logoff => {
            session.disconnect(server).await;
            return Ok(Reply::ok(reply::empty()));
        }
        Request::Acknowledge(request) => {
            return acknowledge::acknowledge(server, (connection, session), head, *request).await;
        }
        Request::TreeConnect { path } => {
            return tree_connect::tree_connect(scope, session, &cred, path).await;
        }
        _ => {}
    }

    let tree = session.current_tree(server, head.tree_id, &cred).await?;
    let cred = tree_connect::check_request(scope, cred, &tree).await?;
    let ctx =
        &vfs::Ctx { origin: Some(crate::audit::origin(connection.peer, &session.user)), ..server.ctx(cred) };
    let backup = crate::privileges::for_backup(ctx, &tree, request);
    let ctx = backup.as_ref().unwrap_or(ctx);
    let call = &Call {
        server,
        vfs: &*server.vfs,
        connection,
        tree: &tree,
        ctx,
        waiter: &member.waiter,
        weight,
        session,
        head,
        related: scope.related,
        opening: None,
    };
    let mut _running = None;
    if let Request::OnHandle(id, _) | Request::Ioctl(id, _) = request
        && let Ok(Handle::File(open)) = tree.handle(*id)
    {
        _running = open.continuity.admit(head, connection.dialect() >= Dialect::Smb300)?;
    }
    match request {
        Request::TreeDisconnect => {
            session.end_tree(server, head.tree_id).await;
            Ok(Reply::ok(reply::empty()))
        }
        Request::Create(request) if tree.disk.is_none() => pipe::create(call, request),
        Request::Create(request) => match Box::pin(opening::create(call, request)).await {
            Err(Status::STOPPED_ON_SYMLINK) => Box::pin(symlink::stopped(call, &request.path)).await,
            result => result.inspect_err(|status| {
                crate::audit::open_failed(server.vfs.tenant(), ctx, &tree, &request.path, *status)
            }),
        },
        Request::Ioctl(id, request) => Box::pin(ioctl::ioctl(call, *id, request)).await,
        Request::OnHandle(id, request) => on_handle(call, *id, request).await,
        _ => Err(Status::INVALID_PARAMETER),
    }
}

/// The requests that an expired session may still send (MS-SMB2 3.3.5.2.9).
fn releases(request: &Request) -> bool {
    matches!(
        request,
        Request::Logoff | Request::OnHandle(_, HandleRequest::Close { .. } | HandleRequest::Lock(..))
    )
}

async fn on_handle(call: &Call<'_>, id: HandleId, request: &HandleRequest) -> SmbResult<Reply> {
    let open = &match call.tree.handle(id)? {
        Handle::File(open) => open,
        Handle::Pipe(pipe) => return pipe::run(call, id, &pipe, request).await,
        Handle::LinkStream(stream) => return link_stream::run(call, id, &stream, request),
    };
    match request {
        HandleRequest::Close { query_attributes } => {
            Box::pin(close::close(call, id, open, *query_attributes)).await
        }
        HandleRequest::Flush => Box::pin(flush::flush(call, open)).await,
        HandleRequest::Read(request) => Box::pin(read::read(call, open, request)).await,
        HandleRequest::Write(request) => Box::pin(write::write(call, open, request)).await,
        HandleRequest::Lock(elements, sequence) => {
            Box::pin(lock::once(call, open, elements, *sequence)).await
        }
        HandleRequest::QueryDirectory(request) => {
            Box::pin(query_directory::query_directory(call, open, request)).await
        }
        HandleRequest::QueryInfo(request) => Box::pin(query_info::query_info(call, open, request)).await,
        HandleRequest::ChangeNotify(request) => {
            Box::pin(change_notify::change_notify(call, open, request)).await
        }
        HandleRequest::SetInfo(request) => {
            if Box::pin(crate::privileges::clear_read_only(call, open.of_file(), request)).await? {
                return Ok(Reply::ok(reply::set_info()));
            }
            let reply = Box::pin(set_info::set_info(call, open, request)).await?;
            Box::pin(crate::persistent::record(call.server, open)).await.map(|()| reply)
        }
    }
}
