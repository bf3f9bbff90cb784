//! The transport between the roles of this daemon: direct calls, or loopback TCP for all of them.

use data::{ChunkPeer, RemoteDrive};
use drive::ChunkStore;
use env::Random;
use fabric::{Address, Token};
use metadata::{Anywhere, Member, RemoteShard, serve_shard_tcp};
use parking_lot::Mutex;
use serve::{Shutdown, Trigger};
use std::io;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use types::ShardId;

/// A loopback address whose port the kernel chooses.
const ANY_PORT: &str = "127.0.0.1:0";

/// How roles reach each other.
#[derive(Clone)]
pub enum Transport {
    /// Direct calls.
    Local,
    /// Loopback TCP, guarded by a secret that lasts for this run of the daemon.
    Tcp(Token),
}

impl Transport {
    /// Loopback TCP with a new secret.
    pub fn tcp(random: &dyn Random) -> Transport {
        let mut secret = [0; 32];
        random.fill(&mut secret);
        Transport::Tcp(Token::new(secret))
    }

    /// Binds a loopback port and returns it with the secret; `None` for direct calls.
    pub async fn listen(&self) -> io::Result<Option<(TcpListener, Token)>> {
        match self {
            Transport::Local => Ok(None),
            Transport::Tcp(token) => Ok(Some((TcpListener::bind(ANY_PORT).await?, token.clone()))),
        }
    }

    /// Returns a peer for a drive of `cluster`, and starts its server if the transport needs one.
    pub(crate) async fn drive(
        &self,
        chunks: &Arc<ChunkStore>,
        cluster: &[u8; 16],
    ) -> io::Result<(Arc<dyn ChunkPeer>, ServerHandle)> {
        let Some((listener, token)) = self.listen().await? else {
            return Ok((Arc::new(chunks.clone()), ServerHandle::none()));
        };
        let address = Address::Tcp(listener.local_addr()?, token.clone());
        let peer = RemoteDrive::new(address, cluster, chunks.drive());
        let (chunks, cluster) = (chunks.clone(), *cluster);
        let served = ServerHandle::run(|mut stopped| async move {
            data::serve_drive_tcp(chunks, &cluster, listener, token, stopped.fired()).await;
        });
        Ok((Arc::new(peer), served))
    }

    /// Returns a route to a shard of `cluster`, and starts its server if the transport needs one.
    pub(crate) async fn shard<M: Member + Clone>(
        &self,
        local: M,
        cluster: &[u8; 16],
        id: ShardId,
    ) -> io::Result<(Anywhere<M>, ServerHandle)> {
        let Some((listener, token)) = self.listen().await? else {
            return Ok((Anywhere::Here(local), ServerHandle::none()));
        };
        let address = Address::Tcp(listener.local_addr()?, token.clone());
        let remote = RemoteShard::new(&address, cluster, id);
        let cluster = *cluster;
        let served = ServerHandle::run(|mut stopped| async move {
            serve_shard_tcp(local, (&cluster, id), listener, token, stopped.fired()).await;
        });
        Ok((Anywhere::There(remote), served))
    }
}

/// A server that runs until this handle is stopped or dropped.
pub(crate) struct ServerHandle(Mutex<Option<(Trigger, JoinHandle<()>)>>);

impl ServerHandle {
    fn none() -> ServerHandle {
        ServerHandle(Mutex::new(None))
    }

    fn run<F: Future<Output = ()> + Send + 'static>(server: impl FnOnce(Shutdown) -> F) -> ServerHandle {
        let (stop, stopped) = serve::shutdown();
        ServerHandle(Mutex::new(Some((stop, tokio::spawn(server(stopped))))))
    }

    /// Stops the server and its connections. Requests already received still complete.
    pub(crate) async fn stop(&self) {
        let running = self.0.lock().take();
        let Some((stop, server)) = running else { return };
        stop.fire();
        if let Err(error) = server.await {
            tracing::error!(%error, "a drive or shard server task failed");
        }
    }
}
