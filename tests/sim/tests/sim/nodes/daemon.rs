//! One run of a node's daemon, wired as in `plexusd` but without protocol servers and administration.

use super::machine::Machine;
use super::site::Command;
use crate::replay::note;
use control::documents::Documents;
use control::owners::OWNERS_MAX;
use fabric::Access;
use frontend::{DataPlane, Frontend, Options};
use futures_util::FutureExt;
use metadata::Tenure;
use node::cluster_node::{ClusterNode, Ownership, StorageRoles};
use node::platform::Platform;
use parking_lot::Mutex;
use server::{ClusterHandler, Coherent, MountRegistry, SaveMounts, ServeOptions};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use vfs::OwnerId;

const MOUNTS_DOCUMENT: &str = "mounts";
const LEASE: Duration = Duration::from_secs(15);

pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

/// Runs the tasks of `runtime` until its clock has reached the simulation's.
pub(crate) fn catch_up(runtime: &Runtime) {
    runtime.block_on(async { sleep_until(Instant::from_std(std::time::Instant::now())).await });
}

/// A new tenure, and where its result goes.
type TenureStart = (Tenure, oneshot::Sender<Result<(), repair::Failure>>);

type Disconnected = oneshot::Sender<Arc<Coherent>>;

struct Shared {
    machine: Arc<Machine>,
    settings: repair::Settings,
    node: OnceLock<Arc<ClusterNode>>,
    /// The groups that this node serves.
    serving: Mutex<BTreeMap<usize, Arc<Ownership>>>,
    /// The files of the first owner, while this node is the first owner.
    first_owner: Mutex<(Weak<Frontend>, Weak<Coherent>)>,
    /// Has an owner disconnect its clients and go on, as during a long flush. It replies with its files.
    disconnect: Mutex<BTreeMap<usize, oneshot::Sender<Disconnected>>>,
}

/// Dropping it stops all its tasks where they are.
pub(crate) struct Daemon {
    /// By group.
    running: BTreeMap<usize, (Tenure, Runtime)>,
    pub(crate) runtime: Runtime,
    tenures: mpsc::Receiver<TenureStart>,
    shared: Arc<Shared>,
}

impl Daemon {
    pub(crate) fn start(machine: Arc<Machine>, settings: repair::Settings) -> Daemon {
        let shared = Arc::new(Shared {
            machine,
            settings,
            node: OnceLock::new(),
            serving: Mutex::default(),
            first_owner: Mutex::default(),
            disconnect: Mutex::default(),
        });
        let (runtime, (started, tenures)) = (runtime(), mpsc::channel(OWNERS_MAX.into()));
        runtime.spawn(run_node(shared.clone(), started));
        Daemon { running: BTreeMap::new(), runtime, tenures, shared }
    }

    pub(crate) fn node(&self) -> Option<&Arc<ClusterNode>> {
        self.shared.node.get()
    }

    /// The state of a group's owner, and the runtime that it belongs to.
    pub(crate) fn ownership(&self, group: usize) -> Option<(Arc<Ownership>, &Runtime)> {
        Some((self.shared.serving.lock().get(&group)?.clone(), &self.running.get(&group)?.1))
    }

    /// Has the group's owner disconnect its clients without ending its tenure.
    pub(crate) fn disconnect_clients(&self, group: usize) -> oneshot::Receiver<Arc<Coherent>> {
        let (reply, replied) = oneshot::channel();
        assert!(self.shared.disconnect.lock().remove(&group).unwrap().send(reply).is_ok());
        replied
    }

    /// Starts a command on the runtime of the first owner, which this node must be.
    pub(crate) fn administer(&self, command: Command) {
        let _entered = self.running[&0].1.enter();
        let (files, shared) = self.shared.first_owner.lock().clone();
        if let Some((files, shared)) = files.upgrade().zip(shared.upgrade()) {
            command(files, shared);
        }
    }

    pub(crate) fn step(&mut self) {
        catch_up(&self.runtime);
        self.running.retain(|_, (tenure, _)| tenure.ended().now_or_never().is_none());
        {
            let _entered = self.runtime.enter();
            self.shared.serving.lock().retain(|group, _| self.running.contains_key(group));
        }
        while let Ok((tenure, result)) = self.tenures.try_recv() {
            let (runtime, serving) = (runtime(), own(self.shared.clone(), tenure.clone()));
            runtime.spawn(async { drop(result.send(serving.await)) });
            self.running.insert(tenure.group(), (tenure, runtime));
        }
        self.running.values().for_each(|(_, runtime)| catch_up(runtime));
    }
}

async fn run_node(shared: Arc<Shared>, started: mpsc::Sender<TenureStart>) {
    let (machine, roles) = (&shared.machine, StorageRoles { compute: true, drive: true });
    let node = ClusterNode::start(
        &machine.path,
        None,
        1 << 20,
        None,
        roles,
        machine.random.clone(),
        machine.clone(),
    );
    let node = node.await.unwrap();
    shared.node.get_or_init(|| node.clone());
    for group in (0..OWNERS_MAX).map(OwnerId) {
        tokio::spawn(run_group(node.clone(), group, started.clone()));
    }
    let of_relay = node.clone();
    let _relay = server::serve_relay(node.port(), Arc::new(move || of_relay.voter_addresses()));
    let _chunks = direct::serve(node.port(), node.direct_host(None));
    std::future::pending().await
}

async fn run_group(node: Arc<ClusterNode>, group: OwnerId, started: mpsc::Sender<TenureStart>) {
    loop {
        let (tenure, (result, served)) = (node.tenure(group).await, oneshot::channel());
        assert!(started.send((tenure.clone(), result)).await.is_ok());
        let failure = tokio::select! {
            biased;
            () = tenure.ended() => None,
            served = served => served.ok().and_then(Result::err),
        };
        if failure.is_some() {
            tenure.hand_over([].into());
        }
        tenure.end();
        if let Some(error) = failure {
            note(format_args!("node {} cannot start as the owner of group {}: {error}", node.id(), group.0));
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn own(shared: Arc<Shared>, tenure: Tenure) -> Result<(), repair::Failure> {
    let (Shared { machine, settings, .. }, node) = (&*shared, shared.node.get().unwrap());
    let ownership = Arc::new(Ownership::begin(node.clone(), tenure.clone(), settings.replace_after).await?);
    let (owners, of_plane) = (ownership.owners(), node.clone());
    let _answering = repair::join_stores(ownership.store(), owners);
    let plane = DataPlane::start(ownership.store().clone(), Arc::new(move || of_plane.metadata_room())).await;
    let options = Options {
        grace: LEASE,
        // Every read is to come from the drives.
        read_cache_bytes: 0,
        workers: machine.workers(),
        owners: owners.clone(),
        ..Options::default()
    };
    let plane = plane.granting(node.direct_host(None));
    let (shards, plane) = (ownership.shards().clone(), plane.waiting_out_outages(Duration::from_secs(10)));
    let files = Arc::new(
        node::shards::start_frontend(shards, plane, options, Arc::new(node.clock()), &*machine.random)
            .await?,
    );
    if owners.is_first() {
        files.make_filesystem("default", &*machine.random).await?;
    }
    // The first head session stands for that of a node that answers heartbeats.
    let registry = mount_registry(&ownership, &files)?.with_heartbeats(|session| session.0 == 1);
    let vfs = Coherent::for_cluster(files.clone(), registry).among_owners();
    vfs.answer_recalls();
    repair::answer(&files);
    repair::integrity::answer(ownership.store(), owners);
    let options = ServeOptions { instance: ownership.instance(), client_lease: LEASE };
    let handler = ClusterHandler::new(vfs.clone(), options, Arc::new(move || tenure.has_lease()));
    let clients = handler.serve(node.port(), Access::Nodes, |handler| handler);
    let outliving = vfs.clone();
    env::spawn(async move { outliving.outlive().await });
    if owners.is_first() {
        *shared.first_owner.lock() = (Arc::downgrade(&files), Arc::downgrade(&vfs));
        env::spawn(repair::inventory::run(ownership.clone(), files.clone()));
        env::spawn(repair::run(ownership.clone(), files.clone(), Arc::default(), *settings));
    }
    let group = usize::from(owners.own().0);
    note(format_args!("node {} owns group {group} in epoch {}", node.id(), ownership.epoch()));
    shared.serving.lock().insert(group, ownership.clone());
    let (disconnect, disconnecting) = oneshot::channel::<Disconnected>();
    shared.disconnect.lock().insert(group, disconnect);
    let prepare = async {
        let _ = timeout(LEASE, files.write_back().flush_all()).await;
    };
    tokio::select! {
        biased;
        () = ownership.run(Box::pin(prepare)) => {}
        Ok(reply) = disconnecting => {
            drop(clients);
            assert!(reply.send(vfs.clone()).is_ok());
            return std::future::pending().await;
        }
    }
    shared.serving.lock().remove(&group);
    drop(clients);
    let flush = async {
        let _ = files.write_back().flush_all().await;
        ownership.shards().finish().await;
    };
    let _ = timeout(LEASE, ownership.wind_down(Box::pin(flush))).await;
    Ok(())
}

fn mount_registry(ownership: &Arc<Ownership>, files: &Frontend) -> io::Result<MountRegistry> {
    let stored =
        ownership.node().get(MOUNTS_DOCUMENT).map(|it| String::from_utf8(it.content.to_vec()).unwrap());
    let of_save = ownership.clone();
    let save: SaveMounts = Arc::new(move |text| {
        let ownership = of_save.clone();
        Box::pin(async move {
            ownership.write_document(MOUNTS_DOCUMENT, text.into()).await.map_err(io::Error::other)
        })
    });
    MountRegistry::of_group(files, stored.as_deref(), save)
}
