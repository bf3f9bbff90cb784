//! Finds the session, tree and open of a request, and runs its command.

pub(crate) mod cancel;
mod close;
mod create;
mod flush;
mod ioctl;
mod lock;
pub(crate) mod negotiate;
pub(crate) mod pipe;
pub(crate) mod query_directory;
mod query_info;
mod read;
mod rename;
mod session_setup;
mod set_info;
mod tree_connect;
mod write;

use crate::call::{Call, Reply};
use crate::compound::Member;
use crate::connection::Connection;
use crate::server::Server;
use crate::session::Session;
use crate::tree::Handle;
use smb_wire::request::{HandleId, HandleRequest};
use smb_wire::{Header, Request, SmbResult, Status, reply};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use vfs::Vfs;

/// While the core is busy or in its grace period, a request is retried this often and for this long.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);

/// Where a request arrived.
pub(crate) struct Scope<'a, V> {
    pub(crate) server: &'a Server<V>,
    pub(crate) connection: &'a Connection,
    pub(crate) session: Option<&'a Arc<Session>>,
    pub(crate) member: &'a Member,
    pub(crate) weight: usize,
}

pub(crate) async fn run<V: Vfs>(scope: &Scope<'_, V>, head: &Header, request: Request) -> SmbResult<Reply> {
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

async fn on_connection<V: Vfs>(scope: &Scope<'_, V>, head: &Header, request: &Request) -> SmbResult<Reply> {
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
    let Some(cred) = session.cred(&server.config.users) else {
        session.end(server).await;
        return Err(Status::USER_SESSION_DELETED);
    };
    match request {
        Request::Logoff => {
            session.end(server).await;
            return Ok(Reply::ok(reply::empty()));
        }
        Request::TreeConnect { path } => return tree_connect::tree_connect(server, session, path).await,
        _ => {}
    }

    let tree = session.tree(head.tree_id)?;
    if tree.is_revoked(&server.config.shares) {
        session.end_tree(server, head.tree_id).await;
        return Err(Status::NETWORK_NAME_DELETED);
    }
    let ctx = &server.ctx(cred);
    let call =
        &Call { server, vfs: &*server.vfs, connection, tree: &tree, ctx, waiter: &member.waiter, weight };
    match request {
        Request::TreeDisconnect => {
            session.end_tree(server, head.tree_id).await;
            Ok(Reply::ok(reply::empty()))
        }
        Request::Create(request) if tree.disk.is_none() => pipe::create(call, request),
        Request::Create(request) => Box::pin(create::create(call, request)).await,
        Request::Ioctl(id, request) => ioctl::ioctl(call, *id, request),
        Request::OnHandle(id, request) => on_handle(call, *id, request).await,
        _ => Err(Status::INVALID_PARAMETER),
    }
}

async fn on_handle<V: Vfs>(call: &Call<'_, V>, id: HandleId, request: &HandleRequest) -> SmbResult<Reply> {
    let open = &match call.tree.handle(id)? {
        Handle::File(open) => open,
        Handle::Pipe(pipe) => return pipe::run(call, id, &pipe, request).await,
    };
    match request {
        HandleRequest::Close { query_attributes } => {
            Box::pin(close::close(call, id, open, *query_attributes)).await
        }
        HandleRequest::Flush => Box::pin(flush::flush(call, open)).await,
        HandleRequest::Read(request) => Box::pin(read::read(call, open, request)).await,
        HandleRequest::Write(request) => Box::pin(write::write(call, open, request)).await,
        HandleRequest::Lock(elements) => Box::pin(lock::lock(call, open, elements)).await,
        HandleRequest::QueryDirectory(request) => {
            Box::pin(query_directory::query_directory(call, open, request)).await
        }
        HandleRequest::QueryInfo(request) => Box::pin(query_info::query_info(call, open, request)).await,
        HandleRequest::SetInfo(request) => Box::pin(set_info::set_info(call, open, request)).await,
        HandleRequest::ChangeNotify => Err(Status::NOT_SUPPORTED),
    }
}
