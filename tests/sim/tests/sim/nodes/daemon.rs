//! One run of a node's daemon, wired as in `plexusd` but without protocol servers and administration.

use super::machine::Machine;
use control::documents::Documents;
use control::topology::node_of_voter;
use fabric::Access;
use frontend::{DataPlane, Frontend, Options};
use futures_util::FutureExt;
use metadata::Tenure;
use node::cluster_node::{ClusterNode, Ownership, StorageRoles};
use node::platform::Platform;
use parking_lot::Mutex;
use server::{ClusterHandler, Coherent, MountRegistry, SaveMounts, ServeOptions};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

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

struct Shared {
    machine: Arc<Machine>,
    settings: repair::Settings,
    node: OnceLock<Arc<ClusterNode>>,
    /// Set while this node serves as the first owner.
    ownership: Mutex<Option<Arc<Ownership>>>,
}

/// Dropping it stops all its tasks where they are.
pub(crate) struct Daemon {
    tenure: Option<(Tenure, Runtime)>,
    runtime: Runtime,
    tenures: mpsc::Receiver<TenureStart>,
    shared: Arc<Shared>,
}

impl Daemon {
    pub(crate) fn start(machine: Arc<Machine>, settings: repair::Settings) -> Daemon {
        let shared =
            Arc::new(Shared { machine, settings, node: OnceLock::new(), ownership: Mutex::default() });
        let (runtime, (started, tenures)) = (runtime(), mpsc::channel(1));
        runtime.spawn(run_node(shared.clone(), started));
        Daemon { tenure: None, runtime, tenures, shared }
    }

    pub(crate) fn node(&self) -> Option<&Arc<ClusterNode>> {
        self.shared.node.get()
    }

    /// The first owner's state and the runtime that it belongs to.
    pub(crate) fn ownership(&self) -> Option<(Arc<Ownership>, &Runtime)> {
        Some((self.shared.ownership.lock().clone()?, &self.tenure.as_ref()?.1))
    }

    pub(crate) fn step(&mut self) {
        catch_up(&self.runtime);
        if self.tenure.take_if(|(tenure, _)| tenure.ended().now_or_never().is_some()).is_some() {
            let _entered = self.runtime.enter();
            *self.shared.ownership.lock() = None;
        }
        if let Ok((tenure, result)) = self.tenures.try_recv() {
            let (runtime, serving) = (runtime(), own(self.shared.clone(), tenure.clone()));
            runtime.spawn(async { drop(result.send(serving.await)) });
            self.tenure = Some((tenure, runtime));
        }
        self.tenure.iter().for_each(|(_, runtime)| catch_up(runtime));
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
    loop {
        let (tenure, (result, served)) = (node.tenure().await, oneshot::channel());
        assert!(started.send((tenure.clone(), result)).await.is_ok());
        let failure = served.await.ok().and_then(Result::err);
        match failure {
            None => tenure.end(),
            Some(_) => tenure.end_blaming(tenure.voter(), "an owner cannot start"),
        }
        tenure.blamed().into_iter().for_each(|voter| node.exclude_from_owners(node_of_voter(voter)));
        if let Some(error) = failure {
            crate::replay::note(format_args!("node {} cannot start as an owner: {error}", node.id()));
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn own(shared: Arc<Shared>, tenure: Tenure) -> Result<(), repair::Failure> {
    let (Shared { machine, settings, .. }, node) = (&*shared, shared.node.get().unwrap());
    let ownership = Arc::new(Ownership::begin(node.clone(), tenure.clone(), settings.replace_after).await?);
    let (owners, of_plane) = (ownership.owners(), node.clone());
    let plane = DataPlane::start(ownership.store().clone(), Arc::new(move || of_plane.metadata_room())).await;
    let _answering = owners.answering();
    let options = Options {
        grace: LEASE,
        // Every read is to come from the drives.
        read_cache_bytes: 0,
        workers: machine.workers(),
        owners: owners.clone(),
        ..Options::default()
    };
    let (shards, plane) = (ownership.shards().clone(), plane.waiting_out_outages(Duration::from_secs(10)));
    let files =
        Arc::new(Frontend::start(shards, plane, options, Arc::new(node.clock()), &*machine.random).await?);
    if owners.is_first() {
        files.make_filesystem("default", &*machine.random).await?;
    }
    let vfs = Coherent::for_cluster(files.clone(), mount_registry(&ownership).await?).among_owners();
    repair::integrity::answer(ownership.store(), owners);
    let options = ServeOptions { instance: ownership.instance(), client_lease: LEASE };
    let handler = ClusterHandler::new(vfs.clone(), options, Arc::new(move || tenure.has_lease()));
    let clients = handler.serve(node.port(), Access::Nodes, |handler| handler);
    env::spawn(async move { vfs.outlive().await });
    if owners.is_first() {
        env::spawn(repair::inventory::run(ownership.clone(), files.clone()));
        env::spawn(repair::run(ownership.clone(), files.clone(), Arc::default(), *settings));
        crate::replay::note(format_args!("node {} is the first owner", node.id()));
        *shared.ownership.lock() = Some(ownership.clone());
    } else {
        repair::join_stores(ownership.store(), owners);
    }
    ownership.run(async {}).await;
    drop(clients);
    let flush = async {
        let _ = files.write_back().flush_all().await;
        ownership.shards().finish().await;
    };
    let _ = timeout(LEASE, ownership.wind_down(false, flush)).await;
    Ok(())
}

async fn mount_registry(ownership: &Arc<Ownership>) -> io::Result<MountRegistry> {
    let stored =
        ownership.node().get(MOUNTS_DOCUMENT).map(|it| String::from_utf8(it.content.to_vec()).unwrap());
    let of_save = ownership.clone();
    let save: SaveMounts = Arc::new(move |text| {
        let ownership = of_save.clone();
        Box::pin(async move {
            ownership.write_document(MOUNTS_DOCUMENT, text.into()).await.map_err(io::Error::other)
        })
    });
    MountRegistry::among(ownership.owners(), stored.as_deref(), save).await
}
