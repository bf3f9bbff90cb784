//! The node as the heads process sees it: a copy of what the last poll has brought.

use super::{Call, NodeState, POLL_INTERVAL, Reply, SERVICE, Update, limits};
use crate::host::{Host, NodeRun};
use bytes::Bytes;
use control::documents::{Document, DocumentError, Documents, PutFuture};
use fabric::supplied::{Network, Stream};
use fabric::{Client, FabricError};
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tokio::sync::watch;

/// A node that is silent for this long counts as cut off, because its floating addresses are about to move.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Carries a port's framing and keep-alives over the node's socket.
#[derive(Debug)]
struct Socket(PathBuf);

fn dial(path: &Path) -> io::Result<UnixStream> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
    UnixStream::from_std(socket.into())
}

impl Network for Socket {
    fn connect(&self, _node: u32) -> Box<dyn Stream> {
        match dial(&self.0) {
            Ok(stream) => Box::new(stream),
            // The caller sees a closed connection.
            Err(_) => Box::new(tokio::io::empty()),
        }
    }
}

pub(super) struct RemoteNode {
    address: fabric::Address,
    pub(super) client: Client<Call, Reply>,
    run: NodeRun,
    pub(super) session: u128,
    /// With the time of its arrival.
    state: Mutex<(NodeState, Instant)>,
    documents: Mutex<BTreeMap<String, Document>>,
    nodes_up: Mutex<Vec<u32>>,
    revision: watch::Sender<u64>,
}

impl RemoteNode {
    /// Waits until the node at `path` serves files, and attaches to it.
    pub(super) async fn attach(path: &Path) -> Result<Arc<RemoteNode>, String> {
        let address = fabric::Address::Supplied { node: 0, network: Arc::new(Socket(path.to_owned())) };
        tracing::info!("waiting for the node at {}", path.display());
        loop {
            let passing = [ErrorKind::NotFound, ErrorKind::ConnectionRefused, ErrorKind::WouldBlock];
            if let Some(error) = dial(path).err().filter(|error| !passing.contains(&error.kind())) {
                return Err(error.to_string());
            }
            match address.connect::<Call, Reply>(SERVICE, limits()).await {
                Ok(client) => {
                    let reply = client.call(Call::Attach, Bytes::new(), None).await;
                    match reply {
                        Ok((Reply::Attached(run, session, update), _)) => {
                            let node = RemoteNode {
                                address: address.clone(),
                                client,
                                run,
                                session,
                                state: Mutex::new((update.state, Instant::now())),
                                documents: Mutex::default(),
                                nodes_up: Mutex::default(),
                                revision: watch::Sender::new(0),
                            };
                            node.install(update);
                            return Ok(Arc::new(node));
                        }
                        Ok((Reply::Refused(why), _)) => return Err(why),
                        Ok(_) => {}
                        Err(error) => tracing::warn!(%error, "cannot attach to the node"),
                    }
                }
                Err(FabricError::Refused(why)) => {
                    return Err(format!("{why}; both must run the same release"));
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn call(&self, call: Call) -> Option<Reply> {
        Some(self.client.call(call, Bytes::new(), None).await.ok()?.0)
    }

    pub(super) fn install(&self, update: Update) {
        let Update { state, revision, documents, audited_filesystems, nodes_up, .. } = update;
        *self.nodes_up.lock() = nodes_up;
        env::cluster_clock::follow(state.clock_origin_us);
        *self.state.lock() = (state, Instant::now());
        crate::audit::forward::collect_for(audited_filesystems);
        if !documents.is_empty() {
            let mut own = self.documents.lock();
            own.retain(|name, _| documents.contains_key(name));
            for (name, document) in documents {
                keep_newer(&mut own, name, document);
            }
        }
        self.revision.send_if_modified(|own| std::mem::replace(own, revision) != revision);
    }

    pub(super) fn state(&self) -> NodeState {
        self.state.lock().0
    }

    pub(super) fn revision(&self) -> u64 {
        *self.revision.borrow()
    }
}

/// The replies to a poll and to a change may overtake each other.
fn keep_newer(all: &mut BTreeMap<String, Document>, name: String, document: Document) {
    if all.get(&name).is_none_or(|old| old.version < document.version) {
        all.insert(name, document);
    }
}

impl Documents for RemoteNode {
    fn get(&self, name: &str) -> Option<Document> {
        self.documents.lock().get(name).cloned()
    }

    fn put<'a>(&'a self, name: &'a str, expected: u64, content: Bytes) -> PutFuture<'a> {
        Box::pin(async move {
            if name != addresses::table::DOCUMENT && name != crate::data_servers::DOCUMENT {
                return Err(DocumentError::Unavailable("only the node changes settings".to_owned()));
            }
            let Some(Reply::Put(outcome, current)) =
                self.call(Call::Put(name.to_owned(), expected, content)).await
            else {
                return Err(DocumentError::Unavailable("the node does not answer".to_owned()));
            };
            if let Some(current) = current {
                keep_newer(&mut self.documents.lock(), name.to_owned(), current);
            }
            outcome
        })
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }
}

impl Host for RemoteNode {
    fn node_run(&self) -> NodeRun {
        self.run
    }

    fn version(&self) -> u32 {
        self.state().version
    }

    fn has_joined(&self) -> bool {
        true
    }

    fn reaches_majority(&self) -> bool {
        let (state, arrived) = *self.state.lock();
        state.reaches_majority && arrived.elapsed() < SILENCE_MAX
    }

    fn reaches_owners(&self) -> bool {
        self.state().reaches_owners
    }

    fn is_node_up(&self, node: u32) -> bool {
        self.nodes_up.lock().contains(&node)
    }

    fn owner_address(self: Arc<Self>) -> client::Address {
        client::Address::Relay(self.address.clone())
    }
}
