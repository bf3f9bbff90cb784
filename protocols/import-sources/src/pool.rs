//! The TCP connections to one server. Each serves one caller at a time, and is closed if that caller is cancelled.

use import::{Error, Result};
use parking_lot::Mutex;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

const CONNECTIONS: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The range that the Linux NFS client uses.
const RESERVED_PORTS: Range<u16> = 665..1024;

pub(crate) struct Pool<C> {
    idle: Mutex<Vec<C>>,
    permits: Semaphore,
    last_reply: Mutex<Instant>,
}

impl<C> Pool<C> {
    pub(crate) fn new() -> Pool<C> {
        Pool {
            idle: Mutex::new(Vec::new()),
            permits: Semaphore::new(CONNECTIONS),
            last_reply: Mutex::new(Instant::now()),
        }
    }

    /// Waits for the right to use a connection. If none is idle, the caller makes one.
    ///
    /// Fails after a long wait in which the server has served no caller, so that the queue shares one timeout.
    pub(crate) async fn take(&self) -> Result<(Option<SemaphorePermit<'_>>, Option<C>)> {
        let since = Instant::now();
        let permit = self.permits.acquire().await.ok();
        let last_reply = *self.last_reply.lock();
        if since.max(last_reply).elapsed() > CONNECT_TIMEOUT / 2 {
            return Err(crate::unavailable("it does not answer"));
        }
        Ok((permit, self.idle.lock().pop()))
    }

    /// After one connection has broken, the idle ones are probably broken too.
    pub(crate) fn give_back(&self, connection: C, error: Option<&Error>) {
        match error {
            Some(Error::Unavailable(_) | Error::Fatal(_)) => self.idle.lock().clear(),
            _ => {
                *self.last_reply.lock() = Instant::now();
                self.idle.lock().push(connection);
            }
        }
    }
}

/// Connects to the first of a host's addresses that answers. A reserved port is used only if this process may bind one.
pub(crate) async fn connect(host: &str, port: u16, from_reserved_port: bool) -> Result<TcpStream> {
    let failed =
        |error: io::Error| Error::Unavailable(format!("cannot connect to port {port} of {host}: {error}"));
    let addresses: Vec<SocketAddr> = lookup_host((host.to_owned(), port)).await.map_err(failed)?.collect();
    let mut last = io::Error::other("it has no address");
    for address in addresses {
        match connect_to(address, from_reserved_port).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(failed(last))
}

async fn connect_to(address: SocketAddr, from_reserved_port: bool) -> io::Result<TcpStream> {
    let (socket, any) = match address {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, IpAddr::from([0_u8; 4])),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, IpAddr::from([0_u8; 16])),
    };
    for port in RESERVED_PORTS {
        if !from_reserved_port || socket.bind(SocketAddr::new(any, port)).is_ok() {
            break;
        }
    }
    let stream = timeout(CONNECT_TIMEOUT, socket.connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}
