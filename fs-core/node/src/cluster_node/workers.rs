//! The service by which the owner has other nodes rebuild, move and re-encode chunks.
//!
//! A worker writes as the owner that has sent the task, so the drives fence it together with that owner.

use super::ClusterNode;
use super::owner_drives::OwnerDrive;
use bytes::Bytes;
use control::topology::{Topology, node_of_drive};
use data::{ChunkPeer, Outcome, StripeStore, StripeStoreConfig, Task, WorkerDrive, WorkerFuture, Workers};
use drive::Writer;
use fabric::{Access, Handler, Limits, Link, Query, Registration};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use types::DriveId;

const SERVICE: &str = "worker/1";
/// Longer than a drive's deadline.
const TASK_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a worker waits for the task's cluster map.
const MAP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that has not answered gets no tasks.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

fn limits() -> Limits {
    Limits { meta_bytes: 4096, payload_bytes: 0, ..Limits::default() }
}

#[derive(Serialize, Deserialize)]
struct Request {
    writer: Writer,
    /// The epoch of the owner's cluster map.
    epoch: u64,
    task: Task,
}

impl Query for Request {}

/// The other nodes, as one owner's workers.
pub struct RemoteWorkers {
    node: Arc<ClusterNode>,
    writer: Writer,
    known: Mutex<BTreeMap<u32, Arc<Remote>>>,
}

struct Remote {
    link: Link<Request, Option<Outcome>>,
    failed: Mutex<Option<Instant>>,
}

impl RemoteWorkers {
    /// The workers of the owner that writes as `writer`.
    pub fn new(node: Arc<ClusterNode>, writer: Writer) -> RemoteWorkers {
        RemoteWorkers { node, writer, known: Mutex::default() }
    }

    fn remote(&self, id: u32) -> Option<Arc<Remote>> {
        let address = self.node.address_of(id).filter(|_| self.node.is_up(id))?;
        let link = || Link::new(address, SERVICE.to_owned(), limits());
        let new = || Arc::new(Remote { link: link(), failed: Mutex::default() });
        let remote = self.known.lock().entry(id).or_insert_with(new).clone();
        let is_paused = remote.failed.lock().is_some_and(|at| at.elapsed() < RETRY_PAUSE);
        (!is_paused).then_some(remote)
    }
}

impl Workers for RemoteWorkers {
    fn own(&self) -> u32 {
        self.node.id
    }

    fn node_of(&self, drive: DriveId) -> u32 {
        node_of_drive(drive)
    }

    fn send(&self, node: u32, epoch: u64, task: Task) -> WorkerFuture {
        let (remote, request) = (self.remote(node), Request { writer: self.writer, epoch, task });
        Box::pin(async move {
            let remote = remote?;
            match remote.link.call(request, Bytes::new(), Some(TASK_TIMEOUT)).await {
                Ok((outcome, _)) => outcome,
                Err(error) => {
                    tracing::debug!(node, %error, "the owner does this node's share of moving data for now");
                    *remote.failed.lock() = Some(Instant::now());
                    None
                }
            }
        })
    }
}

pub(super) fn serve(node: &Arc<ClusterNode>) -> Registration {
    let service = Service { node: node.clone(), current: Mutex::default() };
    node.port.register(SERVICE, Access::Nodes, Arc::new(service), limits())
}

struct Service {
    node: Arc<ClusterNode>,
    /// For the newest owner of each writer id that has sent a task.
    current: Mutex<BTreeMap<u64, Current>>,
}

struct Current {
    writer: Writer,
    store: StripeStore,
}

impl Service {
    /// A store with this node's newest map; `None` for a deposed owner.
    fn store(&self, writer: Writer) -> Option<StripeStore> {
        let mut current = self.current.lock();
        let topology = self.node.topology();
        let map = &topology.layout.as_ref()?.map;
        match current.get(&writer.id) {
            Some(known) if known.writer.epoch > writer.epoch => return None,
            Some(known) if known.writer == writer && known.store.epoch() >= map.epoch => {
                return Some(known.store.clone());
            }
            _ => {}
        }
        let peer = |id| -> Arc<dyn ChunkPeer> {
            Arc::new(WorkerDrive(OwnerDrive::new(self.node.clone(), id, writer)))
        };
        let in_service = map.drives.iter().filter(|drive| drive.state.is_in_service()).map(|drive| drive.id);
        let in_bays = topology.members().flat_map(|node| topology.drives_of(node.id).unwrap_or_default());
        let peers = in_service.chain(in_bays).map(|id| (id, peer(id))).collect();
        let random = self.node.settings.random.clone();
        let store = StripeStore::open(StripeStoreConfig { map: map.clone(), peers, writer, random }).ok()?;
        current.insert(writer.id, Current { writer, store: store.clone() });
        Some(store)
    }

    async fn perform(&self, Request { writer, epoch, task }: Request) -> Option<Outcome> {
        let has_map =
            |now: &Arc<Topology>| now.layout.as_ref().is_some_and(|layout| layout.map.epoch >= epoch);
        let mut topology = self.node.watch_topology();
        timeout(MAP_TIMEOUT, async { topology.wait_for(has_map).await.map(drop) }).await.ok()?.ok()?;
        let store = self.store(writer)?;
        // The owner repeats a task that fails, and reports the error.
        store.perform(task).await.ok()
    }
}

impl Handler<Request, Option<Outcome>> for Service {
    async fn handle(&self, _: &fabric::Peer, request: Request, _: Bytes) -> (Option<Outcome>, Bytes) {
        (self.perform(request).await, Bytes::new())
    }
}
