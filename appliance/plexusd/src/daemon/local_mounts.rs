//! Gives the mounts on this machine a socket to this node, and an endpoint file with which they reach the others.

use super::Context;
use super::task::Task;
use control::documents::Documents;
use env::SpawnIn;
use fabric::{Credentials, endorsement};
use node::cluster_node::ClusterNode;
use rpc::ClusterEndpoint;
use server::{Coherent, ServeOptions};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use types::Feature;

/// The interval at which the endpoint file follows a renewal of this node's certificate.
const ENDPOINT_REFRESH: Duration = Duration::from_secs(3600);

/// Left by earlier releases. Their mounts would prefer the TCP port in it to the socket.
const TCP_ENDPOINT_FILE: &str = "vfs.tcp";

/// Serves a standalone node's mounts for one tenure, at the socket where those of all releases look for it.
pub(super) fn serve_standalone(
    context: &Context,
    files: Arc<Coherent>,
    options: ServeOptions,
) -> Result<Task<()>, String> {
    let [stale, socket] = [TCP_ENDPOINT_FILE, rpc::SOCKET].map(|name| context.config.data.join(name));
    remove(&stale).map_err(|error| format!("{}: {error}", stale.display()))?;
    // Only the daemon's workers are pinned. A task that outlives the tenure there finds its shards closed.
    let is_pinned = context.config.executors > 0;
    let runtime = if is_pinned { context.node.runtime().clone() } else { tokio::runtime::Handle::current() };
    let _entered = runtime.enter();
    let listener = bind(&socket).map_err(|error| format!("{}: {error}", socket.display()))?;
    let mut heads = context.heads.subscribe();
    Ok(Task::start(&runtime, move |mut stopped| async move {
        // The NFS server first names the clients that may reclaim.
        tokio::select! {
            () = async { drop(heads.wait_for(Option::is_some).await) } => {}
            () = stopped.fired() => return,
        }
        server::serve_unix(files, listener, options, async move { stopped.fired().await }).await;
    }))
}

/// Serves the socket and keeps the endpoint file current, until the result is dropped.
pub(super) fn start(data: &Path, node: &Arc<ClusterNode>) -> io::Result<JoinSet<()>> {
    let (mut tasks, socket) = (JoinSet::new(), data.join(rpc::NODE_SOCKET));
    match bind(&socket) {
        Ok(listener) => drop(tasks.spawn_boxed(node.port().clone().serve_mounts(listener))),
        Err(error) => {
            tracing::warn!(%error, "cannot open {}; mounts on this machine use the cluster port", socket.display());
        }
    }
    write_endpoint(data, node)?;
    tasks.spawn_boxed(keep_endpoint(data.to_owned(), node.clone()));
    Ok(tasks)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn bind(socket: &Path) -> io::Result<UnixListener> {
    remove(socket)?;
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, Permissions::from_mode(0o600))?;
    Ok(listener)
}

fn write_endpoint(data: &Path, node: &ClusterNode) -> io::Result<()> {
    let nodes: Vec<_> = node.topology().members().map(|member| (member.id, member.address)).collect();
    ClusterEndpoint::write(data, &mount_credentials(data, node)?, &nodes)?;
    ClusterEndpoint::write_anchor(data, node.port().identity().newest_anchor())?;
    ClusterEndpoint::write_neighbours(data, &node::cluster_node::neighbours(node))
}

/// The mounts' credentials. The stored ones stay until the node's certificate changes.
fn mount_credentials(data: &Path, node: &ClusterNode) -> io::Result<Credentials> {
    let own = node.credentials();
    // Nodes of earlier releases know no endorsements.
    if !node.supports(Feature::MountKeys) {
        return Ok(own);
    }
    if let Ok(Some(stored)) = ClusterEndpoint::read(data)
        && let Ok(Some(endorser)) = endorsement::endorser(&stored.credentials().certificate)
        && endorser == own.certificate
        && stored.credentials().authority == own.authority
        && stored.addresses().is_ok()
    {
        return Ok(stored.credentials().clone());
    }
    let authority = node.authority().map_err(|error| io::Error::other(error.to_string()))?;
    authority.issue_for_mounts(node.id(), &own).map_err(io::Error::other)
}

async fn keep_endpoint(data: PathBuf, node: Arc<ClusterNode>) {
    // A new key of this node changes a document too.
    let mut documents = node.changes();
    loop {
        if let Err(error) = write_endpoint(&data, &node) {
            tracing::warn!(%error, "mounts on this machine may not learn of new nodes");
        }
        let _ = timeout(ENDPOINT_REFRESH, documents.changed()).await;
    }
}
