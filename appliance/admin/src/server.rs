//! The listeners: a Unix socket in the data directory, HTTP and HTTPS.

use crate::guard::{Gate, Guard, Peer};
use crate::routes::router;
use crate::socket::short_path;
use crate::tenancy::{Open, TenantServers};
use crate::token::Token;
use crate::{Access, Control};
use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::IntoResponse;
use axum::serve::Listener;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serve::{Limits, Port, Shutdown};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use utoipa::openapi::OpenApi;

/// Connections that each listener holds at once; further ones wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 128;
/// How long requests in progress have at the end.
const DRAIN: Duration = Duration::from_secs(2);
/// How long a TLS handshake, or the wait for a request's headers, may take.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the acceptor with the current certificate, once there is one.
type Acceptor = Arc<dyn Fn() -> Option<TlsAcceptor> + Send + Sync>;

/// A connection of any kind.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Why the interface cannot be offered.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The TCP address cannot be bound.
    #[error("admin.listen = {address}: {source}; another program may have the port")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// The socket or the token in the data directory cannot be created.
    #[error("cannot open the administration socket in the data directory: {0}")]
    Directory(#[from] io::Error),
}

/// The listeners, open but not yet served.
pub struct AdminListeners {
    unix: UnixListener,
    tcp: TcpListener,
    tls: Option<(Port, Acceptor)>,
    guard: Guard,
    added: Vec<(Access, Open, Router)>,
    /// The descriptions of the added routes.
    described: Vec<OpenApi>,
    /// Whether the network gets the API with the console, and the metrics.
    offered: (bool, bool),
}

impl AdminListeners {
    /// Opens the socket and the TCP port. The caller holds the lock of the data directory, so an existing socket
    /// is stale.
    ///
    /// # Errors
    /// When either cannot be opened.
    pub async fn open(data: &Path, listen: SocketAddr) -> Result<AdminListeners, AdminError> {
        let token = Token::of(data)?;
        let (path, _directory) = short_path(data)?;
        match std::fs::remove_file(&path) {
            Err(err) if err.kind() != io::ErrorKind::NotFound => return Err(err.into()),
            _ => {}
        }
        let unix = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600))?;
        let tcp = TcpListener::bind(listen)
            .await
            .map_err(|source| AdminError::Listen { address: listen, source })?;
        let guard = Guard { token, gate: None, tenants: None };
        Ok(AdminListeners {
            unix,
            tcp,
            tls: None,
            guard,
            added: Vec::new(),
            described: Vec::new(),
            offered: (true, true),
        })
    }

    /// The TCP address, with the port that was taken.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Chooses what is served on the network. With neither, the ports are closed; the socket always serves all.
    #[must_use]
    pub fn offering(self, api: bool, metrics: bool) -> AdminListeners {
        AdminListeners { offered: (api, metrics), ..self }
    }

    /// Also serves HTTPS, wherever `port` listens.
    #[must_use]
    pub fn with_tls(
        self,
        port: Port,
        acceptor: impl Fn() -> Option<TlsAcceptor> + Send + Sync + 'static,
    ) -> AdminListeners {
        AdminListeners { tls: Some((port, Arc::new(acceptor))), ..self }
    }

    /// Admits the sessions and API tokens of `gate`, and logs changes there.
    #[must_use]
    pub fn with_gate(mut self, gate: Arc<dyn Gate>) -> AdminListeners {
        self.guard.gate = Some(gate);
        self
    }

    /// Adds routes that are not in the table of operations. They must have no fallback.
    #[must_use]
    pub fn with_routes(mut self, access: Access, routes: Router) -> AdminListeners {
        self.added.push((access, Open::No, routes));
        self
    }

    /// As [`AdminListeners::with_routes`], for routes that keep to [`crate::tenant`] and are open to its administrators.
    #[must_use]
    pub fn with_tenant_routes(mut self, access: Access, routes: Router) -> AdminListeners {
        self.added.push((access, Open::ToItsAdministrators, routes));
        self
    }

    /// Serves the requests of tenants other than `default`.
    #[must_use]
    pub fn with_tenants(mut self, tenants: Arc<dyn TenantServers>) -> AdminListeners {
        self.guard.tenants = Some(tenants);
        self
    }

    /// Adds the description of such routes to the OpenAPI document.
    #[must_use]
    pub fn with_openapi(mut self, document: OpenApi) -> AdminListeners {
        self.described.push(document);
        self
    }

    /// Serves until `stop` is ready and the requests in progress are answered, or have had two
    /// seconds for it: a client that never finishes its request does not keep the daemon.
    ///
    /// # Errors
    /// Those of the sockets.
    pub async fn serve(
        self,
        control: Arc<dyn Control>,
        stop: impl Future<Output = ()> + Send,
    ) -> io::Result<()> {
        let (ended, end) = serve::shutdown();
        let mut listeners = self.start(control, &end)?;
        stop.await;
        drop(ended);
        // Dropping the tasks closes the connections that are left.
        // `join_all` would panic if the runtime shuts down meanwhile and cancels one.
        drop(timeout(DRAIN, async { while listeners.join_next().await.is_some() {} }).await);
        Ok(())
    }

    fn start(self, control: Arc<dyn Control>, end: &Shutdown) -> io::Result<JoinSet<()>> {
        let routes = router(control, self.guard, self.added, self.described);
        let mut listeners = JoinSet::new();
        listeners.spawn(accept(self.unix, |_| Peer::Socket, routes.clone(), end.clone()));
        let routes = match self.offered {
            (false, false) => {
                self.tls.iter().for_each(|(port, _)| port.retire());
                return Ok(listeners);
            }
            (true, true) => routes,
            (api, _) => {
                routes.layer(axum::middleware::from_fn(move |request: Request, next: Next| async move {
                    if request.uri().path() == crate::ready::PATH
                        || (request.uri().path() == "/metrics") != api
                    {
                        return next.run(request).await;
                    }
                    (StatusCode::NOT_FOUND, "this node's cluster.roles do not include that\n").into_response()
                }))
            }
        };
        if let Some((port, acceptor)) = self.tls {
            listeners.spawn(accept_tls(port, acceptor, routes.clone(), end.clone()));
        }
        let port = self.tcp.local_addr()?.port();
        let peer = move |from: SocketAddr| Peer::Network { address: from.ip(), port, tls: false };
        listeners.spawn(accept(self.tcp, peer, routes, end.clone()));
        Ok(listeners)
    }
}

async fn accept_tls(port: Port, acceptor: Acceptor, routes: Router, end: Shutdown) {
    let limits = Limits { connections: CONNECTIONS_MAX, wait: IDLE_TIMEOUT, drain: DRAIN };
    let serving = port.serve(limits, end, move |stream, from, end| {
        let (acceptor, routes) = (acceptor(), routes.clone());
        async move {
            let (Ok(local), Some(acceptor)) = (stream.local_addr(), acceptor) else { return };
            let peer = Peer::Network { address: from.ip(), port: local.port(), tls: true };
            connection(Box::new(stream), peer, Some(acceptor), routes, end).await;
        }
    });
    serving.await;
}

async fn accept<L: Listener>(
    mut listener: L,
    peer: impl Fn(L::Addr) -> Peer,
    routes: Router,
    mut end: Shutdown,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            (stream, from) = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                connections.spawn(connection(Box::new(stream), peer(from), None, routes.clone(), end.clone()));
            }
            Some(_) = connections.join_next() => {}
            () = end.fired() => break,
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn connection(
    mut stream: Box<dyn Stream>,
    peer: Peer,
    acceptor: Option<TlsAcceptor>,
    routes: Router,
    mut end: Shutdown,
) {
    if let Some(acceptor) = acceptor {
        let Ok(Ok(secured)) = timeout(IDLE_TIMEOUT, acceptor.accept(stream)).await else { return };
        stream = Box::new(secured);
    }
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer);
        routes.call(request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    let mut served = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = served.as_mut() => return,
        () = end.fired() => served.as_mut().graceful_shutdown(),
    }
    drop(served.await);
}
